//! Generates `docs/errors.md` from the error codes.

use axon_server::wire::problem::Code;
use axon_testkit::assert_current;

const INTRODUCTION: &str = "\
# Error codes

<!-- Generated from axon-server/src/wire/code.rs. Do not edit. -->

When a request to [the HTTP API](http.md) fails, look up the `code` of its response below. In your application, rely on that code and
the following fields rather than on the text in `error`:

- `subcode`, if present, distinguishes between errors with the same code, such as `user_not_found` and `role_not_found`.
- `retryable` says whether the same request may succeed later, and is safe to repeat. It is false for a write that may have
  been applied, unless the write has an idempotency key, or takes a lease or a lock.
- `outcome` is `not_applied` if the write was not applied and will not be. If it is `unknown`, retry the write only
  [with its idempotency key](guide.md#exactly-once), because it [may still be applied](guide.md#unknown-outcomes).

The `axon` command uses [exit codes](cli.md#axon) instead, and [the etcd API](etcd.md) returns etcd's errors.

| Code | Status | Meaning and what to do |
|---|---|---|
";

#[test]
fn the_reference_of_errors_is_current() {
    let mut codes = Code::ALL.to_vec();
    codes.sort_by_key(|code| code.as_str());

    let mut lines = Vec::new();
    for code in codes {
        let status = code.status().as_u16();
        lines.push(format!("| `{}` | {status} | {} |\n", code.as_str(), code.description()));
    }
    assert_current("docs/errors.md", &(INTRODUCTION.to_owned() + &lines.concat()));
}
