//! The replicated commands: one file each, and one table of them.
//!
//! A command's file has its arguments, its limits, what it does to the state, and its outcome. To
//! add a command: write its file, append it to the table of [`Command`]s and its outcome to the
//! table of [`Outcome`]s, and call it from `local/`.
//!
//! * Both tables are append-only, and a field is never removed. A command's position in its table
//!   is in every log, and an outcome's number is in stored rows and in messages between replicas.
//! * A replica halts at a command that it does not know. So a new command raises
//!   [`CLUSTER_VERSION`], and is proposed only once the cluster was [upgraded](Upgrade) to the
//!   version that the command needs ([`Command::required_cluster_version`]).
//! * What a command does at an existing cluster version never changes. To fix a command, let it
//!   compare the cluster version in the state with that of the next release.

#[macro_use]
mod table;

mod adopt_voters;
mod advisory_lock;
mod allocate_node;
mod authorized;
mod ban_node;
mod bootstrap;
mod change_settings;
mod checkpoint_leases;
mod commit;
mod compact;
mod count_usage;
mod delete;
mod delete_range;
mod edit_access;
mod expire_idempotency_keys;
mod expire_keys;
mod expire_leases;
mod extend_retention;
mod grant_lease;
mod hashes;
pub mod idempotency;
mod idempotent;
mod migrate;
mod open_client_session;
mod open_session;
mod outcome;
pub mod packed;
mod put;
mod raise_minimum_version;
mod record_archive;
mod record_service_version;
mod revoke_lease;
mod settle_node;
mod strict;
mod sweep;
mod txn;
mod txn_outcome;
mod upgrade;
mod versioned;

pub use super::metadata::CLUSTER_VERSION;
pub use adopt_voters::AdoptVoters;
pub use advisory_lock::AnnouncedLock;
pub use allocate_node::AllocateNode;
pub use authorized::Authorized;
pub use ban_node::BanNode;
pub use bootstrap::Bootstrap;
pub use change_settings::ChangeSettings;
pub use checkpoint_leases::CheckpointLeases;
pub use commit::STORED_RESULT_BYTES_MAX;
pub use compact::Compact;
pub use count_usage::CountUsage;
pub use delete::{Delete, DeleteOutcome};
pub use delete_range::{DeleteRange, DeleteRangeOutcome};
pub use edit_access::EditAccess;
pub use expire_idempotency_keys::ExpireIdempotencyKeys;
pub use expire_keys::ExpireKeys;
pub(super) use expire_keys::delete_met_keys;
pub use expire_leases::ExpireLeases;
pub use extend_retention::ExtendRetention;
pub use grant_lease::GrantLease;
pub use hashes::{CompareHashes, HashComparison, HashReport, RecordHash, RecordedHash};
pub use idempotent::Idempotent;
pub use migrate::Migrate;
pub use open_client_session::OpenClientSession;
pub use open_session::OpenSession;
pub use outcome::CommandResult;
pub use put::{Put, PutOutcome};
pub use raise_minimum_version::RaiseMinimumVersion;
pub use record_archive::RecordArchive;
pub use record_service_version::RecordServiceVersion;
pub use revoke_lease::{RevokeLease, RevokeLeaseOutcome};
pub use settle_node::SettleNode;
pub use strict::Strict;
pub use sweep::{SWEEP_REVISIONS_MAX, Sweep, SweepOutcome};
pub use txn_outcome::{OpOutcome, RangeItem, TxnOutcome};
pub use upgrade::Upgrade;
pub use versioned::Versioned;

use super::{Context, abort};
use crate::error::{Error, Limit, Rejection, check_len};
use crate::runtime::codec;
use crate::sizes::{COST_MAX, KEY_BYTES_MAX, Sizes};
use crate::storage;
use crate::txn::{AdvisoryLock, Commit, Txn};
use crate::types::{KeyRange, LeaseId, Limits, NodeId, RequestId, Revision, SessionId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

commands! {
    OpenSession,
    Put,
    Delete,
    AllocateNode,
    SettleNode,
    Bootstrap,
    Txn,
    DeleteRange,
    Compact,
    Sweep,
    Idempotent,
    RecordHash,
    CompareHashes,
    GrantLease,
    RevokeLease,
    ExpireLeases,
    CheckpointLeases,
    EditAccess,
    Commit,
    OpenClientSession,
    Upgrade,
    Authorized,
    ChangeSettings,
    CountUsage,
    AdvisoryLock,
    Migrate,
    RecordArchive,
    BanNode,
    ExpireKeys,
    AdoptVoters,
    ExpireIdempotencyKeys,
    ExtendRetention,
    Strict,
    RecordServiceVersion,
    RaiseMinimumVersion,
    Versioned,
}

outcomes! {
    /// No result: blank and membership entries, and commands without one.
    0 => Done,
    /// The session is open.
    1 => SessionOpened(SessionId),
    /// The value is stored.
    2 => Put(PutOutcome),
    /// The key is absent.
    3 => Deleted(DeleteOutcome),
    /// The id of the joining node.
    4 => NodeAllocated(NodeId),
    /// The request's session is unknown or expired, or its outcome is no longer stored.
    5 => Expired,
    /// The command is rejected; nothing changed.
    6 => Rejected(Rejection),
    /// The transaction is done.
    7 => Txn(TxnOutcome),
    /// A batch of a range delete is done.
    8 => DeletedRange(DeleteRangeOutcome),
    /// History up to this revision can no longer be read.
    9 => Compacted(Revision),
    /// A batch of a sweep is done.
    10 => Swept(SweepOutcome),
    /// The lease is created.
    13 => LeaseGranted(LeaseId),
    /// The lease, or a part of its keys, is removed.
    16 => LeaseRevoked(RevokeLeaseOutcome),
    /// The writes are applied, and the store has this revision.
    20 => Committed(Revision),
    /// The read at this position is out of date; nothing changed.
    21 => Conflict(u64),
}

/// The shortest time to live of a lease.
const TTL_MILLIS_MIN: u64 = 1_000;
/// The longest time to live of a lease or a key: etcd's limit.
const TTL_MILLIS_MAX: u64 = 9_000_000_000 * 1_000;

/// The result of a check of a command.
pub(crate) type Checked = Result<(), Error>;

/// What a command does to the disk space. That decides whether it passes when the disk is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpaceUse {
    /// It may add data.
    Takes,
    /// It removes data, or is needed for that. It takes space only until the history is swept.
    Frees,
    /// Like `Frees`, but it also leaves a record, even if there was nothing to remove.
    FreesAndTakes,
    /// It is small, and the cluster needs it at any time.
    Essential,
}

/// The interface of a command.
pub(crate) trait ReplicatedCommand: Sized {
    /// Whether a client may send it under an idempotency key.
    const TAKES_IDEMPOTENCY_KEY: bool = false;

    /// Returns the first cluster version that has the command with these arguments.
    fn required_cluster_version(&self) -> u16 {
        1
    }

    /// Counts the operations and compares that it has. Each one raises its first cost limit.
    ///
    /// An estimate is enough: a command that exceeds its cost limit is retried with a higher one.
    fn parts(&self) -> usize {
        1
    }

    /// Reports whether it changes nothing in any state, so that it need not enter the log.
    fn is_read_only(&self) -> bool {
        false
    }

    /// Reports whether keys whose deadlines have passed must be deleted before it reads them: see
    /// [`deadlines`](super::deadlines). Such a command may be applied, rolled back and applied
    /// again, so it must change nothing but keys and leases.
    fn hides_expired_keys(&self) -> bool {
        false
    }

    /// Returns what it does to the disk space.
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Takes
    }

    /// Checks a command of a client or of another replica, before it enters the log. `limits` are
    /// never lower than those of an earlier attempt.
    ///
    /// What a leader proposes by itself is not checked. So a command that only a leader may propose
    /// always fails here.
    ///
    /// # Errors
    /// Why it is rejected.
    fn check(&self, _limits: &Limits) -> Checked {
        Ok(())
    }

    /// Applies the command. Must do the same on every replica: see [`super`].
    ///
    /// # Errors
    /// A rejection, which rolls its changes back; or a row that cannot be read.
    fn apply(self, context: &mut Context<'_>) -> abort::Result<CommandResult>;
}

/// A command in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedCommand {
    /// The most that it may cost. It is the first field, so that [`packed`] can read it alone.
    pub cost_limit: u64,
    /// Identifies the request, so that it is applied once; `None` only for commands that may safely
    /// be applied twice.
    pub request: Option<RequestId>,
    /// The command.
    pub command: Command,
}

impl LoggedCommand {
    /// Wraps a command that may safely be applied twice. It gets the highest cost limit, and
    /// therefore a log entry of its own.
    pub fn repeatable(command: impl Into<Command>) -> Self {
        Self { cost_limit: COST_MAX, request: None, command: command.into() }
    }
}

/// Checks the encoded command of another replica before it enters the log.
///
/// It must be a command that members may send, within the highest possible limits, and known to
/// every member. A replica would halt at a command that it cannot decode.
///
/// # Errors
/// Why it is rejected.
pub(crate) fn check(encoded: &[u8], cluster_version: u16) -> Result<(), String> {
    // The cluster's own limits may have changed since an earlier attempt, so they are checked at
    // apply.
    let limits =
        Limits { key_bytes_max: KEY_BYTES_MAX, value_bytes_max: Limits::COMMAND_BYTES_MAX };

    let reason = |error: Error| error.to_string();
    check_len(Limit::Command, encoded.len(), Sizes::current().command_bytes_max).map_err(reason)?;

    let LoggedCommand { command, .. } =
        codec::decode(encoded).map_err(|error| format!("not a command: {error}"))?;
    if command.required_cluster_version() > cluster_version {
        return Err(reason(Error::upgrade_needed(command.required_cluster_version())));
    }
    command.check(&limits).map_err(reason)
}

/// Checks a key and its value.
pub(crate) fn check_key_value(key: &[u8], value: &[u8], limits: &Limits) -> Checked {
    if key.is_empty() {
        return Err(Error::EmptyKey);
    }
    check_len(Limit::Key, key.len(), limits.key_bytes_max)?;
    check_len(Limit::Value, value.len(), limits.value_bytes_max)
}

/// Checks a bound of a range. Scans copy and compare it, which the meter does not count.
fn check_bound(bound: &Bound<Bytes>, limits: &Limits) -> Checked {
    let (Bound::Included(key) | Bound::Excluded(key)) = bound else { return Ok(()) };
    check_bound_len(key.len(), limits)
}

/// Checks the length of a bound of a range.
pub(crate) fn check_bound_len(bytes: usize, limits: &Limits) -> Checked {
    // The successor of the longest key has one more byte.
    check_len(Limit::RangeBound, bytes, limits.key_bytes_max + 1)
}

/// Checks both bounds of a range.
pub(crate) fn check_range(range: &KeyRange, limits: &Limits) -> Checked {
    check_bound(&range.start, limits)?;
    check_bound(&range.end, limits)
}

/// Checks the id of a lease.
fn check_lease(lease: LeaseId) -> Checked {
    if lease.0 > 0 { Ok(()) } else { Err(Error::invalid_request("a lease id must not be 0")) }
}

/// Checks the time to live of a lease.
fn check_ttl(millis: u64) -> Checked {
    let valid = (TTL_MILLIS_MIN..=TTL_MILLIS_MAX).contains(&millis);
    if valid { Ok(()) } else { Err(Error::InvalidTtl) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::access::{Author, Authorization, Edit, Permission};
    use crate::machine::settings::ConfiguredVoters;
    use crate::migration::{self, Migration, Step};
    use crate::settings::{Change, Quota, Settings};
    use crate::txn;
    use crate::types::{ClusterId, LogIndex, Member};
    use proptest::prelude::*;
    use std::fmt::Write as _;

    const LIMITS: Limits = Limits { key_bytes_max: 4, value_bytes_max: 8 };

    fn checked(command: impl Into<Command>) -> Result<(), String> {
        command.into().check(&LIMITS).map_err(|error| error.to_string())
    }

    fn put(key: &'static str, value: &'static str) -> Command {
        Put { key: key.into(), value: value.into() }.into()
    }

    fn bootstrap() -> Command {
        let settings = Settings::default();
        Bootstrap {
            cluster_id: ClusterId(7),
            cluster_version: 1,
            last_node_id: NodeId(1),
            settings,
        }
        .into()
    }

    fn once(command: Command) -> Command {
        Idempotent { key: "once".into(), fingerprint: 1, command: Box::new(command) }.into()
    }

    fn txn(op: txn::RawOp) -> Command {
        let inner = Txn { then: vec![op], ..Txn::default() };
        Command::Txn(Txn { or_else: vec![txn::RawOp::txn(inner)], ..Txn::default() })
    }

    #[test]
    fn accepts_what_members_may_send_and_rejects_what_breaks_a_limit() {
        checked(put("key", "value")).unwrap();
        checked(once(put("key", "value"))).unwrap();
        checked(txn(txn::RawOp::put("key", "value"))).unwrap();
        checked(OpenSession).unwrap();
        checked(Sweep { limit: 3 }).unwrap();
        checked(GrantLease { lease: None, ttl_millis: 1_000, for_lock: false }).unwrap();

        let short_history = ChangeSettings { changes: vec![Change::HistoryBytes(1)] };
        for (command, reason) in [
            (short_history.into(), "history_bytes: must be at least 1MiB"),
            (put("", "value"), "must not be empty"),
            (put("a key", "value"), "key is 5 bytes, but the limit is 4"),
            (put("key", "long value"), "value is 10 bytes, but the limit is 8"),
            (Delete { key: "a key".into() }.into(), "key is 5 bytes"),
            (once(put("key", "long value")), "value is 10 bytes"),
            (txn(txn::RawOp::put("key", "long value")), "value is 10 bytes"),
            (txn(txn::RawOp::get("")), "must not be empty"),
            (bootstrap(), "only the first node"),
            (
                CompareHashes(HashComparison { index: LogIndex(1), reports: Vec::new() }).into(),
                "only the leader",
            ),
            (ExpireLeases { leases: Vec::new() }.into(), "only the leader"),
            (CheckpointLeases { remaining: Vec::new() }.into(), "only the leader"),
            (
                GrantLease { lease: None, ttl_millis: 999, for_lock: false }.into(),
                "between 1 and 9,000,000,000",
            ),
            (
                GrantLease { lease: Some(LeaseId(0)), ttl_millis: 1_000, for_lock: false }.into(),
                "must not be 0",
            ),
            (
                txn(txn::RawOp::put_expiring("k", "v", txn::RawExpiry::After { ttl_millis: 0 })),
                "between 1 and 9,000,000,000",
            ),
        ] {
            let error = checked(command).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }

        let large = vec![0; Limits::COMMAND_BYTES_MAX + 1];
        assert!(check(&large, CLUSTER_VERSION).unwrap_err().contains("command is"));
    }

    #[test]
    fn rejects_a_command_that_a_member_does_not_know() {
        let encoded = codec::encode(&LoggedCommand::repeatable(once(put("key", "value"))));
        check(&encoded, 1).unwrap();
        assert!(check(&encoded, 0).unwrap_err().contains("upgrade"));
        let newer = [&[codec::VERSION + 1][..], &encoded[1..]].concat();
        assert!(check(&newer, CLUSTER_VERSION).unwrap_err().contains("not a command"));
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().fold(String::new(), |mut hex, byte| {
            write!(hex, "{byte:02x}").unwrap();
            hex
        })
    }

    /// These bytes are in logs and archives: a change needs a new format.
    #[test]
    #[allow(clippy::too_many_lines, reason = "a table")]
    fn commands_keep_their_encoding() {
        let request = RequestId { session: SessionId(300), sequence: 2, lowest_unacknowledged: 1 };
        let reports = [RecordedHash::Nothing, RecordedHash::Hash(9)];
        let reports = (1..).zip(reports).map(|(id, recorded)| HashReport {
            id: NodeId(id),
            votes: id < 3,
            recorded,
        });
        let comparison = HashComparison { index: LogIndex(5), reports: reports.collect() };
        let get = Txn { then: vec![txn::RawOp::get("k")], ..Txn::default() };
        let leased = txn::RawOp::put_expiring("k", "v", LeaseId(9));
        let leased = Txn { then: vec![leased], ..Txn::default() };
        let reads = vec![crate::txn::Read::Key { key: "k".into(), existed: true }];
        let writes = vec![txn::RawOp::add("k", -1)];
        let authorization = Authorization::new(Author::Anonymous, vec![Permission::Admin]);
        let quota = Quota { bytes: Some(5), keys: None };
        let changes = vec![Change::HistoryBytes(6), Change::SetQuota { prefix: "k".into(), quota }];
        let migration = Migration { source: 7, start_revision: Revision(8) };
        let deleted = migration::SourceChange::Delete { key: "k".into(), revision: Revision(2) };

        let commands: [Command; 32] = [
            OpenSession.into(),
            put("k", "v"),
            Delete { key: "k".into() }.into(),
            AllocateNode { nonce: 4, member: Member::default() }.into(),
            SettleNode { id: NodeId(3) }.into(),
            bootstrap(),
            get.into(),
            DeleteRange { range: KeyRange::prefix("k"), limit: 9 }.into(),
            Compact { upto: Revision(6), is_requested: true }.into(),
            Sweep { limit: 8 }.into(),
            once(put("k", "v")),
            RecordHash.into(),
            CompareHashes(comparison).into(),
            GrantLease { lease: Some(LeaseId(9)), ttl_millis: 7, for_lock: false }.into(),
            RevokeLease { lease: LeaseId(9) }.into(),
            ExpireLeases { leases: vec![LeaseId(9)] }.into(),
            CheckpointLeases { remaining: vec![(LeaseId(9), 7)] }.into(),
            leased.into(),
            EditAccess { edit: Edit::RemoveUser("u".into()), author: Author::Anonymous }.into(),
            Commit { revision: Revision(6), reads, writes, stored_result: "m".into() }.into(),
            Upgrade { version: 2 }.into(),
            Authorized { authorization, command: Box::new(put("k", "v")) }.into(),
            ChangeSettings { changes }.into(),
            CountUsage.into(),
            Migrate { step: Step::Begin { migration, revision: Revision(1) } }.into(),
            Migrate {
                step: Step::Apply { after: Revision(1), upto: Revision(2), changes: vec![deleted] },
            }
            .into(),
            RecordArchive { location: 7, id: 8 }.into(),
            BanNode { id: NodeId(3) }.into(),
            ExpireKeys.into(),
            AdoptVoters { configured: ConfiguredVoters(Some(3)), voters: 3 }.into(),
            ExpireIdempotencyKeys.into(),
            ExtendRetention { configured: std::time::Duration::from_secs(9) }.into(),
        ];

        let encoded = commands.map(|command| {
            let command = LoggedCommand { cost_limit: 9, request: Some(request), command };
            let encoded = codec::encode(&command);
            assert!(command.command.required_cluster_version() <= CLUSTER_VERSION);
            assert_eq!(codec::decode::<LoggedCommand>(&encoded), Ok(command));
            hex(&encoded)
        });

        let known = [
            "010901fb2c01020100",
            "010901fb2c01020101016b0176",
            "010901fb2c01020102016b",
            "010901fb2c010201030400000000000000",
            "010901fb2c0102010403",
            "010901fb2c0102010507010100fb0010fc00001800fc00000040fc8051010000fc00000008fca08601000003",
            "010901fb2c01020106000100016b00",
            "010901fb2c0102010701016b02016c09",
            "010901fb2c010201080601",
            "010901fb2c0102010908",
            "010901fb2c0102010a046f6e63650101016b0176",
            "010901fb2c0102010b",
            "010901fb2c0102010c050201010002010109",
            "010901fb2c0102010d01090700",
            "010901fb2c0102010e09",
            "010901fb2c0102010f0109",
            "010901fb2c01020110010907",
            "010901fb2c01020106000105016b010176020900",
            "010901fb2c0102011101017502",
            "010901fb2c01020112060100016b010106016b01016d",
            "010901fb2c0102011402",
            "010901fb2c0102011502010301016b0176",
            "010901fb2c0102011602030608016b010500",
            "010901fb2c01020117",
            "010901fb2c0102011900070801",
            "010901fb2c010201190101020101016b02",
            "010901fb2c0102011a0708",
            "010901fb2c0102011b03",
            "010901fb2c0102011c",
            "010901fb2c0102011d010303",
            "010901fb2c0102011e",
            "010901fb2c0102011f0900",
        ];
        assert_eq!(encoded, known);
    }

    proptest! {
        #[test]
        fn an_accepted_command_can_be_decoded(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            if check(&bytes, CLUSTER_VERSION).is_ok() {
                prop_assert!(codec::decode::<LoggedCommand>(&bytes).is_ok());
            }
        }
    }
}
