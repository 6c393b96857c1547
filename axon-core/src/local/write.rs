//! Turns writes into commands, and their outcomes into results.
//!
//! A write passes these steps:
//!
//! 1. It waits for the advisory locks that other transactions hold on its keys
//!    (`advisory_locks.rs`).
//! 2. It becomes a [`Command`], wrapped with its idempotency key, the rules of its API
//!    ([`Strict`]), the version of its service and its authorization.
//! 3. It is checked against the size limits. Only what no attempt could have passed is rejected
//!    here; the current limits are enforced at apply.
//! 4. It gets a cost limit, and waits for admission (`admission.rs`).
//! 5. It gets a request id, unless a client has provided one, and is proposed. The id lets the
//!    state machine apply it once, however often the proposer retries. A transaction that only
//!    reads is not proposed: it runs on this replica, like a linearizable read.
//! 6. Its [`Outcome`] becomes a [`WriteResult`]. That of a transaction is completed in
//!    `txn_result.rs`.

use super::txn_result::reused_request_id;
use super::{Local, LocalSnapshot, ReadKeys, newest_view, run_until};
use crate::access::{Author, Authorization, NAME_BYTES_MAX};
use crate::admission::{self, Tenant};
use crate::error::{Error, Rejection};
use crate::machine::commands::idempotency::{
    self, STORED_KEY_BYTES_MAX, STORED_KEY_OVERHEAD_BYTES, stored_key,
};
use crate::machine::commands::{
    Authorized, Command, Delete, DeleteOutcome, DeleteRange, DeleteRangeOutcome, GrantLease,
    Idempotent, LoggedCommand, OpOutcome, OpenSession, Outcome, Put, PutOutcome, RevokeLease,
    RevokeLeaseOutcome, STORED_RESULT_BYTES_MAX, Strict, TxnOutcome, Versioned,
};
use crate::machine::metadata::VERSION_4;
use crate::raft::proposer::Admitted;
use crate::replica::Replica;
use crate::runtime::{self, codec};
use crate::status::write_timer::{WritePhase, WriteTimer};
use crate::storage::Table;
use crate::store::{
    Deadline, Deleted, DeletedRange, IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey, RESULT_BYTES_MAX,
    ReadConsistency, StoredCommit, TxnResult, Write, WriteRequest, WriteResult, Written,
    unexpected,
};
use crate::txn::{AdvisoryLock, RawExpiry, RawOp, Txn};
use crate::types::{Limits, RequestId, SessionId};
use bytes::Bytes;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

/// Keys that one batch of a range delete removes.
const DELETE_BATCH_KEYS: u64 = 1_000;

const _: () = assert!(
    STORED_KEY_OVERHEAD_BYTES + NAME_BYTES_MAX + IDEMPOTENCY_KEY_BYTES_MAX <= STORED_KEY_BYTES_MAX,
    "see `stored_key`"
);
const _: () =
    assert!(RESULT_BYTES_MAX + 16 <= STORED_RESULT_BYTES_MAX, "a stored result has a header");

/// What it takes to look up whether a write under an idempotency key was applied before.
struct IdempotencyLookup {
    key: Bytes,
    fingerprint: u128,
    authorization: Authorization,
}

/// How a command is carried out.
#[derive(Clone, Copy)]
pub(crate) enum Execution {
    /// It is the next request of this replica's session.
    InOwnSession,
    /// It is this request of a client's session.
    InClientSession(RequestId),
    /// It only reads, and may miss acknowledged writes.
    Local,
}

/// What remains to be done for a write once its outcome is known.
enum FollowUp {
    Nothing,
    /// Match the outcomes with the operations of this transaction.
    CompleteTxn(Txn),
    /// Wait until this advisory lock is granted.
    AwaitLock(AdvisoryLock),
}

impl FollowUp {
    fn of(write: &Write) -> Self {
        match write {
            Write::Txn(txn) => Self::CompleteTxn(txn.clone()),
            Write::AdvisoryLock(lock) => Self::AwaitLock(lock.clone()),
            _ => Self::Nothing,
        }
    }
}

impl Write {
    /// Checks the numbers of operations, compares and ranges. A server does so before it checks a
    /// permission for each of them.
    ///
    /// # Errors
    /// [`Rejection::TooMany`].
    pub fn check_counts(&self) -> Result<(), Rejection> {
        match self {
            Self::Txn(txn) => txn.check_counts(),
            Self::Commit(commit) => {
                commit.check_read_count()?;
                Txn { then: commit.writes.clone(), ..Txn::default() }.check_counts()
            }
            Self::AdvisoryLock(lock) => lock.check_range_count(),
            _ => Ok(()),
        }
    }
}

impl Local {
    /// Applies a write once, if `authorization` still holds at its position in the log.
    ///
    /// The futures of rare steps are boxed, here and below, to keep that of a plain put small.
    pub(crate) async fn apply(
        &self,
        request: WriteRequest,
        tenant: Tenant,
        mut authorization: Authorization,
    ) -> Result<WriteResult, Error> {
        let WriteRequest { write, user, idempotency_key, id, lock_id, timeout, .. } = request;
        let timer = self.handle.write_recorder.timer(tenant.clone());
        let timeout = self.yield_to_locks(&write, lock_id, &timer, timeout).await;
        let deadline = Deadline::after(timeout);

        let follow_up = FollowUp::of(&write);
        let mut command = command_for(write);

        // Both of these wrappers need cluster version 4.
        let has_strict_rules =
            matches!(command, Command::Delete(_) | Command::Txn(_) | Command::Commit(_));
        let is_strict = has_strict_rules && !request.is_lenient && !command.is_read_only();
        let (has_version_4, timeout) = if is_strict || request.service_version.is_some() {
            let (version, left) = Box::pin(self.cluster_version(timeout)).await?;
            (version >= VERSION_4, left)
        } else {
            (false, timeout)
        };

        // The fingerprint lets the state machine tell a repeated write from another one that
        // reuses the key. `lookup` is needed only if the disk is full.
        let mut lookup = None;
        if let Some(IdempotencyKey { key, batch_index }) = idempotency_key {
            let key = stored_key(user.as_deref(), &key, batch_index);
            let fingerprint = xxh3_128(&codec::encode(&command));
            let authorization = authorization.clone();
            lookup = Some(IdempotencyLookup { key: key.clone(), fingerprint, authorization });
            command = Idempotent { key, fingerprint, command: Box::new(command) }.into();
        }
        if is_strict && has_version_4 {
            command = Strict { command: Box::new(command) }.into();
        }
        if let Some(version) = request.service_version.filter(|_| has_version_4) {
            command = Versioned { version, command: Box::new(command) }.into();
        }

        // A trusted caller may write in the name of any user: see `Store::as_user`.
        if let Some(user) = &user
            && authorization.author == Author::Trusted
        {
            authorization.author = Author::Delegate { name: (**user).into() };
        }
        let command = authorized(command, authorization);

        let execution = id.map_or(Execution::InOwnSession, Execution::InClientSession);
        let proposed = self.propose_as(tenant, timer, command, execution, timeout).await;
        let outcome = match (proposed, lookup) {
            // `DiskFull` would claim that the write is not applied, but an earlier call with the
            // same idempotency key may have applied it.
            (Err(Error::DiskFull), Some(lookup)) => {
                let earlier = Box::pin(self.earlier_outcome(lookup, deadline.left())).await?;
                earlier.ok_or(Error::DiskFull)?
            }
            (outcome, _) => outcome?,
        };

        if let Outcome::Conflict(_) = outcome
            && let Ok(replica) = self.handle.replica()
        {
            replica.context.counters.transaction_conflicts.fetch_add(1, Ordering::Relaxed);
        }

        match (outcome, follow_up) {
            (Outcome::Done, FollowUp::AwaitLock(lock)) => {
                Box::pin(self.wait_for_lock(&lock, deadline)).await?;
                Ok(WriteResult::AdvisoryLock)
            }
            // This gets the full timeout again, because a result that is lost cannot be read later.
            (Outcome::Txn(outcome), FollowUp::CompleteTxn(txn)) => {
                let result = Box::pin(self.complete_txn(txn, outcome, timeout)).await?;
                Ok(WriteResult::Txn(result))
            }
            (outcome, _) => result_of(outcome),
        }
    }

    /// Returns the version of the service for which this process writes, if the cluster may come to
    /// refuse it.
    pub(super) fn host_version(&self) -> Option<u32> {
        let is_in_use = || {
            let replica = self.handle.running();
            replica.is_ok_and(|replica| replica.context.state.service_versions().is_in_use())
        };
        self.handle.config.service_version.filter(|version| *version > 0 || is_in_use())
    }

    /// Returns the cluster version, and what is left of `timeout`.
    async fn cluster_version(&self, timeout: Duration) -> Result<(u16, Duration), Error> {
        let deadline = Deadline::after(timeout);
        let (replica, mut left) = self.wait_for_replica(timeout).await?;

        // An empty state has version 1, whatever the cluster has.
        while replica.context.state.settings().is_none() {
            deadline.check()?;
            replica.client.bootstrap(left).await?;
            left = deadline.left();
        }
        Ok((replica.context.state.cluster_version(), left))
    }

    /// Returns the outcome of an earlier attempt, for a write that cannot enter the log.
    async fn earlier_outcome(
        &self,
        lookup: IdempotencyLookup,
        timeout: Duration,
    ) -> Result<Option<Outcome>, Error> {
        let IdempotencyLookup { key, fingerprint, authorization } = lookup;
        let replica = self.handle.replica()?;
        replica.client.linearize(timeout).await?;

        // A caller that has lost its permission must not learn the outcome either.
        if replica.context.state.access().check_authorization(&authorization).is_err() {
            return Ok(None);
        }

        let view = replica.context.state.view();
        let find = move || {
            let row = |row: &Bytes| view.row(Table::System, row);
            idempotency::earlier_outcome(&key, fingerprint, view.metadata(), row)
        };
        Ok(self.scan(find).await?)
    }

    /// Applies `command` once, in this replica's session.
    pub(crate) async fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        self.propose_for(self.authorization(), None, command, timeout).await
    }

    /// Like [`propose`](Self::propose), for the client with `authorization` at `address`.
    pub(crate) async fn propose_for(
        &self,
        authorization: Authorization,
        address: Option<IpAddr>,
        command: Command,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        let tenant = Tenant::of(authorization.author.name().map(Arc::from), address);
        let timer = self.handle.write_recorder.timer(tenant.clone());
        let command = authorized(command, authorization);
        self.propose_as(tenant, timer, command, Execution::InOwnSession, timeout).await
    }

    /// Applies a command that has no result, for the client with `authorization`.
    pub(crate) async fn execute(
        &self,
        authorization: Authorization,
        command: Command,
        timeout: Duration,
    ) -> Result<(), Error> {
        match self.propose_for(authorization, None, command, timeout).await? {
            Outcome::Done => Ok(()),
            Outcome::Rejected(rejection) => Err(rejection.into()),
            other => Err(unexpected(&other)),
        }
    }

    /// Applies `command` once, and charges its cost to `tenant`.
    pub(crate) async fn propose_as(
        &self,
        tenant: Tenant,
        timer: Arc<WriteTimer>,
        command: Command,
        execution: Execution,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        // Both of these wait only if this replica must first catch up with a leader.
        timer.enter(WritePhase::Leader, runtime::now());
        let timeout = self.check_limits(&command, timeout).await?;
        let (replica, timeout) = self.wait_for_replica(timeout).await?;

        let deadline = Deadline::after(timeout);
        let bytes = codec::encoded_len(&command);
        let cost_limit = admission::first_cost_limit(bytes, command.parts());
        let mut command = LoggedCommand { cost_limit, request: None, command };

        // A command that exceeds its cost limit is not applied, so it can be proposed again. Until
        // that has happened, any limit above that of a single operation may be enough.
        let mut exceeded_cost_limit = admission::first_cost_limit(bytes, 1);
        loop {
            timer.enter(WritePhase::Admission, runtime::now());
            let admitting = self.handle.admission.admit(&tenant, command.cost_limit, deadline);
            let admitted = Admitted::new(admitting.await?, timer.clone());

            let timeout = deadline.left();
            let proposed = match execution {
                Execution::InOwnSession if !command.command.is_read_only() => {
                    self.propose_in_session(&replica, &mut command, admitted, timeout).await
                }
                Execution::InClientSession(id) if !command.command.is_read_only() => {
                    command.request = Some(id);
                    replica.client.propose_admitted(&command, Some(admitted), timeout).await
                }
                _ => {
                    let command = command.clone();
                    Box::pin(self.evaluate(&replica, command, execution, admitted, deadline)).await
                }
            };

            // Cost limits are generous. A full disk may still have space for a smaller one.
            let smaller = exceeded_cost_limit + exceeded_cost_limit / 2;
            if proposed == Err(Error::DiskFull) && smaller < command.cost_limit {
                command.cost_limit = smaller;
                continue;
            }

            let outcome = proposed?;
            exceeded_cost_limit = match outcome {
                Outcome::Rejected(Rejection::TooCostly { limit }) => limit,
                Outcome::Rejected(denial @ (Rejection::Unauthenticated | Rejection::Forbidden)) => {
                    return Err(denial.into());
                }
                _ => return Ok(outcome),
            };

            // After the highest cost limit, `TooCostly` is the final outcome.
            let Some(higher) = admission::next_cost_limit(exceeded_cost_limit) else {
                return Ok(outcome);
            };
            command.cost_limit = higher;
        }
    }

    /// Runs a read-only command on this replica. Unless it is local, the replica first applies
    /// every acknowledged write.
    async fn evaluate(
        &self,
        replica: &Replica,
        command: LoggedCommand,
        execution: Execution,
        admitted: Arc<Admitted>,
        deadline: Deadline,
    ) -> Result<Outcome, Error> {
        admitted.timer.discard();
        let consistency = match execution {
            Execution::Local => ReadConsistency::Local,
            Execution::InOwnSession | Execution::InClientSession(_) => {
                replica.client.linearize(deadline.left()).await?;
                ReadConsistency::Linearizable
            }
        };

        let newest = LocalSnapshot::new(newest_view(replica)?);
        let current = self.without_expired(newest, consistency, ReadKeys::All, deadline.left());
        let expired_upto = current.await?.expired_upto;

        let reader = replica.context.state.clone();
        let evaluate = move || {
            let _admitted = admitted;
            Ok(reader.evaluate(command, expired_upto)?)
        };
        run_until(deadline, &self.handle.short_scans, evaluate).await
    }

    /// Runs a transaction that only reads on what this replica has applied.
    pub(crate) async fn local_txn(
        &self,
        txn: Txn,
        tenant: Tenant,
        timeout: Duration,
    ) -> Result<TxnResult, Error> {
        let command = Command::from(txn.clone());
        if !command.is_read_only() {
            let reason = "a local transaction must not write";
            return Err(Error::invalid_request(reason));
        }

        let timer = self.handle.write_recorder.timer(tenant.clone());
        match self.propose_as(tenant, timer, command, Execution::Local, timeout).await? {
            Outcome::Txn(outcome) => self.complete_txn(txn, outcome, timeout).await,
            Outcome::Rejected(rejection) => Err(rejection.into()),
            other => Err(unexpected(&other)),
        }
    }

    /// Rejects a command that is invalid, or exceeds the highest limits that the cluster has ever
    /// had. Returns what is left of `timeout`.
    ///
    /// The current limits are not checked here. An earlier attempt of this write may have been
    /// applied before they were lowered, and a rejection would claim that it was not.
    async fn check_limits(&self, command: &Command, timeout: Duration) -> Result<Duration, Error> {
        let error = match command.check(&self.highest_limits()) {
            Ok(()) => return Ok(timeout),
            Err(error @ Error::Rejected(Rejection::TooLarge { .. })) => error,
            Err(error) => return Err(error),
        };

        // The limit may have been raised without this replica knowing yet. Catch up if possible,
        // and check again.
        let deadline = Deadline::after(timeout);
        let Ok(replica) = self.handle.replica() else { return Err(error) };
        let _ = Box::pin(replica.client.linearize(timeout)).await;

        command.check(&self.highest_limits())?;
        Ok(deadline.left())
    }

    /// Returns the highest limits that the cluster has ever had, as far as this replica knows.
    pub(crate) fn highest_limits(&self) -> Limits {
        let stored =
            self.handle.replica().ok().and_then(|replica| replica.context.state.settings());
        stored.map_or(self.handle.config.limits, |stored| stored.highest_limits)
    }

    /// Applies `command` once, as the next request of this replica's session.
    async fn propose_in_session(
        &self,
        replica: &Replica,
        command: &mut LoggedCommand,
        admitted: Arc<Admitted>,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        let session = &self.handle.session;
        let deadline = Deadline::after(timeout);

        // An expired session is replaced, once.
        for _ in 0..2 {
            let sequence_numbers = 1;
            let open = || {
                admitted.timer.enter(WritePhase::Leader, runtime::now());
                open_session(replica, &admitted, deadline)
            };
            let ticket = session.ticket(sequence_numbers, deadline.left_to_queue(), open).await?;
            command.request = Some(ticket.id);

            let admitted = Some(admitted.clone());
            match replica.client.propose_admitted(command, admitted, deadline.left()).await {
                // The command was sent once and not applied, so a new id cannot duplicate it.
                Ok(Outcome::Expired) => session.forget(ticket.id.session),
                // The proposer has retried, and an earlier attempt may have been applied.
                Err(Error::RequestExpired) => {
                    session.forget(ticket.id.session);
                    break;
                }
                outcome => return outcome,
            }
        }
        Err(Error::RequestExpired)
    }
}

impl LocalSnapshot {
    /// Returns the revision and the stored result of the [`Commit`](crate::serve::Commit) that has
    /// used the idempotency `key` of `user`. Idempotency keys have no history: this reads the
    /// newest state of the snapshot.
    ///
    /// # Errors
    /// [`Rejection::IdempotencyMismatch`] if another kind of write has used the key.
    pub fn committed(&self, user: Option<&str>, key: &[u8]) -> Result<Option<StoredCommit>, Error> {
        let view = self.view()?;
        // A commit is a write with a single batch.
        let batch_index = 0;
        let key = stored_key(user, key, batch_index);

        let row = |row: &Bytes| view.row(Table::System, row);
        let Some(record) = idempotency::used(&key, view.metadata(), row)? else {
            return Ok(None);
        };
        match record.outcome {
            Outcome::Committed(revision) => {
                Ok(Some(StoredCommit { revision, stored_result: record.stored_result }))
            }
            _ => Err(Error::Rejected(Rejection::IdempotencyMismatch)),
        }
    }
}

/// Opens a new session for the writes of this replica, as a part of the `admitted` write.
async fn open_session(
    replica: &Replica,
    admitted: &Arc<Admitted>,
    deadline: Deadline,
) -> Result<SessionId, Error> {
    // Seed the cluster's settings if nobody has yet. Every write needs a session, so no write
    // comes before them.
    if replica.context.state.settings().is_none() {
        replica.client.bootstrap(deadline.left()).await?;
    }

    let open = LoggedCommand::repeatable(OpenSession);
    match replica.client.propose_admitted(&open, Some(admitted.clone()), deadline.left()).await? {
        Outcome::SessionOpened(session) => Ok(session),
        other => Err(unexpected(&other)),
    }
}

/// Returns the command for `write`. A put with an expiry becomes a transaction of one operation.
fn command_for(write: Write) -> Command {
    match write {
        Write::Put { key, value, expiry: RawExpiry::Never } => Put { key, value }.into(),
        Write::Put { key, value, expiry } => {
            let put = RawOp::PutExpiring { key, value: Some(value), expiry };
            Txn { then: vec![put], ..Txn::default() }.into()
        }
        Write::Delete { key } => Delete { key }.into(),
        Write::Txn(txn) => txn.into(),
        Write::Commit(commit) => commit.into(),
        Write::DeleteBatch(range) => DeleteRange { range, limit: DELETE_BATCH_KEYS }.into(),
        Write::GrantLease { id, ttl_millis, for_lock } => {
            GrantLease { lease: id, ttl_millis, for_lock }.into()
        }
        Write::RevokeLease(lease) => RevokeLease { lease }.into(),
        Write::AdvisoryLock(lock) => lock.into(),
    }
}

/// Wraps `command`, so that the state machine checks `authorization` when it applies it.
fn authorized(command: Command, authorization: Authorization) -> Command {
    if authorization.author == Author::Trusted {
        return command;
    }
    Authorized { authorization, command: Box::new(command) }.into()
}

/// Converts the outcome of any write but a transaction or an advisory lock.
fn result_of(outcome: Outcome) -> Result<WriteResult, Error> {
    Ok(match outcome {
        Outcome::Put(PutOutcome { revision, previous }) => {
            WriteResult::Put(Written { revision, previous })
        }
        // A put with a lease: see `command_for`.
        Outcome::Txn(TxnOutcome { revision, results, .. }) => match results[..] {
            [OpOutcome::Put { previous, .. }] => WriteResult::Put(Written { revision, previous }),
            _ => return Err(reused_request_id()),
        },
        Outcome::Deleted(DeleteOutcome { revision, previous }) => {
            WriteResult::Deleted(Deleted { revision, existed: previous.is_some() })
        }
        Outcome::DeletedRange(DeleteRangeOutcome { revision, deleted, more })
        | Outcome::LeaseRevoked(RevokeLeaseOutcome { revision, deleted, more }) => {
            WriteResult::DeletedBatch { done: DeletedRange { revision, deleted }, more }
        }
        Outcome::Committed(revision) => WriteResult::Committed(revision),
        Outcome::Conflict(read) => WriteResult::Conflict(read),
        Outcome::LeaseGranted(lease) => WriteResult::LeaseGranted(lease),
        Outcome::Expired => WriteResult::SessionExpired,
        Outcome::Rejected(rejection) => WriteResult::Rejected(rejection.into()),
        other => return Err(unexpected(&other)),
    })
}
