//! Import: stores the lines of an export. The `axon` command and the dashboard only split a file
//! into requests, so every rule about its lines is here.

use super::openapi::responses::{BODY, IDEMPOTENT, QUORUM, WRITE, problems};
use super::params::Params;
use super::range::RangeParams;
use super::{Answer, Request, conditions, json, txn, with_revision};
use crate::net::receive::ReceivedBody;
use crate::service::Call;
use crate::wire::import::{EtcdLine, ImportAction, ImportLine, Imported};
use crate::wire::json::parse_object;
use crate::wire::kv::{millis, time};
use crate::wire::problem::{Code, Problem};
use crate::wire::text::{Encoding, decode};
use axon_core::access::Permission;
use axon_core::limits::OPERATIONS_MAX;
use axon_core::serve::{LocalSnapshot, ReadKeys};
use axon_core::{Error, Expiry, KeyRange, Op, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;
use utoipa::IntoParams;

problems! {
    ImportProblems = BODY, IDEMPOTENT, WRITE, QUORUM;
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct ImportQuery {
    /// Only checks the lines, and returns what would be written. Does not check quotas.
    #[param(required = false)]
    dry_run: bool,
    /// The keys to import. Other lines are only checked.
    #[param(ignore, value_type = String)]
    keys: KeyRange,
    /// The number that errors give the first line of the body. Default 1.
    #[param(required = false)]
    first_line: u64,
    /// Whether the lines are the items of `kvs` in the output of `etcdctl get -w json`.
    #[param(required = false)]
    from_etcd: bool,
}

impl ImportQuery {
    fn parse(request: &Request) -> Result<Self, Problem> {
        let mut params = Params::parse(request.uri().query())?;
        let dry_run = params.flag("dry_run")?;
        let keys = RangeParams::take(&mut params)?.range()?;
        let first_line = params.number("first_line")?.unwrap_or(1);
        let from_etcd = params.flag("from_etcd")?;
        params.finish()?;

        Ok(Self { dry_run, keys, first_line, from_etcd })
    }
}

/// Stores up to 512 lines of an export, under one revision.
///
/// Needs `read` and `write` for the keys. An existing key is overwritten, and keeps its expiry
/// unless the line has `expires_at`. A line that has expired is left out. So is one with a `lease`,
/// because its key would outlive its owner. If a key has several lines, the last one counts.
///
/// If a line is invalid, nothing is written, and `details.line` has its number. To import a larger
/// file, send all its parts with `dry_run` first.
#[utoipa::path(
    post, path = "/v1/import", tag = "data", operation_id = "import_keys",
    params(
        RangeParams,
        ImportQuery,
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
    ),
    request_body(content = ImportLine, content_type = "application/x-ndjson",
        description = "A JSON object on each line.", example = json!({"key": "app/color", "value": "blue"})),
    responses(
        (status = 200, description = "The keys that were written, or would be.", body = Imported<'_>,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the import."))),
        ImportProblems,
    ),
)]
pub(crate) async fn import(call: Arc<Call>, request: Request) -> Answer {
    let query = ImportQuery::parse(&request)?;
    let store = conditions::idempotent(&call.store, request.headers())?;

    let parse = |body: &ReceivedBody| ImportEntries::parse(&call, body.bytes(), &query);
    let ImportEntries { values, skipped } =
        call.receive_json(request.into_body(), txn::body_limit(&call), parse).await?;
    call.authorize(&needed_permissions(&values)).await?;

    call.reserve_page().await?;
    let snapshot = call.latest_snapshot(ReadKeys::All).await?;
    let compared_at = snapshot.revision();
    let mut actions = plan(&call, snapshot, &values).await?;
    call.recheck_permissions()?;

    // Unchanged keys are written too. A repeated request must be the same write, whatever is stored
    // by then, or its idempotency key would not match.
    let mut revision = compared_at;
    if !query.dry_run && !values.is_empty() {
        let puts =
            values.iter().map(|(key, new)| Op::put_expiring(key, new.value.clone(), new.expiry));

        // Lenient, so that a new key has no expiry to keep, and is permanent.
        revision = store.lenient().txn().then(puts).commit().await?.revision;

        // A repeated request reports what the first one did. If that can no longer be read, the
        // import has still succeeded.
        let is_repeated = revision <= compared_at;
        if is_repeated && let Ok(before) = call.cluster.snapshot_at(Revision(revision.0 - 1)).await
        {
            actions = plan(&call, before, &values).await.unwrap_or(actions);
        }
    }
    Ok(with_revision(revision, json(&Imported::new(revision.0, &actions, skipped))))
}

/// What the lines of a body say.
#[derive(Default)]
struct ImportEntries {
    /// The values to store, by key.
    values: BTreeMap<Bytes, NewValue>,
    /// The number of lines that are left out because they have a lease, or have expired.
    skipped: usize,
}

#[derive(Clone)]
struct NewValue {
    value: Bytes,
    expiry: Expiry,
}

impl ImportEntries {
    fn parse(call: &Call, body: &[u8], query: &ImportQuery) -> Result<Self, Problem> {
        let mut entries = Self::default();

        for (index, line) in body.split_inclusive(|byte| *byte == b'\n').enumerate() {
            if index == OPERATIONS_MAX {
                let error = format!("the body has more than {OPERATIONS_MAX} lines");
                let problem = Problem::new(Code::TooLarge, error);
                return Err(problem.detail("what", "lines").detail("limit", OPERATIONS_MAX));
            }

            let number = query.first_line.saturating_add(index as u64);
            let added = entries.add(call, line.trim_ascii(), query);
            added.map_err(|problem| problem.in_line(number))?;
        }
        Ok(entries)
    }

    /// Adds `line`, unless it is blank or its key is not selected.
    fn add(&mut self, call: &Call, line: &[u8], query: &ImportQuery) -> Result<(), Problem> {
        if line.is_empty() {
            return Ok(());
        }

        let line = if query.from_etcd {
            parse_object::<EtcdLine>(line).map(ImportLine::from)
        } else {
            parse_line(line)
        };
        // Each line is parsed alone, so serde's own line number is always 1.
        let line = line.map_err(|error| Problem::bad_request(error.replace("line 1 ", "")))?;

        let key = decode("key", line.key.into(), line.key_encoding);
        let key = key.map_err(Problem::bad_request)?;
        let value = decode("value", line.value.into(), line.encoding);
        let value = value.map_err(Problem::bad_request)?;

        if !query.keys.contains(&key) {
            return Ok(());
        }
        let has_expired = line.expires_at.is_some_and(|at| at <= millis(SystemTime::now()));
        if line.lease.is_some() || has_expired {
            self.skipped += 1;
            return Ok(());
        }

        call.cluster.check_put(&key, &value)?;
        let expiry = line.expires_at.map_or(Expiry::Keep, |at| Expiry::at(time(at)));
        self.values.insert(key, NewValue { value, expiry });
        Ok(())
    }
}

fn parse_line(text: &[u8]) -> Result<ImportLine, String> {
    let mut line: ImportLine = parse_object(text)?;
    if line.flags.is_some() {
        line.encoding = Some(Encoding::Base64);
    }

    // etcdctl's items have the same fields as an export, but in base64. Only the order that an
    // export has tells them apart.
    let position = |field: &[u8]| memchr::memmem::find(text, field);
    let is_in_other_order =
        line.create_revision.is_some() && position(b"\"create_revision\"") < position(b"\"value\"");
    let is_base64 = || decode("key", line.key.clone().into(), Some(Encoding::Base64)).is_ok();
    if is_in_other_order && line.key_encoding.is_none() && is_base64() {
        return Err(
            "this looks like an item of etcdctl, whose key and value are in base64: import \
                    the whole output of `etcdctl get -w json`. If they are text, remove `create_revision`"
                .into(),
        );
    }
    Ok(line)
}

/// Returns the permissions for `values`. An import reveals whether a key has a value, so it reads.
fn needed_permissions(values: &BTreeMap<Bytes, NewValue>) -> Vec<Permission> {
    let mut needed = Vec::new();
    for key in values.keys() {
        needed.push(Permission::Write(KeyRange::key(key)));
        needed.push(Permission::Read(KeyRange::key(key)));
    }
    needed
}

/// Runs [`compare`] on a thread that may block.
async fn plan(
    call: &Call,
    snapshot: LocalSnapshot,
    values: &BTreeMap<Bytes, NewValue>,
) -> Result<Vec<(Bytes, ImportAction)>, Error> {
    let values = values.clone();
    call.cluster.scan(move || compare(&snapshot, values)).await
}

/// Returns each key of `values` with what storing its value would do. May block on the disk.
fn compare(
    snapshot: &LocalSnapshot,
    values: BTreeMap<Bytes, NewValue>,
) -> Result<Vec<(Bytes, ImportAction)>, Error> {
    let mut actions = Vec::new();

    for (key, NewValue { value, .. }) in values {
        // Only a value of the same size is read, so a request reads no more than it has sent.
        let stored = snapshot.value_sizes(&KeyRange::key(&key))?.next().transpose()?;
        let action = match stored {
            None => ImportAction::Create,
            Some((_, size)) if size != value.len() => ImportAction::Overwrite,
            Some(_) => match snapshot.get(&key)? {
                Some(stored) if stored.value == value => ImportAction::Unchanged,
                _ => ImportAction::Overwrite,
            },
        };
        actions.push((key, action));
    }
    Ok(actions)
}
