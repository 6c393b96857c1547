//! Writes every kind of row, and checks it through the public API.
//!
//! Revisions, times and lease ids differ between recordings. So the build that writes the data also
//! describes it, in keys under `expected/`, and every later build must produce the same text. To
//! cover something new, add a description under a new key, and check it only if that key exists,
//! because older fixtures lack it. Don't change the existing descriptions or requests.
//!
//! The fixtures don't age. Leases, sessions, idempotency keys, invitations and the history expire
//! only while a cluster runs. Tokens are compared without checking their expiry. Only the time to
//! live of a key includes downtime, so it is 200 years.

use axon_core::access::{
    Author, Authorization, Edit, InvitationId, NewToken, OpenInvitation, PasswordChange,
    Permission, TokenDigest,
};
use axon_core::serve::{
    IdempotencyKey, RawExpiry, RawOp, RequestId, SessionId, Txn, Write, WriteRequest, WriteResult,
};
use axon_core::settings::{Change, Quota};
use axon_core::{
    Bytes, Cluster, Error, KeyRange, KeyValue, LeaseId, Rejection, Revision, Store, Transaction,
};
use axon_testkit::{DEADLINE, until};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(super) const FIRST_COMPACTION: Revision = Revision(3);
pub(super) const SECOND_COMPACTION: Revision = Revision(5);

const HOUR: Duration = Duration::from_hours(1);
const KEY_TTL: Duration = Duration::from_hours(200 * 365 * 24);
const PASSWORD_HASH: &str = "the hash of a password";
const QUOTA: Quota = Quota::new(Some(5_000), Some(1));

/// Changes the settings, and writes the revisions that the two compactions remove.
pub(super) async fn prepare(cluster: &Cluster) {
    let changes = [
        Change::Name("shop".into()),
        Change::KeyBytesMax(2_000),
        Change::ValueBytesMax(100_000),
        Change::HistoryBytes(30 << 20),
        Change::HistoryAge(48 * HOUR),
        Change::IdempotencyBytes(20 << 20),
        Change::LeasesPerUser(70),
        Change::Voters(5),
    ];
    cluster.change_settings(changes).await.unwrap();

    let store = cluster.store();
    for revision in [FIRST_COMPACTION, SECOND_COMPACTION] {
        store.put("compacted", large("c")).await.unwrap();
        assert_eq!(store.delete("compacted").await.unwrap().revision, revision);
    }
}

pub(super) fn check_settings(cluster: &Cluster) {
    let settings = cluster.settings().unwrap();
    assert_eq!(settings.name, "shop");
    assert_eq!(settings.limits.key_bytes_max, 2_000);
    assert_eq!(settings.limits.value_bytes_max, 100_000);
    assert_eq!(settings.history_bytes, 30 << 20);
    assert_eq!(settings.history_age, 48 * HOUR);
    assert_eq!(settings.idempotency_bytes, 20 << 20);
    assert_eq!(settings.leases_per_user, 70);
    assert_eq!(settings.voters, 5);
}

/// Compacts the history, and waits until the compacted rows are deleted.
pub(super) async fn compact(cluster: &Cluster, revision: Revision) {
    cluster.store().compact(revision).await.unwrap();
    let is_swept = async || (cluster.metrics().swept_revision >= revision).then_some(());
    until("the history is swept", is_swept).await;
}

pub(super) async fn check_history(store: &Store) {
    let error = store.prefix("").at(FIRST_COMPACTION).page().await.unwrap_err();
    assert!(matches!(error, Error::Compacted { oldest: SECOND_COMPACTION, .. }), "{error}");

    for round in [Round::STATE, Round::LOG] {
        assert_eq!(round.describe_history(store).await, round.expected(store, "history").await);
    }
}

/// One run of the scenario. Its name is also its key prefix, its user and its role.
#[derive(Clone, Copy)]
pub(super) struct Round {
    name: &'static str,
    /// The first of ten ids for its leases, session, tokens and invitations.
    first_id: u8,
}

/// What prevents a repeated request from being applied again.
#[derive(Clone, Copy)]
enum Deduplication {
    Session,
    IdempotencyKey,
}

impl Round {
    /// The round in the data directory's checkpoint, and in the archive's base backup.
    pub(super) const STATE: Self = Self { name: "state", first_id: 10 };
    /// The round that has to be replayed from the log.
    pub(super) const LOG: Self = Self { name: "log", first_id: 20 };
    /// The round that a test writes after it has opened a fixture.
    pub(super) const UPGRADED: Self = Self { name: "upgraded", first_id: 30 };

    pub(super) async fn write(self, cluster: &Cluster) {
        let store = cluster.store().as_user(self.name);
        self.write_access(cluster).await;
        self.write_quota(cluster).await;
        self.write_keys(&store).await;
        self.write_leases(&store).await;

        let author = Author::Delegate { name: self.name.into() };
        cluster.open_session(self.session(), author, None).await.unwrap();

        let descriptions = [
            ("results", self.send_requests(cluster).await),
            ("keys", self.describe_keys(&store).await),
            ("history", self.describe_history(&store).await),
        ];
        for (topic, lines) in descriptions {
            store.put(self.expected_key(topic), lines.join("\n")).await.unwrap();
        }
    }

    /// Checks everything except the history.
    pub(super) async fn check(self, cluster: &Cluster) {
        self.check_access(cluster).await;
        self.check_quota(cluster).await;

        // The repeated requests must return their original results, and leave the keys unchanged.
        let store = cluster.store();
        assert_eq!(self.send_requests(cluster).await, self.expected(&store, "results").await);
        assert_eq!(self.describe_keys(&store).await, self.expected(&store, "keys").await);

        assert_eq!(store.leases().get(self.lease(0)).await.unwrap().ttl, HOUR);
        let queue = store.lock_queue(self.key("lock")).await.unwrap();
        assert_eq!(queue.len(), 2);
        assert_eq!(queue[1].lease, Some(self.lease(1)));
    }

    /// Removes the round's keys in the ways that depend on the rows of leases, locks and deadlines.
    pub(super) async fn remove_keys(self, store: &Store) {
        assert_eq!(store.leases().revoke(self.lease(0)).await.unwrap().deleted, 1);

        for holder in store.lock_queue(self.key("lock")).await.unwrap() {
            store.unlock(self.key("lock"), holder.create_revision).await.unwrap();
            let lease = holder.lease.unwrap();
            let has_ended = async || store.leases().keep_alive(lease).await.err();
            until("the lease ends with its lock", has_ended).await;
        }

        store.prefix(self.key("")).delete().await.unwrap();
        assert_eq!(store.prefix(self.key("")).count().await.unwrap().count, 0);
    }

    pub(super) fn key(self, name: &str) -> String {
        format!("{}/{name}", self.name)
    }

    fn lease(self, number: u8) -> LeaseId {
        LeaseId((self.first_id + number).into())
    }

    fn token(self, number: u8) -> TokenDigest {
        TokenDigest([self.first_id + number; 32])
    }

    fn invitation(self, number: u8) -> InvitationId {
        InvitationId((self.first_id + number).into())
    }

    fn session(self) -> SessionId {
        SessionId::of_client(self.first_id.into())
    }

    fn expected_key(self, topic: &str) -> String {
        format!("expected/{}/{topic}", self.name)
    }

    async fn expected(self, store: &Store, topic: &str) -> Vec<String> {
        let stored = store.get(self.expected_key(topic)).await.unwrap().unwrap();
        let text = str::from_utf8(&stored.value).unwrap();
        assert!(!text.is_empty(), "the description of the {topic} is empty");
        text.lines().map(String::from).collect()
    }

    async fn write_keys(self, store: &Store) {
        // Most old versions are stored with the change that replaced them, but every eighth version
        // goes to the history table.
        for version in 1..=10 {
            store.put(self.key("versions"), version.to_string()).await.unwrap();
        }

        store.put(self.key("deleted"), "gone").await.unwrap();
        store.delete(self.key("deleted")).await.unwrap();
        store.put(self.key("empty"), "").await.unwrap();

        // A zero byte is escaped in the keys of the history table.
        store.put(self.key("binary\0"), vec![0_u8, 0xff]).await.unwrap();
        store.delete(self.key("binary\0")).await.unwrap();
        store.put(self.key("binary\0"), vec![0xff_u8, 0]).await.unwrap();

        // The first value is released, and the second one is shared by two versions.
        store.put(self.key("large"), large("a")).await.unwrap();
        store.put(self.key("large"), large("b")).await.unwrap();
        assert!(store.set_ttl(self.key("large"), KEY_TTL).await.unwrap());
        store.put(self.key("expiring"), "later").ttl(KEY_TTL).await.unwrap();
    }

    async fn describe_keys(self, store: &Store) -> Vec<String> {
        store.prefix(self.key("")).page().await.unwrap().items.iter().map(describe_key).collect()
    }

    async fn describe_history(self, store: &Store) -> Vec<String> {
        let snapshot = store.snapshot().await.unwrap();
        let mut lines = Vec::new();
        for name in ["versions", "deleted", "binary\0", "large"] {
            for version in snapshot.history(self.key(name), None, 100).await.unwrap() {
                let user = version.user.unwrap();
                let time = unix_millis(version.time.unwrap());
                let change = version.key_value.as_ref().map_or("deleted".into(), describe_key);
                lines.push(format!("{} by {user} at {time}: {change}", version.revision.0));
            }
        }
        lines
    }

    async fn write_leases(self, store: &Store) {
        let lease = store.leases().grant(Some(self.lease(0)), HOUR).await.unwrap();
        store.put(self.key("leased"), "alive").lease(lease).await.unwrap();

        // A waiting call would leave the queue when it is dropped, so put the waiter's key instead.
        let _holder = store.lock(self.key("lock")).ttl(HOUR).await.unwrap().detach();
        let waiter = store.leases().grant_for_lock(Some(self.lease(1)), HOUR).await.unwrap();
        store.put(self.key(&format!("lock/{waiter}")), "").lease(waiter).await.unwrap();
    }

    async fn write_quota(self, cluster: &Cluster) {
        cluster.store().put(self.key("quota/first"), "1").await.unwrap();
        let prefix = self.key("quota/").into();
        cluster.change_settings([Change::SetQuota { prefix, quota: QUOTA }]).await.unwrap();

        until("the usage is counted", async || {
            cluster.quotas().unwrap().iter().all(|status| !status.is_counting).then_some(())
        })
        .await;
    }

    async fn check_quota(self, cluster: &Cluster) {
        let quotas = cluster.quotas().unwrap();
        let status = quotas.iter().find(|status| status.prefix == self.key("quota/")).unwrap();
        assert_eq!((status.quota, status.keys), (QUOTA, 1));

        let error = cluster.store().put(self.key("quota/second"), "2").await.unwrap_err();
        assert!(matches!(error, Error::Rejected(Rejection::QuotaExceeded { .. })), "{error}");
    }

    fn permissions(self) -> Vec<Permission> {
        vec![
            Permission::Read(KeyRange::all()),
            Permission::Write(KeyRange::prefix(self.key(""))),
            Permission::Operator,
            Permission::Admin,
            Permission::Monitor,
        ]
    }

    async fn write_access(self, cluster: &Cluster) {
        // The cluster replaces the time 0 with the current time.
        let login = NewToken {
            digest: self.token(0),
            user: self.name.into(),
            name: None,
            created: 0,
            seconds: HOUR.as_secs(),
        };
        let named = NewToken { digest: self.token(1), name: Some("ci".into()), ..login.clone() };

        let edits = [
            Edit::SetRole { name: self.name.into(), permissions: self.permissions() },
            Edit::SetUser {
                name: self.name.into(),
                password: PasswordChange::Replace(Some(PASSWORD_HASH.into())),
                roles: Some([self.name.to_owned()].into()),
            },
            Edit::AddToken(login),
            Edit::AddToken(named),
            Edit::RecordUse { digest: self.token(1), at: 0 },
            Edit::Invite(self.invitation(0), open_invitation()),
            Edit::CloseInvitation(self.invitation(1)),
        ];
        for edit in edits {
            cluster.edit_access(edit).await.unwrap();
        }
    }

    async fn check_access(self, cluster: &Cluster) {
        let access = until("the users are known", async || cluster.access().ok()).await;
        assert!(access.is_enforced());
        assert_eq!(access.users[self.name].password.as_deref(), Some(PASSWORD_HASH));
        assert_eq!(access.permissions(self.name).cloned().collect::<Vec<_>>(), self.permissions());

        for (number, name) in [(0, None), (1, Some("ci"))] {
            let token = &access.tokens[&self.token(number)];
            assert_eq!((&*token.user, token.name.as_deref()), (self.name, name));
            assert_eq!(token.expires - token.created, HOUR.as_secs());
            assert!(token.used >= Some(token.created));
        }

        assert_eq!(access.invitations[&self.invitation(0)].open, Some(open_invitation()));
        assert_eq!(access.invitations[&self.invitation(1)].open, None);
    }

    /// Sends the requests whose results the cluster stores, and describes those results.
    async fn send_requests(self, cluster: &Cluster) -> Vec<String> {
        let mut lines = Vec::new();
        for (deduplication, lease) in [
            (Deduplication::Session, self.lease(2)),
            (Deduplication::IdempotencyKey, self.lease(3)),
        ] {
            for (sequence, write) in (1..).zip(self.writes(lease)) {
                let request = self.request(write, sequence, deduplication);
                let result = cluster.write(request, Authorization::TRUSTED).await.unwrap();
                lines.push(describe_result(&result));
            }
        }

        // An optimistic transaction also stores the value that its closure returned.
        let store = cluster.store().with_idempotency_key(self.name).unwrap();
        let counter = self.key("counter");
        let increment = async |transaction: &Transaction| {
            transaction.add(&counter, 1)?;
            Ok::<_, Error>(transaction.revision().0)
        };
        lines.push(format!("returned {}", store.transact(increment).await.unwrap()));
        lines
    }

    /// Returns writes with different kinds of results. The second grant of `lease` is rejected.
    fn writes(self, lease: LeaseId) -> Vec<Write> {
        let key = Bytes::from(self.key("once/a"));
        let then = vec![RawOp::add(self.key("counter"), 1), RawOp::put(self.key("once/b"), "b")];
        let grant = Write::GrantLease { id: Some(lease), ttl_millis: 3_600_000, for_lock: false };
        vec![
            Write::Put { key: key.clone(), value: "a".into(), expiry: RawExpiry::Never },
            Write::Delete { key },
            Write::Txn(Txn { when: Vec::new(), then, or_else: Vec::new() }),
            Write::DeleteBatch(KeyRange::prefix(self.key("once/"))),
            grant.clone(),
            grant,
        ]
    }

    fn request(self, write: Write, sequence: u64, deduplication: Deduplication) -> WriteRequest {
        let mut request = WriteRequest {
            write,
            user: Some(self.name.into()),
            address: None,
            idempotency_key: None,
            id: None,
            lock_id: None,
            service_version: None,
            is_lenient: false,
            timeout: DEADLINE,
        };
        match deduplication {
            Deduplication::Session => {
                let session = self.session();
                request.id = Some(RequestId { session, sequence, lowest_unacknowledged: 1 });
            }
            Deduplication::IdempotencyKey => {
                let key = sequence.to_string().into();
                request.idempotency_key = Some(IdempotencyKey { key, batch_index: 0 });
            }
        }
        request
    }
}

/// Returns a value that is large enough to be stored separately from its key.
fn large(letter: &str) -> String {
    letter.repeat(600)
}

fn open_invitation() -> OpenInvitation {
    OpenInvitation { host: Some("node9.example".into()), expires: 1_800_000_000 }
}

fn unix_millis(time: SystemTime) -> u128 {
    time.duration_since(UNIX_EPOCH).unwrap().as_millis()
}

/// Describes a key without using `Debug`, whose output may change between releases.
fn describe_key(found: &KeyValue) -> String {
    format!(
        "{} = {}, version {}, created {}, modified {}, lease {}, expires {}",
        found.key.escape_ascii(),
        found.value.escape_ascii(),
        found.version,
        found.create_revision.0,
        found.mod_revision.0,
        found.lease.map_or(0, |lease| lease.0),
        found.expires_at.map_or(0, unix_millis),
    )
}

fn describe_result(result: &WriteResult) -> String {
    match result {
        WriteResult::Put(put) => format!("put at {}", put.revision.0),
        WriteResult::Deleted(done) => format!("existed {} at {}", done.existed, done.revision.0),
        WriteResult::Txn(txn) => format!("{} results at {}", txn.results.len(), txn.revision.0),
        WriteResult::DeletedBatch { done, .. } => {
            format!("deleted {} at {}", done.deleted, done.revision.0)
        }
        WriteResult::LeaseGranted(lease) => format!("granted {}", lease.0),
        WriteResult::Rejected(Error::Rejected(Rejection::LeaseExists { lease })) => {
            format!("lease {} exists", lease.0)
        }
        other => panic!("unexpected result: {other:?}"),
    }
}
