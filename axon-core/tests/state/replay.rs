//! A recorded log with every command and every rejection must always replay to the same state.
//!
//! Replicas of two releases apply one log during an upgrade, and a restore replays the log of an
//! earlier release. So a line of the recording must never change. To cover a new command or
//! rejection, append it to [`script`], and add the lines that the test prints to the recording.

use super::support::{CLUSTER, TestReplica, logged, simulate};
use axon_core::access::{
    Account, Accounts, Amendment, Author, Authorization, Edit, Fingerprint, InvitationId, NewToken,
    OpenInvitation, PasswordChange, Permission, Precondition, TokenDigest,
};
use axon_core::config::Promotion;
use axon_core::internals::machine::commands::*;
use axon_core::internals::machine::settings::ConfiguredVoters;
use axon_core::internals::runtime::codec;
use axon_core::internals::storage::memory::MemState;
use axon_core::migration::{self, Migration, Step};
use axon_core::serve::{
    AdvisoryLock, Commit, RawCompare, RawExpiry, RawOp, Read, RequestId, SessionId, Target, Txn,
};
use axon_core::settings::{Change, Quota, Settings};
use axon_core::status::Member;
use axon_core::{
    ClusterId, KeyRange, KeyValue, LeaseId, Limit, LogIndex, NodeId, Rejection, Relation, Revision,
};
use axon_testkit::fill;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::fmt::Debug;
use std::ops::Bound;
use std::time::Duration;

/// Each line has a command's name, its outcome's name, the state hash after it, and its encoding.
const RECORDING: &str = include_str!("../fixtures/log.txt");
const MIGRATION_RECORDING: &str = include_str!("../fixtures/log-migration.txt");
const LEASE: LeaseId = LeaseId(9);

#[test]
fn a_log_with_every_command_and_rejection_replays_to_its_recorded_hashes() {
    replay(RECORDING, script());

    for (column, names) in [Command::NAMES, Rejection::NAMES].into_iter().enumerate() {
        for name in names {
            let mut recorded = RECORDING.lines().filter_map(|line| line.split(' ').nth(column));
            assert!(recorded.any(|recorded| recorded == *name), "the log has no {name}");
        }
    }
}

/// Only a new store can begin a migration, and the main log aborts its own.
#[test]
fn a_finished_migration_replays_to_its_recorded_hashes() {
    replay(MIGRATION_RECORDING, finished_migration().into_iter().map(logged).collect());
}

/// Some limits take too many commands to reach, so the recording does not pin their numbers.
#[test]
fn limits_keep_their_numbers() {
    let known = "Key Value Command Request Result Range RangeBound Queue IdempotencyKey \
        ClusterName Prefix UserName RoleName TokenName Operations Compares Reads NestingLevels \
        LockedRanges PageItems BatchCalls SettingChanges UndoBytes Bytes Keys Quotas Users Roles \
        Tokens Invitations LeasesPerUser RolesPerUser TokensPerUser PermissionsPerRole \
        PermissionBytes PasswordHashBytes HostBytes IdempotencyBytes";
    assert_eq!(Limit::NAMES.join(" "), known);
}

/// Checks each line of `recording`, and fails with the missing lines if `script` is longer.
fn replay(recording: &'static str, script: Vec<LoggedCommand>) {
    simulate(async move {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        let mut script = script.into_iter();
        for line in recording.lines() {
            let encoded = BASE64_STANDARD.decode(line.rsplit(' ').next().unwrap()).unwrap();
            let recorded: LoggedCommand = codec::decode(&encoded).unwrap();
            assert_eq!(apply(&mut replica, &recorded), line);

            // Swapping two variants can change a command's meaning without changing any hash.
            // `Bootstrap` is exempt, because it contains the default settings, which may change.
            let scripted = script.next().unwrap().command;
            if !matches!(scripted, Command::Bootstrap(_)) {
                assert_eq!(recorded.command, scripted);
            }
        }

        let lines: Vec<_> = script.map(|command| apply(&mut replica, &command)).collect();
        assert!(lines.is_empty(), "add these lines to the recording:\n{}", lines.join("\n"));
    });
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
    let commands = [
        membership(),
        migration(),
        keys(),
        settings(),
        access(),
        housekeeping(),
        member_variants(),
        setting_variants(),
        transaction_variants(),
        account_variants(),
        credential_variants(),
        version_2(),
        version_3(),
        version_4(),
    ];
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

fn txn(ops: impl Into<Vec<RawOp>>) -> Command {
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
    let created = migration::SourceChange::Put(KeyValue::new("a".into(), "".into(), Revision(2)));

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
        .fold(Txn::default(), |inner, _| Txn { then: vec![RawOp::txn(inner)], ..Txn::default() });
    let writes = vec![RawOp::put("large", "x".repeat(600)), RawOp::add("n", i64::MAX)];

    vec![
        Commit { revision: Revision(2), reads: vec![], writes, stored_result: "m".into() }.into(),
        txn([RawOp::add("n", 1)]),
        txn([RawOp::add("a", 1)]),
        txn([RawOp::put("b", "1"), RawOp::put("b", "2")]),
        txn([RawOp::put_expiring("b", "1", RawExpiry::KeepExisting)]),
        txn([
            RawOp::put_expiring("b", "1", RawExpiry::After { ttl_millis: 1_000 }),
            RawOp::get("a"),
        ]),
        too_deep.into(),
        once(1, RecordHash.into()),
        once(1, put("a", "again")),
        once(2, put("a", "other")),
        grant(Some(LEASE)),
        grant(Some(LEASE)),
        txn([RawOp::put_expiring("lock/9", "", LEASE)]),
        CheckpointLeases { remaining: vec![(LEASE, 7)] }.into(),
        RevokeLease { lease: LEASE }.into(),
        RevokeLease { lease: LEASE }.into(),
        grant(Some(LEASE)),
        AdvisoryLock { id: 1, ranges: vec![KeyRange::prefix("a")], millis: 5 }.into(),
        Delete { key: "n".into() }.into(),
        GrantLease { lease: Some(LeaseId(8)), ttl_millis: 5_000, for_lock: true }.into(),
        txn([RawOp::put_expiring("lock/8", "", LeaseId(8))]),
        txn([RawOp::LeaveQueue { key: "lock/8".into() }]),
        txn([RawOp::put_expiring("lock/8", "", LeaseId(8))]),
        DeleteRange { range: KeyRange::prefix("l"), limit: 9 }.into(),
        txn([RawOp::DeleteRangeWithLocks { range: KeyRange::prefix("l") }]),
    ]
}

fn settings() -> Vec<Command> {
    let change = |change| ChangeSettings { changes: vec![change] }.into();
    let quota = Quota::new(None, Some(0));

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

fn member_variants() -> Vec<Command> {
    let allocate = |nonce, promotion| {
        let member = axon_testkit::fill!(Member { promotion });
        Command::from(AllocateNode { nonce, member })
    };
    let reports = vec![
        HashReport { id: NodeId(1), votes: true, recorded: RecordedHash::Hash(7) },
        HashReport { id: NodeId(3), votes: false, recorded: RecordedHash::Nothing },
    ];

    vec![
        allocate(5, Promotion::Manual),
        allocate(6, Promotion::Never),
        CompareHashes(HashComparison { index: LogIndex(1), reports }).into(),
    ]
}

fn setting_variants() -> Vec<Command> {
    let changes = vec![
        Change::Name("renamed".into()),
        Change::KeyBytesMax(100),
        Change::HistoryBytes(2 << 20),
        Change::HistoryAge(Duration::from_secs(90)),
        Change::IdempotencyBytes(3 << 20),
        Change::ArchiveExpected(true),
        Change::RemoveQuota("q".into()),
        Change::Voters(7),
    ];
    vec![ChangeSettings { changes }.into()]
}

fn transaction_variants() -> Vec<Command> {
    let commit = |read| {
        let reads = vec![read];
        let writes = vec![RawOp::add("commits", 1)];
        Command::from(Commit { revision: Revision(8), reads, writes, stored_result: "".into() })
    };

    vec![
        commit(Read::Key { key: "a".into(), existed: true }),
        commit(Read::Range { range: KeyRange::prefix("a"), keys: 1 }),
        put("a", "3"),
        // This one conflicts with the put.
        commit(Read::Key { key: "a".into(), existed: true }),
        compare_every_target(Relation::Equal),
        compare_every_target(Relation::NotEqual),
        compare_every_target(Relation::Less),
        compare_every_target(Relation::Greater),
        txn([RawOp::put_expiring("e", "1", RawExpiry::At { unix_millis: 60_000 })]),
        txn([RawOp::put_expiring("e", "2", RawExpiry::Keep)]),
        txn([RawOp::PutExpiring { key: "e".into(), value: None, expiry: RawExpiry::Never }]),
        txn([RawOp::delete("e"), RawOp::delete_range(KeyRange::prefix("c"))]),
    ]
}

/// Returns a transaction that stores the result of each comparison in a key of its own.
fn compare_every_target(relation: Relation) -> Command {
    // The key `a` has version 3. It was created before revision 3, and modified after it.
    let targets = [
        Target::Version(3),
        Target::CreateRevision(Revision(3)),
        Target::ModRevision(Revision(3)),
        Target::Value("3".into()),
        Target::Lease(Some(LEASE)),
        Target::Each { end: Bound::Excluded("d".into()), target: Box::new(Target::Version(3)) },
    ];

    let mut ops = Vec::new();
    for (number, target) in targets.into_iter().enumerate() {
        let result_key = format!("result/{number}");
        ops.push(RawOp::txn(Txn {
            when: vec![RawCompare { key: "a".into(), target, relation }],
            then: vec![RawOp::put(&result_key, "yes")],
            or_else: vec![RawOp::put(&result_key, "no")],
        }));
    }
    txn(ops)
}

fn account_variants() -> Vec<Command> {
    let edit = |edit| Command::from(EditAccess { edit, author: Author::Trusted });
    let amend = |amendment| edit(Edit::Amend(amendment));
    let permissions = vec![Permission::Read(KeyRange::key("a")), Permission::Operator];

    vec![
        amend(Amendment::AddUser { name: "bob".into(), password: None }),
        amend(Amendment::SetPassword { user: "bob".into(), password: "hash".into() }),
        amend(Amendment::AddRole { name: "staff".into(), permissions }),
        amend(Amendment::GrantRole { user: "bob".into(), role: "staff".into() }),
        amend(Amendment::GrantRole { user: "bob".into(), role: "admin".into() }),
        amend(Amendment::RevokeRole { user: "bob".into(), role: "admin".into() }),
        amend(Amendment::ReplacePermissions {
            role: "staff".into(),
            old: vec![Permission::Operator],
            new: vec![Permission::Monitor],
        }),
        amend(Amendment::Enforce(false)),
        amend(Amendment::Enforce(true)),
        edit(Edit::SetUser { name: "bob".into(), password: PasswordChange::Keep, roles: None }),
        edit(Edit::RemoveRole("staff".into())),
        amend(Amendment::RemoveUser("bob".into())),
    ]
}

fn credential_variants() -> Vec<Command> {
    let edit_as = |author, edit| Command::from(EditAccess { edit, author });
    let digest = TokenDigest([2; 32]);
    let with_password = || Author::Password { name: "ada".into(), hash: "hash".into() };
    let with_token = || Author::User { name: "ada".into(), token: Some(digest) };

    let login = NewToken { digest, user: "ada".into(), name: None, created: 1, seconds: 60 };
    let rehash = || Edit::Rehash { user: "ada".into(), password: "new hash".into() };
    let invitation = OpenInvitation { host: Some("node4".into()), expires: 60 };

    vec![
        edit_as(with_password(), Edit::AddToken(login)),
        edit_as(with_password(), rehash()),
        // This one is rejected, because the author's hash is out of date.
        edit_as(with_password(), rehash()),
        edit_as(Author::Trusted, Edit::RecordUse { digest, at: 2 }),
        edit_as(with_token(), Edit::RemoveToken { user: "ada".into(), name: "ci".into() }),
        edit_as(with_token(), Edit::Revoke(digest)),
        edit_as(Author::Delegate { name: "ada".into() }, Edit::Invite(InvitationId(2), invitation)),
    ]
}

fn version_2() -> Vec<Command> {
    let other = LeaseId(7);
    let enter = |key, lease| RawOp::put_expiring(key, "", lease);
    let once = |fingerprint, command| {
        Idempotent { key: "failed".into(), fingerprint, command: Box::new(command) }.into()
    };
    let failing = Txn { when: vec![RawCompare::absent("a")], ..Txn::default() };

    vec![
        Upgrade { version: 2 }.into(),
        grant(Some(LEASE)),
        grant(Some(other)),
        txn([enter("lock/7", other), enter("lock/9", LEASE)]),
        txn([enter("lock/9", LEASE)]),
        put("lock/9", ""),
        once(1, failing.into()),
        once(2, put("a", "")),
        txn([RawOp::put_expiring("expired", "1", RawExpiry::At { unix_millis: 0 })]),
        txn([RawOp::add("expired", 1)]),
        AdoptVoters { configured: ConfiguredVoters(None), voters: 3 }.into(),
        AdoptVoters { configured: ConfiguredVoters(Some(5)), voters: 5 }.into(),
    ]
}

fn finished_migration() -> Vec<Command> {
    let migrate = |step| Command::from(Migrate { step });
    let migration = Migration { source: 7, start_revision: Revision(5) };
    let unused = LeaseId(8);

    let created = |key: &'static str, revision, lease| {
        migration::SourceChange::Put(fill!(KeyValue {
            lease,
            ..KeyValue::new(key.into(), "text".into(), Revision(revision))
        }))
    };
    let changes = vec![
        created("a", 3, None),
        created("b", 6, Some(LEASE)),
        migration::SourceChange::Delete { key: "a".into(), revision: Revision(7) },
    ];

    let ada = Account { password: Some("hash".into()), roles: ["admin".to_owned()].into() };
    let accounts = Accounts {
        users: [("ada".to_owned(), ada)].into(),
        roles: [("admin".to_owned(), vec![Permission::Admin])].into(),
    };

    vec![
        super::support::bootstrap().command,
        migrate(Step::Begin { migration, revision: Revision(1) }),
        migrate(Step::Apply { after: Revision(1), upto: Revision(7), changes }),
        migrate(Step::Leases { granted: [(unused, 5_000)].into(), ended: [].into() }),
        migrate(Step::Leases { granted: [(LEASE, 9_000)].into(), ended: [unused].into() }),
        migrate(Step::Finish { revision: Revision(7), accounts }),
        put("a", "again"),
    ]
}

fn version_3() -> Vec<Command> {
    let retention = Duration::from_secs;
    let key = idempotency::stored_key(None, b"axon-retry-1", 0);

    vec![
        Upgrade { version: 3 }.into(),
        grant(Some(LeaseId(0x33))),
        txn([RawOp::put_expiring("services/33", "", LeaseId(0x33))]),
        Idempotent { key, fingerprint: 1, command: Box::new(put("retried", "")) }.into(),
        ExpireIdempotencyKeys.into(),
        ExtendRetention { configured: retention(9) }.into(),
        ChangeSettings { changes: vec![Change::ArchiveRetention(retention(5))] }.into(),
    ]
}

fn version_4() -> Vec<Command> {
    let strict = |command| Strict { command: Box::new(command) }.into();
    let lease = LeaseId(0x44);
    let recipe = Txn {
        when: vec![RawCompare::create_revision("other/44", Relation::Equal, Revision(0))],
        then: vec![RawOp::put_expiring("other/44", "", lease)],
        or_else: vec![RawOp::get("other/44")],
    };
    let range = RawOp::Range { range: KeyRange::prefix("workers/"), limit: 2 };
    let record = |id, version| {
        RecordServiceVersion { id: NodeId(id), version, removed: vec![NodeId(9)] }.into()
    };
    let raise = |minimum| {
        RaiseMinimumVersion { minimum, members: vec![NodeId(1), NodeId(2)], removed: vec![] }.into()
    };
    let versioned = |version| Versioned { version, command: Box::new(put("v", "")) }.into();

    vec![
        Upgrade { version: 4 }.into(),
        GrantLease { lease: Some(lease), ttl_millis: 5_000, for_lock: true }.into(),
        strict(txn([RawOp::put_expiring("job/44", "", lease)])),
        strict(txn([RawOp::put_expiring("workers/44", "", lease)])),
        strict(Delete { key: "workers/44".into() }.into()),
        strict(Delete { key: "job/44".into() }.into()),
        strict(txn([RawOp::put_expiring("absent", "", RawExpiry::Keep)])),
        strict(recipe.into()),
        txn([range.clone()]),
        txn([RawOp::put("workers/1", ""), range]),
        record(1, Some(2)),
        raise(2),
        record(2, None),
        raise(2),
        versioned(1),
        versioned(2),
        record(1, Some(1)),
    ]
}
