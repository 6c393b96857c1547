//! A recorded log with every command and every rejection must always replay to the same state.
//!
//! Replicas of two releases apply one log during an upgrade, and a restore replays the log of an
//! earlier release. So a line of the recording must never change. To cover a new command or
//! rejection, append it to [`script`], and add the lines that the test prints to the recording.

use super::support::{CLUSTER, TestReplica, logged, simulate};
use axon_core::access::{
    Amendment, Author, Authorization, Edit, Fingerprint, InvitationId, NewToken, PasswordChange,
    Permission, Precondition, TokenDigest,
};
use axon_core::internals::machine::commands::*;
use axon_core::internals::runtime::codec;
use axon_core::internals::storage::memory::MemState;
use axon_core::migration::{self, Migration, Step};
use axon_core::serve::{AdvisoryLock, Commit, RequestId, SessionId};
use axon_core::settings::{Change, Quota, Settings};
use axon_core::status::Member;
use axon_core::{
    ClusterId, Expiry, KeyRange, KeyValue, LeaseId, Limit, LogIndex, NodeId, Op, Rejection,
    Revision, Txn,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use std::fmt::Debug;

/// Each line has a command's name, its outcome's name, the state hash after it, and its encoding.
const RECORDING: &str = include_str!("../fixtures/log.txt");
const LEASE: LeaseId = LeaseId(9);

#[test]
fn a_log_with_every_command_and_rejection_replays_to_its_recorded_hashes() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        for line in RECORDING.lines() {
            let encoded = BASE64_STANDARD.decode(line.rsplit(' ').next().unwrap()).unwrap();
            assert_eq!(apply(&mut replica, &codec::decode(&encoded).unwrap()), line);
        }

        let unrecorded = script().into_iter().skip(RECORDING.lines().count());
        let lines: Vec<_> = unrecorded.map(|command| apply(&mut replica, &command)).collect();
        assert!(lines.is_empty(), "add these lines to the recording:\n{}", lines.join("\n"));
    });

    for (column, names) in [Command::NAMES, Rejection::NAMES].into_iter().enumerate() {
        for name in names {
            let mut recorded = RECORDING.lines().filter_map(|line| line.split(' ').nth(column));
            assert!(recorded.any(|recorded| recorded == *name), "the log has no {name}");
        }
    }
}

/// Some limits take too many commands to reach, so the recording does not pin their numbers.
#[test]
fn limits_keep_their_numbers() {
    let known = "Key Value Command Request Result Range RangeBound Queue IdempotencyKey \
        ClusterName Prefix UserName RoleName TokenName Operations Compares Reads NestingLevels \
        LockedRanges PageItems BatchCalls SettingChanges UndoBytes Bytes Keys Quotas Users Roles \
        Tokens Invitations LeasesPerUser RolesPerUser TokensPerUser PermissionsPerRole \
        PermissionBytes PasswordHashBytes HostBytes";
    assert_eq!(Limit::NAMES.join(" "), known);
}

/// Applies `logged`, and returns its line of the recording.
fn apply(replica: &mut TestReplica, logged: &LoggedCommand) -> String {
    let outcome = match replica.apply(std::slice::from_ref(logged)).remove(0) {
        Outcome::Rejected(rejection) => variant_name(&rejection),
        outcome => variant_name(&outcome),
    };

    let (_, hash) = replica.hash();
    let encoded = BASE64_STANDARD.encode(codec::encode(logged));
    format!("{} {outcome} {hash:032x} {encoded}", variant_name(&logged.command))
}

fn variant_name(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

/// Returns the log. Its commands belong to one session, which stores their outcomes in the state.
fn script() -> Vec<LoggedCommand> {
    let commands = [membership(), migration(), keys(), settings(), access(), housekeeping()];
    let mut log =
        vec![logged(OpenSession), LoggedCommand { cost_limit: 1, ..logged(put("a", "")) }];
    log.extend(commands.into_iter().flatten().map(logged));

    for (sequence, command) in (1..).zip(&mut log[1..]) {
        let request = RequestId { session: SessionId(1), sequence, lowest_unacknowledged: 1 };
        command.request = Some(request);
    }
    log
}

fn put(key: &'static str, value: &'static str) -> Command {
    Put { key: key.into(), value: value.into() }.into()
}

fn txn(ops: impl Into<Vec<Op>>) -> Command {
    Txn { then: ops.into(), ..Txn::default() }.into()
}

fn grant(lease: Option<LeaseId>) -> Command {
    GrantLease { lease, ttl_millis: 5_000, for_lock: false }.into()
}

fn membership() -> Vec<Command> {
    let allocate = || AllocateNode { nonce: 4, member: Member::default() }.into();
    let bootstrap = |cluster_id| {
        let settings = Settings::default();
        Bootstrap { cluster_id, cluster_version: 1, last_node_id: NodeId(1), settings }.into()
    };

    vec![
        allocate(),
        bootstrap(CLUSTER),
        bootstrap(ClusterId(1)),
        allocate(),
        SettleNode { id: NodeId(2) }.into(),
        BanNode { id: NodeId(2) }.into(),
        Upgrade { version: 1 }.into(),
    ]
}

fn migration() -> Vec<Command> {
    let migrate = |step| Command::from(Migrate { step });
    let migration = Migration { source: 7, start_revision: Revision(1) };
    let begin = |revision| migrate(Step::Begin { migration, revision: Revision(revision) });
    let apply = |changes| migrate(Step::Apply { after: Revision(1), upto: Revision(2), changes });
    let created = migration::SourceChange::Put(KeyValue {
        key: "a".into(),
        value: "".into(),
        create_revision: Revision(2),
        mod_revision: Revision(2),
        version: 1,
        lease: None,
        expires_at: None,
    });

    vec![
        apply(vec![]),
        begin(2),
        begin(1),
        put("a", "text"),
        apply(vec![]),
        apply(vec![migration::SourceChange::Delete { key: "a".into(), revision: Revision(2) }]),
        apply(vec![created.clone(), created]),
        migrate(Step::Abort),
        put("a", "text"),
        begin(2),
    ]
}

fn keys() -> Vec<Command> {
    let once = |fingerprint, command| {
        Idempotent { key: "once".into(), fingerprint, command: Box::new(command) }.into()
    };
    let too_deep = (0..32)
        .fold(Txn::default(), |inner, _| Txn { then: vec![Op::txn(inner)], ..Txn::default() });
    let writes = vec![Op::put("large", "x".repeat(600)), Op::add("n", i64::MAX)];

    vec![
        Commit { revision: Revision(2), reads: vec![], writes, stored_result: "m".into() }.into(),
        txn([Op::add("n", 1)]),
        txn([Op::add("a", 1)]),
        txn([Op::put("b", "1"), Op::put("b", "2")]),
        txn([Op::put_expiring("b", "1", Expiry::KeepExisting)]),
        txn([Op::put_expiring("b", "1", Expiry::After { ttl_millis: 1_000 }), Op::get("a")]),
        too_deep.into(),
        once(1, RecordHash.into()),
        once(1, put("a", "again")),
        once(2, put("a", "other")),
        grant(Some(LEASE)),
        grant(Some(LEASE)),
        txn([Op::put_expiring("lock/9", "", LEASE)]),
        CheckpointLeases { remaining: vec![(LEASE, 7)] }.into(),
        RevokeLease { lease: LEASE }.into(),
        RevokeLease { lease: LEASE }.into(),
        grant(Some(LEASE)),
        AdvisoryLock { id: 1, ranges: vec![KeyRange::prefix("a")], millis: 5 }.into(),
        Delete { key: "n".into() }.into(),
        GrantLease { lease: Some(LeaseId(8)), ttl_millis: 5_000, for_lock: true }.into(),
        txn([Op::put_expiring("lock/8", "", LeaseId(8))]),
        txn([Op::LeaveQueue { key: "lock/8".into() }]),
        txn([Op::put_expiring("lock/8", "", LeaseId(8))]),
        DeleteRange { range: KeyRange::prefix("l"), limit: 9 }.into(),
        txn([Op::DeleteRangeWithLocks { range: KeyRange::prefix("l") }]),
    ]
}

fn settings() -> Vec<Command> {
    let change = |change| ChangeSettings { changes: vec![change] }.into();
    let quota = Quota { bytes: None, keys: Some(0) };

    vec![
        change(Change::ValueBytesMax(16 << 20)),
        change(Change::ValueBytesMax(4)),
        put("a", "too long"),
        change(Change::CheckQuota { prefix: "q".into(), precondition: Precondition::Present }),
        change(Change::SetQuota { prefix: "q".into(), quota }),
        change(Change::CheckQuota { prefix: "q".into(), precondition: Precondition::Absent }),
        put("q", ""),
        change(Change::LeasesPerUser(1)),
    ]
}

fn access() -> Vec<Command> {
    let edit_as = |author, edit| Command::from(EditAccess { edit, author });
    let edit = |edit| edit_as(Author::Trusted, edit);
    let amend = |amendment| edit(Edit::Amend(amendment));
    let by = |author, permissions, command| {
        let authorization = Authorization::new(author, permissions);
        Authorized { authorization, command: Box::new(command) }.into()
    };

    let ada = || Author::User { name: "ada".into(), token: None };
    let set_role = || Edit::SetRole { name: "admin".into(), permissions: vec![Permission::Admin] };
    let set_user = |roles: &[&str]| Edit::SetUser {
        name: "ada".into(),
        password: PasswordChange::Replace(Some("hash".into())),
        roles: Some(roles.iter().map(ToString::to_string).collect()),
    };
    let add_token = || {
        let digest = TokenDigest([1; 32]);
        let name = Some("ci".into());
        Edit::AddToken(NewToken { digest, user: "ada".into(), name, created: 1, seconds: 60 })
    };

    vec![
        edit(Edit::RemoveUser("ada".into())),
        edit(Edit::RemoveRole("admin".into())),
        edit(set_user(&[])),
        edit(set_user(&["admin"])),
        edit(set_role()),
        edit(set_user(&["admin"])),
        edit(set_user(&[])),
        edit(set_user(&[]).only(Precondition::Absent)),
        edit(set_role().only(Precondition::Absent)),
        edit(set_role().only(Precondition::Unchanged(Fingerprint(1)))),
        edit(add_token().only(Precondition::Present)),
        edit(add_token()),
        edit(add_token().only(Precondition::Absent)),
        edit_as(ada(), add_token()),
        edit_as(Author::Anonymous, add_token()),
        amend(Amendment::AddUser { name: "?".into(), password: None }),
        amend(Amendment::RevokeRole { user: "ada".into(), role: "other".into() }),
        amend(Amendment::ReplacePermissions { role: "admin".into(), old: vec![], new: vec![] }),
        edit(Edit::CloseInvitation(InvitationId(1)).only(Precondition::Absent)),
        edit(Edit::CloseInvitation(InvitationId(1))),
        edit(Edit::CloseInvitation(InvitationId(1))),
        by(Author::Anonymous, vec![], put("a", "")),
        by(ada(), vec![Permission::Write(KeyRange::all())], put("a", "")),
        by(ada(), vec![], grant(Some(LeaseId(0x7a0e << 48)))),
        by(ada(), vec![], grant(None)),
        by(ada(), vec![], grant(None)),
    ]
}

fn housekeeping() -> Vec<Command> {
    vec![
        OpenClientSession { id: SessionId::of_client(8) }.into(),
        ExpireLeases { leases: vec![LEASE] }.into(),
        ExpireKeys.into(),
        CountUsage.into(),
        Compact { upto: Revision(8), is_requested: true }.into(),
        Sweep { limit: 100 }.into(),
        RecordHash.into(),
        CompareHashes(HashComparison { index: LogIndex(1), reports: vec![] }).into(),
        RecordArchive { location: 7, id: 8 }.into(),
    ]
}
