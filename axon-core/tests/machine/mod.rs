//! The state machine against a model, and with arbitrary bytes.

mod access;
mod commands;
mod compact;
mod idempotency_keys;
mod leases;
mod meter;
mod model;
mod settings;
mod txn;
mod versions;

use axon_core::access::{Author, Authorization};
use axon_core::internals::machine::clock::Stamp;
use axon_core::internals::machine::commands::{
    AllocateNode, Authorized, Bootstrap, CLUSTER_VERSION, ChangeSettings, Command, Delete,
    DeleteOutcome, LoggedCommand, OpenClientSession, OpenSession, Outcome, Put, PutOutcome,
};
use axon_core::internals::machine::leases::LeaseRow;
use axon_core::internals::machine::nodes::Joiners;
use axon_core::internals::machine::rows::{self, Value, ValueRef, VersionRow};
use axon_core::internals::machine::session::{CLIENTS_WEIGHT_MAX, IDLE_MAX, SESSIONS_MAX};
use axon_core::internals::machine::values::ValueChange;
use axon_core::internals::machine::{Metadata, ReadRows, RowUpdate, StateMachine, WriteBatch};
use axon_core::internals::runtime::codec;
use axon_core::internals::types::{RequestId, SessionId};
use axon_core::settings::{Change as SettingsChange, Settings};
use axon_core::status::Member;
use axon_core::storage::{Result, Row, StorageError, Table, is_inverted};
use axon_core::{ClusterId, LeaseId, LogIndex, NodeId, Revision};
use bytes::Bytes;
use commands::{any_op, any_write};
use model::MachineModel;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Bound;

/// Formats bytes for comparison with known layouts.
fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for byte in bytes {
        write!(text, "{byte:02x}").unwrap();
    }
    text
}

type Map = BTreeMap<(Table, Bytes), Bytes>;

#[derive(Default)]
struct MapStore(Map);

impl ReadRows for MapStore {
    fn get(&self, table: Table, key: &Bytes) -> Result<Option<Bytes>> {
        Ok(self.0.get(&(table, key.clone())).cloned())
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Result<Row>> + '_>> {
        if is_inverted(start, end) {
            return Ok(Box::new(std::iter::empty()));
        }
        let bound = |bound: Bound<&[u8]>, open: Bound<(Table, Bytes)>| match bound {
            Bound::Unbounded => open,
            bound => bound.map(|key| (table, Bytes::copy_from_slice(key))),
        };
        let start = bound(start, Bound::Included((table, Bytes::new())));
        let end = bound(end, Bound::Unbounded);
        let rows = self.0.range((start, end)).take_while(move |((found, _), _)| *found == table);
        Ok(Box::new(rows.map(|((_, key), row)| Ok((key.clone(), row.clone())))))
    }
}

/// A state machine over a map.
struct TestMachine {
    machine: StateMachine,
    store: MapStore,
    batch: WriteBatch,
    index: u64,
    stamp: u64,
}

impl Default for TestMachine {
    fn default() -> Self {
        Self::at_version(CLUSTER_VERSION)
    }
}

impl TestMachine {
    fn at_version(cluster_version: u16) -> Self {
        let mut machine = StateMachine::default();
        machine.metadata.cluster_version = cluster_version;
        let store = MapStore::default();
        Self { machine, store, batch: WriteBatch::default(), index: 0, stamp: 0 }
    }

    fn take_changes(&mut self) {
        for RowUpdate { table, key, old, new } in self.batch.changes.drain(..) {
            let before = match new {
                Some(row) => self.store.0.insert((table, key), row),
                None => self.store.0.remove(&(table, key)),
            };
            assert_eq!(before, old, "a change has the row that it replaces");
        }

        for ValueChange { reference, bytes } in self.batch.values.drain(..) {
            let place = (Table::Values, rows::number_key(reference.id));
            if let Some(bytes) = bytes {
                assert_eq!(self.store.0.insert(place, bytes), None, "a value is written once");
            } else {
                let removed = self.store.0.remove(&place).expect("a value is removed once");
                assert_eq!(ValueRef::new(reference.id, &removed), reference);
            }
        }
    }

    fn apply_bytes(&mut self, command: Option<&[u8]>) -> Result<Outcome> {
        self.index += 1;
        let Self { machine, store, batch, index, stamp } = self;
        let stamp = Stamp { cluster_millis: *stamp, wall_millis: *stamp, expiry_millis: *stamp };
        let outcome = machine.apply(store, batch, LogIndex(*index), stamp, command)?;
        self.take_changes();
        Ok(outcome)
    }

    fn apply(&mut self, request: impl Into<Option<RequestId>>, op: Command) -> Outcome {
        let request = request.into();
        let command = codec::encode(&LoggedCommand { request, ..LoggedCommand::repeatable(op) });
        self.apply_bytes(Some(&command)).unwrap()
    }

    fn end_batch(&mut self) {
        self.machine.finish(&self.store, &mut self.batch).unwrap();
        self.take_changes();
    }

    fn open_session(&mut self) -> SessionId {
        match self.apply(None, Command::OpenSession(OpenSession)) {
            Outcome::SessionOpened(id) => id,
            other => panic!("{other:?}"),
        }
    }

    fn change_settings(&mut self, change: SettingsChange) {
        let command = ChangeSettings { changes: vec![change] };
        assert_eq!(self.apply(None, command.into()), Outcome::Done);
    }

    fn system_rows(&self) -> impl Iterator<Item = (&(Table, Bytes), &Bytes)> {
        self.store.0.iter().filter(|((table, _), _)| *table == Table::System)
    }

    /// Rebuilds the state machine from its rows, as a restart does.
    fn reload(&self) -> StateMachine {
        assert_eq!(self.system_rows().count() as u64, self.machine.system_rows());
        let metadata = Metadata::decode(&self.machine.metadata.encode()).unwrap();
        let joiners = Joiners::decode(&self.machine.joiners.encode()).unwrap();
        let is_loaded = |key: &[u8]| StateMachine::LOADED.iter().any(|keys| keys.contains(&key));
        let sessions = self.system_rows().filter(|((_, key), _)| is_loaded(key));
        let sessions = sessions.map(|((_, key), row)| Ok((key.clone(), row.clone())));
        StateMachine::load(metadata, joiners, sessions).unwrap()
    }
}

fn put(key: &[u8], value: &[u8]) -> Command {
    Command::Put(Put { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) })
}

fn delete(key: &[u8]) -> Command {
    Command::Delete(Delete { key: Bytes::copy_from_slice(key) })
}

/// Applies `command` in the name of `user`.
fn by(user: &str, command: impl Into<Command>) -> Command {
    let authorization = Authorization::new(Author::Delegate { name: user.into() }, Vec::new());
    Authorized { authorization, command: Box::new(command.into()) }.into()
}

fn request(session: SessionId, sequence: u64, lowest_unacknowledged: u64) -> RequestId {
    RequestId { session, sequence, lowest_unacknowledged }
}

fn history_key(key: &[u8], revision: u64) -> Bytes {
    rows::encode_history_key(key, Revision(revision))
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(64, 256), ..ProptestConfig::default()
    })]

    #[test]
    fn puts_and_deletes_agree_with_a_map(ops in vec(any_op(), 1..120)) {
        let mut replica = TestMachine::default();
        let mut model = MachineModel::default();
        for op in ops {
            prop_assert_eq!(replica.apply(None, op.clone()), model.run(&op));
        }
        replica.end_batch();
        model.check(&replica.store.0);
        prop_assert_eq!(replica.reload(), replica.machine);
    }

    /// Requests arrive in any order, some repeatedly, some long after they were acknowledged.
    #[test]
    fn a_repeated_request_is_applied_once(
        arrivals in vec((0_u64..40, 0_u64..30, any_op()), 1..150),
        batch in 1_usize..20,
    ) {
        let mut replica = TestMachine::default();
        let mut model = MachineModel::default();
        let session = replica.open_session();
        let mut first: BTreeMap<u64, Outcome> = BTreeMap::new();
        let mut floor = 0;
        for (place, (sequence, lowest, op)) in arrivals.into_iter().enumerate() {
            let outcome = replica.apply(request(session, sequence, lowest), op.clone());
            floor = floor.max(lowest.min(sequence));
            let expected = if sequence < floor {
                Outcome::Expired
            } else {
                first.entry(sequence).or_insert_with(|| model.run(&op)).clone()
            };
            prop_assert_eq!(outcome, expected);
            if place % batch == 0 {
                replica.end_batch();
                prop_assert_eq!(&replica.reload(), &replica.machine);
            }
        }
        replica.end_batch();
        model.check(&replica.store.0);
    }

    #[test]
    fn the_rows_do_not_depend_on_batches(
        ops in vec((0_u64..3, any_write(), 0_u64..50), 1..80),
        borders in vec(any::<bool>(), 80),
    ) {
        let run = |borders: &dyn Fn(usize) -> bool| {
            let mut replica = TestMachine::default();
            let sessions = [(); 3].map(|()| replica.open_session());
            for (place, (session, op, elapsed)) in ops.iter().enumerate() {
                replica.stamp += elapsed;
                let sequence = place as u64 / 2 + 1;
                let id = request(sessions[*session as usize], sequence, sequence.saturating_sub(9));
                replica.apply(id, op.clone());
                if borders(place) {
                    replica.end_batch();
                }
            }
            replica.end_batch();
            (replica.store.0, replica.machine)
        };
        let one_batch = run(&|_| false);
        prop_assert_eq!(&run(&|place| borders[place]), &one_batch);
        prop_assert_eq!(&run(&|_| true), &one_batch);
    }

    #[test]
    fn composite_keys_sort_like_their_parts(
        one in vec(prop_oneof![Just(0_u8), Just(1), Just(254), Just(255)], 0..6),
        two in vec(prop_oneof![Just(0_u8), Just(1), Just(254), Just(255)], 0..6),
        revisions in any::<(u64, u64)>(),
    ) {
        let keys = (history_key(&one, revisions.0), history_key(&two, revisions.1));
        prop_assert_eq!(keys.0.cmp(&keys.1), (&one, revisions.0).cmp(&(&two, revisions.1)));
        let (key, revision) = rows::decode_history_key(&keys.0).unwrap();
        prop_assert_eq!((key.to_vec(), revision.0), (one, revisions.0));
    }

    #[test]
    fn a_version_survives_encoding(
        revisions in any::<(u64, u64)>(),
        version in any::<u64>(),
        value in vec(any::<u8>(), 0..40),
        id in any::<Option<u64>>(),
        lease in prop::option::of(1..=u64::MAX),
        deadline in any::<Option<[u64; 2]>>(),
    ) {
        let (created, modified) = (revisions.0.min(revisions.1), revisions.0.max(revisions.1));
        let (create_revision, mod_revision) = (Revision(created), Revision(modified));
        let value = id.map_or(Value::Inline(value.clone().into()), |id| Value::Separate(ValueRef::new(id, &value)));
        let lease = lease.map(LeaseId);
        let deadline = deadline.map(|[due_millis, wall_millis]| rows::KeyDeadline { due_millis, wall_millis });
        let is_data = lease.is_some() && version % 2 == 0;
        let version = VersionRow { create_revision, mod_revision, version, value, lease, deadline, is_data };
        prop_assert_eq!(rows::decode_version(&rows::encode_version(&version)).unwrap(), version);
    }

    /// Any bytes: a value or an error, never a panic.
    #[test]
    fn any_bytes_decode_or_are_rejected(bytes in vec(any::<u8>(), 0..60), first in 0_u8..4) {
        let mut bytes = bytes;
        if let Some(byte) = bytes.first_mut() {
            *byte = first;
        }
        let row = Bytes::from(bytes);
        let _ = rows::decode_version(&row);
        let _ = rows::decode_history(&row);
        let _ = rows::decode_changes(&row);
        let _ = rows::decode_history_key(&row);
        let _ = Metadata::decode(&row);
        let _ = Joiners::decode(&row);
        let _ = LeaseRow::decode(&row);
        let session = std::iter::once(Ok((rows::number_key(1), row.clone())));
        let _ = StateMachine::load(Metadata::default(), Joiners::default(), session);
        let mut replica = TestMachine::default();
        let _ = replica.apply_bytes(Some(&row));
    }
}

#[test]
fn only_changes_increment_the_revision() {
    let mut replica = TestMachine::default();
    let nothing = Outcome::Deleted(DeleteOutcome { revision: Revision(1), previous: None });
    assert_eq!(replica.apply(None, delete(b"absent")), nothing);
    assert_eq!(replica.apply_bytes(None).unwrap(), Outcome::Done);
    replica.apply(None, put(b"k", b"1"));
    replica.open_session();
    let outcome = replica.apply(None, put(b"k", b"2"));
    assert_eq!(
        outcome,
        Outcome::Put(PutOutcome { revision: Revision(3), previous: Some(Revision(2)) })
    );
    replica.apply(None, delete(b"k"));
    let outcome = replica.apply(None, put(b"k", b"3"));
    assert_eq!(outcome, Outcome::Put(PutOutcome { revision: Revision(5), previous: None }));
}

#[test]
fn an_unknown_command_halts_the_replica() {
    let mut newer = codec::encode(&LoggedCommand::repeatable(OpenSession)).to_vec();
    newer.pop();
    newer.push(250);
    for command in [newer, vec![codec::VERSION + 1, 0, 0]] {
        let error = TestMachine::default().apply_bytes(Some(&command)).unwrap_err();
        assert!(matches!(error, StorageError::Mismatch { .. }));
        let hint = "this version of Axon does not know the command: start a newer version";
        assert!(error.to_string().contains(hint), "{error}");
    }
}

#[test]
fn requests_of_an_unknown_session_are_not_applied() {
    let mut replica = TestMachine::default();
    let id = request(SessionId(77), 1, 1);
    assert_eq!(replica.apply(id, put(b"k", b"v")), Outcome::Expired);
    replica.end_batch();
    assert!(replica.store.0.is_empty());
}

#[test]
fn an_idle_session_expires_when_another_opens() {
    let mut replica = TestMachine::default();
    let (idle, busy) = (replica.open_session(), replica.open_session());
    replica.stamp = IDLE_MAX.as_millis() as u64 - 1;
    assert!(matches!(replica.apply(request(busy, 1, 1), put(b"k", b"v")), Outcome::Put(_)));
    replica.open_session();
    assert_eq!(replica.machine.sessions.count(), 3, "not idle for long enough");
    replica.stamp += 1;
    replica.open_session();
    replica.end_batch();
    assert_eq!(replica.machine.sessions.count(), 3);
    assert_eq!(replica.apply(request(idle, 1, 1), put(b"k", b"w")), Outcome::Expired);
    assert!(matches!(replica.apply(request(busy, 2, 1), put(b"k", b"w")), Outcome::Put(_)));
    assert_eq!(replica.reload().sessions.count(), 3);
}

#[test]
fn sessions_are_bounded_and_the_longest_idle_expires_first() {
    let mut replica = TestMachine::default();
    let first = replica.open_session();
    let second = replica.open_session();
    replica.stamp = 1;
    replica.apply(request(first, 1, 1), put(b"k", b"v"));
    for _ in 2..=SESSIONS_MAX {
        replica.open_session();
    }
    assert_eq!(replica.machine.sessions.count(), SESSIONS_MAX);
    assert_eq!(replica.apply(request(second, 1, 1), put(b"k", b"v")), Outcome::Expired);
    assert!(matches!(replica.apply(request(first, 1, 1), put(b"k", b"v")), Outcome::Put(_)));
}

#[test]
#[ignore = "expensive"]
fn the_sessions_of_clients_displace_only_each_other() {
    let mut replica = TestMachine::default();
    let own = replica.open_session();
    let client = |number: u64| SessionId::of_client(number << 2);
    let window = SessionId::CLIENT_WINDOW;
    let full = CLIENTS_WEIGHT_MAX / window;
    for id in (0..=full).map(client) {
        replica.apply(None, OpenClientSession { id }.into());
        for sequence in 1..=window {
            // Changes nothing, which is quickest.
            replica.apply(request(id, sequence, 0), Delete { key: "absent".into() }.into());
        }
    }

    let mut expired =
        |id| replica.apply(request(id, window + 1, 0), put(b"k", b"v")) == Outcome::Expired;
    assert_eq!([client(0), client(full), own].map(&mut expired), [true, false, false]);
    replica.end_batch();
    assert_eq!(replica.reload(), replica.machine);
}

#[test]
#[ignore = "expensive"]
fn the_sessions_of_a_user_displace_only_its_own() {
    let mut replica = TestMachine::default();
    let client = |number: u64| SessionId::of_client(number << 2);
    replica.apply(None, by("modest", OpenClientSession { id: client(0) }));

    replica.stamp += 1;
    for id in (1..=CLIENTS_WEIGHT_MAX / 4).map(client) {
        replica.apply(None, by("greedy", OpenClientSession { id }));
    }

    let mut expired = |id| replica.apply(request(id, 1, 0), put(b"k", b"v")) == Outcome::Expired;
    assert_eq!([client(0), client(1)].map(&mut expired), [false, true]);
    replica.end_batch();
    assert_eq!(replica.reload(), replica.machine);
}

#[test]
fn a_window_is_bounded() {
    let mut replica = TestMachine::default();
    let session = replica.open_session();
    for sequence in 1..=SessionId::WINDOW + 1 {
        replica.apply(request(session, sequence, 0), put(b"k", b"v"));
    }
    assert_eq!(replica.apply(request(session, 1, 0), put(b"k", b"v")), Outcome::Expired);
    let oldest = replica.apply(request(session, 2, 0), put(b"k", b"v"));
    assert_eq!(
        oldest,
        Outcome::Put(PutOutcome { revision: Revision(3), previous: Some(Revision(2)) })
    );
    replica.end_batch();
    assert_eq!(replica.reload(), replica.machine);
}

#[test]
fn a_cluster_is_bootstrapped_once() {
    let mut replica = TestMachine::default();
    let bootstrap = |id, name: &str| {
        let settings = axon_testkit::fill!(Settings { name: name.into() });
        Command::Bootstrap(Bootstrap {
            cluster_id: ClusterId(id),
            cluster_version: 1,
            last_node_id: NodeId(3),
            settings,
        })
    };

    assert_eq!(replica.apply(None, bootstrap(9, "first")), Outcome::Done);
    assert_eq!(replica.apply(None, bootstrap(9, "second")), Outcome::Done);
    assert!(matches!(replica.apply(None, bootstrap(8, "third")), Outcome::Rejected(_)));
    assert_eq!(replica.reload().settings.unwrap().current.name, "first");

    let allocate = Command::AllocateNode(AllocateNode { nonce: 1, member: Member::default() });
    assert_eq!(replica.apply(None, allocate), Outcome::NodeAllocated(NodeId(4)));
    assert_eq!(replica.reload().metadata.cluster_id, Some(ClusterId(9)));
}
