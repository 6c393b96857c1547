//! Import: stores the lines of an export. The `axon` command and the dashboard only split a file
//! into requests, so every rule about its lines is here.

use super::openapi::responses::{BODY, IDEMPOTENT, QUORUM, WRITE, problems};
use super::params::{Params, invalid};
use super::range::RangeParams;
use super::{Answer, Request, conditions, json, txn, with_revision};
use crate::net::receive::ReceivedBody;
use crate::service::Call;
use crate::wire::access::Bounds;
use crate::wire::import::ImportAction::{self, Create, Overwrite, Unchanged};
use crate::wire::import::{ConsulLine, EtcdLine, ImportLine, Imported, ImportedKey};
use crate::wire::json::parse_object;
use crate::wire::kv::{millis, time};
use crate::wire::problem::{Code, Problem};
use crate::wire::text::{Encoding, decode};
use axon_core::access::Permission;
use axon_core::limits::OPERATIONS_MAX;
use axon_core::serve::{LocalSnapshot, ReadKeys};
use axon_core::{Error, Expiry, KeyRange, KeyValue, Store, Transacted, Transaction};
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
    /// Replaces `prefix` in each key. Without `prefix`, it is put before each key.
    #[param(value_type = Option<String>)]
    into: Option<Bytes>,
    /// The length of the prefix that `into` replaces.
    #[param(ignore)]
    prefix_bytes: usize,
    /// The number that errors give the first line of the body. Default 1.
    #[param(required = false)]
    first_line: u64,
    /// Whether the lines are the items of `kvs` in the output of `etcdctl get -w json`.
    #[param(required = false)]
    from_etcd: bool,
    /// Whether the lines are the items of `consul kv export`. Their flags are not stored.
    #[param(required = false)]
    from_consul: bool,
}

impl ImportQuery {
    fn parse(request: &Request) -> Result<Self, Problem> {
        let mut params = Params::parse(request.uri().query())?;
        let dry_run = params.flag("dry_run")?;
        let keys = RangeParams::take(&mut params)?.range()?;
        let into = params.bytes("into")?;
        let first_line = params.number("first_line")?.unwrap_or(1);
        let from_etcd = params.flag("from_etcd")?;
        let from_consul = params.flag("from_consul")?;
        params.finish()?;

        let prefix_bytes = match Bounds::of(&keys) {
            Bounds { key: None, prefix, start: None, end: None } => {
                prefix.unwrap_or_default().len()
            }
            _ if into.is_some() => return Err(invalid("into", "cannot be used with a range")),
            _ => 0,
        };
        Ok(Self { dry_run, keys, into, prefix_bytes, first_line, from_etcd, from_consul })
    }

    /// Returns the key under which a line with `key` is stored; `None` if it is not selected.
    fn destination(&self, key: Bytes) -> Option<Bytes> {
        if !self.keys.contains(&key) {
            return None;
        }
        let Some(into) = &self.into else { return Some(key) };
        Some([into, &key[self.prefix_bytes..]].concat().into())
    }
}

/// Stores up to 512 lines of an export, under one revision.
///
/// Needs `read` and `write` for the keys. An existing key is overwritten, and keeps its expiry
/// unless the line has `expires_at`. A key that would not change is not written. A line that has
/// expired is left out. So is one with a `lease`, because its key would outlive its owner. If a key
/// has several lines, the last one counts. Blank lines are ignored.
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
    let parameters = request.uri().query().unwrap_or_default().to_owned();

    let parse = |body: &ReceivedBody| {
        let entries = ImportEntries::parse(&call, body.bytes(), &query)?;

        // What is written depends on the store, so the request itself identifies the write. Lines
        // that have expired since its first attempt make it another request.
        let count = entries.values.len().to_be_bytes();
        let once = store.with_fingerprint([parameters.as_bytes(), &count, body.bytes()].concat());
        Ok((entries, once))
    };
    let (ImportEntries { values, skipped }, store) =
        call.receive_json(request.into_body(), txn::body_limit(&call), parse).await?;
    call.authorize(&needed_permissions(&values)).await?;

    call.reserve_page().await?;
    let snapshot = call.latest_snapshot(ReadKeys::All).await?;
    let mut revision = snapshot.revision();
    let compared = values.clone();
    let mut actions = call.cluster.scan(move || compare(&snapshot, &compared)).await?;
    call.recheck_permissions()?;

    if !query.dry_run && !values.is_empty() {
        Transacted { result: actions, revision, .. } = write(&store, &values, &actions).await?;
    }

    let entries = values.iter().zip(actions);
    let keys = entries.map(|((key, new), action)| ImportedKey::new(key, &new.value, action));
    Ok(with_revision(revision, json(&Imported::new(revision.0, keys.collect(), &skipped))))
}

/// Stores those `values` that differ from the store, given the `planned` action for each. Returns
/// what was done: for a repeated request, by the first one.
async fn write(
    store: &Store,
    values: &BTreeMap<Bytes, NewValue>,
    planned: &[ImportAction],
) -> Result<Transacted<Vec<ImportAction>>, Error> {
    // The stored result has positions in this list, because 512 names would not fit into it.
    const ACTIONS: [ImportAction; 3] = [Create, Overwrite, Unchanged];

    let body = async |tx: &Transaction| {
        let mut done = Vec::new();
        for ((key, new), &action) in values.iter().zip(planned) {
            // Reading the key makes the commit fail if it has changed since.
            let action = if action == Unchanged { new.action(tx.get(key).await?) } else { action };
            if action != Unchanged {
                tx.put(key, new.value.clone()).expiry(new.expiry);
            }
            done.extend(ACTIONS.iter().position(|known| *known == action));
        }
        Ok::<_, Error>(done)
    };

    // Lenient, so that a new key has no expiry to keep, and is permanent.
    let done = store.lenient().transact_with_revision(body).await?;
    let actions = done.result.iter().filter_map(|position| ACTIONS.get(*position).copied());
    Ok(Transacted::new(actions.collect(), done.revision))
}

/// What the lines of a body say.
#[derive(Default)]
struct ImportEntries {
    /// The values to store, by key.
    values: BTreeMap<Bytes, NewValue>,
    /// The keys of the lines that are left out because they have a lease, or have expired.
    skipped: Vec<Bytes>,
}

#[derive(Clone)]
struct NewValue {
    value: Bytes,
    expiry: Expiry,
}

impl NewValue {
    /// Returns what storing it does to a key that is `stored`.
    fn action(&self, stored: Option<KeyValue>) -> ImportAction {
        let Some(stored) = stored else { return Create };
        let keeps_expiry = self.expiry == Expiry::Keep || self.expiry == Expiry::of(&stored);
        if keeps_expiry && stored.value == self.value { Unchanged } else { Overwrite }
    }
}

impl ImportEntries {
    fn parse(call: &Call, body: &[u8], query: &ImportQuery) -> Result<Self, Problem> {
        let mut entries = Self::default();

        let lines = body.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(0..);
        for (index, (line, offset)) in lines.filter(|(line, _)| !line.is_empty()).enumerate() {
            if index == OPERATIONS_MAX {
                let error = format!("the body has more than {OPERATIONS_MAX} lines");
                let problem = Problem::new(Code::TooLarge, error);
                return Err(problem.detail("what", "lines").detail("limit", OPERATIONS_MAX));
            }

            let number = query.first_line.saturating_add(offset);
            let added = entries.add(call, line, query);
            added.map_err(|problem| problem.in_line(number))?;
        }
        Ok(entries)
    }

    /// Adds `line`, unless its key is not selected.
    fn add(&mut self, call: &Call, line: &[u8], query: &ImportQuery) -> Result<(), Problem> {
        let line = if query.from_etcd {
            parse_object::<EtcdLine>(line).map(ImportLine::from)
        } else if query.from_consul {
            parse_object::<ConsulLine>(line).map(ImportLine::from)
        } else {
            parse_line(line)
        };
        // Each line is parsed alone, so serde's own line number is always 1.
        let line = line.map_err(|error| Problem::bad_request(error.replace("line 1 ", "")))?;

        let key = decode("key", line.key.into(), line.key_encoding);
        let key = key.map_err(Problem::bad_request)?;
        let value = decode("value", line.value.into(), line.encoding);
        let value = value.map_err(Problem::bad_request)?;

        let Some(key) = query.destination(key) else { return Ok(()) };
        let has_expired = line.expires_at.is_some_and(|at| at <= millis(SystemTime::now()));
        if line.lease.is_some() || has_expired {
            self.skipped.push(key);
            return Ok(());
        }

        call.cluster.check_put(&key, &value)?;
        let expiry = line.expires_at.map_or(Expiry::Keep, |at| Expiry::at(time(at)));
        self.values.insert(key, NewValue { value, expiry });
        Ok(())
    }
}

/// Parses a line of an export. Refuses one that may be another store's, whose text is base64.
fn parse_line(text: &[u8]) -> Result<ImportLine, String> {
    let line: ImportLine = parse_object(text)?;
    if line.flags.is_some() {
        return Err("`flags` is a field of Consul, whose values are in base64: import the whole \
                    output of `consul kv export`. If the value is text, remove `flags`"
            .into());
    }

    // etcdctl's items have the fields of an export, in another order.
    let position = |field: &[u8]| memchr::memmem::find(text, field);
    let is_in_other_order =
        line.create_revision.is_some() && position(b"\"create_revision\"") < position(b"\"value\"");
    if is_in_other_order && has_unmarked_base64(&line) {
        return Err(
            "this looks like an item of etcdctl, whose key and value are in base64: import \
                    the whole output of `etcdctl get -w json`. If they are text, remove \
                    `create_revision`"
                .into(),
        );
    }
    Ok(line)
}

/// Reports whether the key of `line` is a text in base64, and its value is base64 too, although the
/// line does not say so.
fn has_unmarked_base64(line: &ImportLine) -> bool {
    let decoded = |text: &str| decode("key", text.into(), Some(Encoding::Base64)).ok();
    let is_text =
        |key: Bytes| str::from_utf8(&key).is_ok_and(|key| !key.contains(char::is_control));

    let is_marked = line.key_encoding.is_some() || line.encoding.is_some();
    !is_marked && decoded(&line.key).is_some_and(is_text) && decoded(&line.value).is_some()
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

/// Returns what storing each of `values` would do. May block on the disk.
fn compare(
    snapshot: &LocalSnapshot,
    values: &BTreeMap<Bytes, NewValue>,
) -> Result<Vec<ImportAction>, Error> {
    let action = |(key, new): (&Bytes, &NewValue)| {
        // Only a value of the same size is read, so a request reads no more than it has sent.
        Ok(match snapshot.value_sizes(&KeyRange::key(key))?.next().transpose()? {
            None => Create,
            Some((_, size)) if size != new.value.len() => Overwrite,
            Some(_) => new.action(snapshot.get(key)?),
        })
    };
    values.iter().map(action).collect()
}
