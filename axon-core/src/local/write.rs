//! Turns writes into commands, and their outcomes into results.
//!
//! What no attempt could have passed is rejected here, before anything is proposed. The outcome of
//! a transaction may lack the values that it read; this replica reads them then, at the revision
//! that the outcome names.

use super::{Local, LocalSnapshot};
use crate::access::{Author, Authorization, NAME_BYTES_MAX};
use crate::error::Error;
use crate::limiter::{self, Permit, Tenant};
use crate::machine::commands::idempotency::{self, STORED_KEY_BYTES_MAX};
use crate::machine::commands::{
    Authorized, Command, Delete, DeleteOutcome, DeleteRange, DeleteRangeOutcome, GrantLease,
    Idempotent, LoggedCommand, MEMO_BYTES_MAX, OpOutcome, OpenSession, Outcome, OverBudget, Put,
    PutOutcome, QuotaExceeded, RevokeLease, RevokeLeaseOutcome, TooLarge, TxnOutcome,
};
use crate::mvcc::View;
use crate::raft::replica::Replica;
use crate::runtime::codec;
use crate::sizes::{RETURNED_BYTES_MAX, Sizes};
use crate::storage::Space;
use crate::store::{
    Deadline, Deleted, DeletedRange, IDEMPOTENCY_KEY_BYTES_MAX, OpResult, RESULT_BYTES_MAX,
    TxnResult, Write, WriteRequest, WriteResult, Written, unexpected,
};
use crate::txn::{KeyLease, Op, Txn};
use crate::types::{KeyValue, Limits, RequestId, Revision, SessionId};
use bytes::Bytes;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

/// Keys that one step of a range delete removes.
const DELETE_STEP_KEYS: u64 = 1_000;

const _: () = assert!(
    IDEMPOTENCY_KEY_BYTES_MAX + 6 + NAME_BYTES_MAX <= STORED_KEY_BYTES_MAX,
    "see `stored_key`"
);
const _: () = assert!(RESULT_BYTES_MAX + 16 <= MEMO_BYTES_MAX, "a memo has a header");

/// A write under an idempotency key, which may have been applied before.
struct Repetition {
    key: Bytes,
    fingerprint: u128,
    authorization: Authorization,
}

impl Local {
    pub(crate) async fn apply(
        &self,
        request: WriteRequest,
        mut authorization: Authorization,
    ) -> Result<WriteResult, Error> {
        let WriteRequest { write, user, address, idempotency_key, id, turn, timeout } = request;
        let timeout = self.yield_to_turns(&write, turn, timeout).await;
        let deadline = Deadline::after(timeout);

        let txn = if let Write::Txn(txn) = &write { Some(txn.clone()) } else { None };
        let announced = if let Write::Turn(turn) = &write { Some(turn.clone()) } else { None };
        let mut command = command(write);

        let mut once = None;
        if let Some((key, step)) = idempotency_key {
            let key = stored_key(user.as_deref(), &key, step);
            let fingerprint = xxh3_128(&codec::encode(&command));
            once = Some(Repetition {
                key: key.clone(),
                fingerprint,
                authorization: authorization.clone(),
            });
            command = Idempotent { key, fingerprint, command: Box::new(command) }.into();
        }
        if let Some(user) = &user
            && authorization.author == Author::Trusted
        {
            authorization.author = Author::Delegate { name: (**user).into() };
        }

        let tenant = Tenant::of(user, address);
        let command = authorized(command, authorization);
        let outcome = match (self.propose_as(tenant, command, id, timeout).await, once) {
            (Err(Error::DiskFull), Some(repetition)) => {
                let earlier = Box::pin(self.earlier_outcome(repetition, timeout)).await?;
                earlier.ok_or(Error::DiskFull)?
            }
            (outcome, _) => outcome?,
        };

        if let (Outcome::Done, Some(turn)) = (&outcome, announced) {
            Box::pin(self.wait_for_turn(&turn, deadline)).await?;
            return Ok(WriteResult::Turn);
        }

        match (outcome, txn) {
            (Outcome::Txn(outcome), Some(txn)) => {
                Box::pin(self.complete(txn, outcome, timeout)).await.map(WriteResult::Txn)
            }
            (outcome, _) => result(outcome),
        }
    }

    /// Returns the outcome of an earlier attempt, for a write that cannot enter the log.
    async fn earlier_outcome(
        &self,
        repetition: Repetition,
        timeout: Duration,
    ) -> Result<Option<Outcome>, Error> {
        let Repetition { key, fingerprint, authorization } = repetition;
        let replica = self.handle.replica()?;
        replica.linearize(timeout).await?;
        if replica.reader().access().check_authorization(&authorization).is_err() {
            return Ok(None);
        }

        let view = replica.reader().view();
        let find = move || {
            let row = |row: &Bytes| view.row(Space::Sessions, row);
            idempotency::earlier_outcome(&key, fingerprint, view.moment.metadata.clock, row)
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
        self.propose_as(tenant, authorized(command, authorization), None, timeout).await
    }

    /// Applies a command that has no result, for the client with `authorization`.
    pub(crate) async fn execute(
        &self,
        authorization: Authorization,
        command: Command,
        timeout: Duration,
    ) -> Result<(), Error> {
        let outcome = self.propose_for(authorization, None, command, timeout).await?;
        if outcome == Outcome::Done {
            return Ok(());
        }

        match result(outcome)? {
            WriteResult::Rejected(error) => Err(error),
            other => Err(unexpected(&other)),
        }
    }

    /// Applies `command` once, at the expense of `tenant`: as the request `id` of a client, or else
    /// in this replica's session.
    pub(crate) async fn propose_as(
        &self,
        tenant: Tenant,
        command: Command,
        id: Option<RequestId>,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        let timeout = self.check(&command, timeout).await?;
        let (replica, timeout) = self.replica(timeout, timeout).await?;
        replica.check_split_brain()?;

        let deadline = Deadline::after(timeout);
        let share = self.handle.limiter.share(tenant)?;
        let allowance = limiter::first_allowance(codec::encoded_len(&command), command.parts());
        let mut command = LoggedCommand { allowance, request: id, command };

        // A command that exceeds its allowance changes nothing, so it can be proposed again.
        loop {
            let permit = Arc::new(share.admit(command.allowance, deadline).await?);
            let timeout = deadline.left();
            let outcome = match id {
                Some(_) => replica.propose_admitted(&command, Some(permit), timeout).await?,
                None => self.propose_in_session(&replica, &mut command, permit, timeout).await?,
            };

            let exceeded = match outcome {
                Outcome::OverBudget(OverBudget { allowance }) => allowance,
                Outcome::Unauthenticated => {
                    return Err(Error::Unauthenticated {
                        reason: "the credentials are no longer valid".into(),
                    });
                }
                Outcome::Forbidden => {
                    return Err(Error::Forbidden {
                        reason: "the user has lost a permission, or may not use the lease".into(),
                    });
                }
                _ => return Ok(outcome),
            };
            let Some(higher) = limiter::next_allowance(exceeded) else { return Ok(outcome) };
            command.allowance = higher;
        }
    }

    /// Rejects a command that no attempt could have passed. Returns what is left of `timeout`.
    async fn check(&self, command: &Command, timeout: Duration) -> Result<Duration, Error> {
        let error = match command.check(&self.highest_limits()) {
            Ok(()) => return Ok(timeout),
            Err(error @ Error::TooLarge { .. }) => error,
            Err(error) => return Err(error),
        };

        // The limit may have been raised, and this replica may not know yet.
        let deadline = Deadline::after(timeout);
        let Ok(replica) = self.handle.replica() else { return Err(error) };
        let _ = Box::pin(replica.linearize(timeout)).await;

        command.check(&self.highest_limits())?;
        Ok(deadline.left())
    }

    /// Returns the highest limits that the cluster has ever had, as far as this replica knows.
    pub(crate) fn highest_limits(&self) -> Limits {
        let stored = self.handle.replica().ok().and_then(|replica| replica.reader().settings());
        stored.map_or(self.handle.config().limits, |stored| stored.highest_limits)
    }

    /// Applies `command` once, as the next request of this replica's session.
    async fn propose_in_session(
        &self,
        replica: &Replica,
        command: &mut LoggedCommand,
        permit: Arc<Permit>,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        let session = self.handle.session();
        let deadline = Deadline::after(timeout);
        let _in_flight = session.admit(timeout).await?;
        let timeout = deadline.left();

        for _ in 0..2 {
            let ticket = session.ticket(1, timeout, || open_session(replica, timeout)).await?;
            command.request = Some(ticket.id);
            match replica.propose_admitted(command, Some(permit.clone()), timeout).await {
                Ok(Outcome::Expired) => session.forget(ticket.id.session),
                Err(Error::RequestExpired) => {
                    session.forget(ticket.id.session);
                    break;
                }
                outcome => return outcome,
            }
        }
        Err(Error::RequestExpired)
    }

    /// Converts the outcome of `txn` to its result, and reads the values that the outcome lacks.
    async fn complete(
        &self,
        txn: Txn,
        outcome: TxnOutcome,
        timeout: Duration,
    ) -> Result<TxnResult, Error> {
        let TxnOutcome { succeeded, revision, results } = outcome;
        let ops = if succeeded { txn.then } else { txn.or_else };
        let Some(latest) = latest_read(&results) else {
            let results = match_up(&ops, results, &mut |_, _| Ok(None))?;
            return Ok(TxnResult { succeeded, revision, results });
        };
        let reading = async {
            let replica = self.handle.replica()?;
            super::await_revision(&replica, latest, timeout).await?;
            let view = replica.reader().view();
            self.scan(move || match_up(&ops, results, &mut bounded_reads(view))).await
        };
        let results = reading.await.map_err(|error| error.after_write(revision))?;
        Ok(TxnResult { succeeded, revision, results })
    }
}

impl LocalSnapshot {
    /// Returns the revision and the memo of the [`Commit`](crate::serve::Commit) that has used the idempotency `key` of
    /// `user`. Keys have no history: this is the newest state of the snapshot.
    ///
    /// # Errors
    /// [`Error::IdempotencyMismatch`] if another kind of write has used the key.
    pub fn committed(
        &self,
        user: Option<&str>,
        key: &[u8],
    ) -> Result<Option<(Revision, Bytes)>, Error> {
        let view = self.view()?;
        let key = stored_key(user, key, 0);

        let row = |row: &Bytes| view.row(Space::Sessions, row);
        let Some(record) = idempotency::used(&key, view.moment.metadata.clock, row)? else {
            return Ok(None);
        };
        match record.outcome {
            Outcome::Committed(revision) => Ok(Some((revision, record.memo))),
            _ => Err(Error::IdempotencyMismatch),
        }
    }
}

async fn open_session(replica: &Replica, timeout: Duration) -> Result<SessionId, Error> {
    // Every write needs a session, so none comes before the settings.
    if replica.reader().settings().is_none() {
        replica.bootstrap(timeout).await?;
    }

    match replica.propose(&LoggedCommand::repeatable(OpenSession), timeout).await? {
        Outcome::SessionOpened(session) => Ok(session),
        other => Err(unexpected(&other)),
    }
}

fn command(write: Write) -> Command {
    match write {
        Write::Put { key, value, lease: KeyLease::None } => Put { key, value }.into(),
        Write::Put { key, value, lease } => {
            let put = Op::PutLeased { key, value: Some(value), lease };
            Txn { then: vec![put], ..Txn::default() }.into()
        }
        Write::Delete { key } => Delete { key }.into(),
        Write::Txn(txn) => txn.into(),
        Write::Commit(commit) => commit.into(),
        Write::DeleteStep(range) => DeleteRange { range, limit: DELETE_STEP_KEYS }.into(),
        Write::GrantLease { id, ttl_millis } => GrantLease { lease: id, ttl_millis }.into(),
        Write::RevokeLease(lease) => RevokeLease { lease }.into(),
        Write::Turn(turn) => turn.into(),
    }
}

/// Makes `command` depend on `authorization`.
fn authorized(command: Command, authorization: Authorization) -> Command {
    if authorization.author == Author::Trusted {
        return command;
    }
    Authorized { authorization, command: Box::new(command) }.into()
}

/// Converts the outcome of any write but a transaction.
fn result(outcome: Outcome) -> Result<WriteResult, Error> {
    Ok(match outcome {
        Outcome::Put(PutOutcome { revision, previous }) => {
            WriteResult::Put(Written { revision, previous })
        }
        Outcome::Txn(TxnOutcome { revision, results, .. }) => match results[..] {
            [OpOutcome::Put { previous, .. }] => WriteResult::Put(Written { revision, previous }),
            _ => return Err(mismatched()),
        },
        Outcome::Deleted(DeleteOutcome { revision, previous }) => {
            WriteResult::Deleted(Deleted { revision, existed: previous.is_some() })
        }
        Outcome::DeletedRange(DeleteRangeOutcome { revision, deleted, more })
        | Outcome::LeaseRevoked(RevokeLeaseOutcome { revision, deleted, more }) => {
            WriteResult::Step { done: DeletedRange { revision, deleted }, more }
        }
        Outcome::Committed(revision) => WriteResult::Committed(revision),
        Outcome::Conflict(read) => WriteResult::Conflict(read),
        Outcome::LeaseGranted(lease) => WriteResult::LeaseGranted(lease),
        Outcome::Expired => WriteResult::SessionExpired,
        Outcome::KeyReused => WriteResult::Rejected(Error::IdempotencyMismatch),
        Outcome::OverBudget(_) => {
            WriteResult::Rejected(Error::TooCostly { limit: Sizes::current().cost_max })
        }
        Outcome::Refused(reason) => WriteResult::Rejected(Error::Refused { reason }),
        Outcome::LeaseExists(lease) => WriteResult::Rejected(Error::LeaseExists { lease }),
        Outcome::LeaseNotFound(lease) => WriteResult::Rejected(Error::LeaseNotFound { lease }),
        Outcome::TooLarge(TooLarge { what, limit, got }) => {
            let error =
                Error::TooLarge { what: what.into(), limit: limit as usize, got: got as usize };
            WriteResult::Rejected(error)
        }
        Outcome::QuotaExceeded(QuotaExceeded { prefix, what, limit }) => {
            WriteResult::Rejected(Error::QuotaExceeded { prefix, what: what.into(), limit })
        }
        Outcome::Migrating => WriteResult::Rejected(Error::Migrating),
        Outcome::KeyNotFound => WriteResult::Rejected(Error::KeyNotFound),
        Outcome::NotANumber => WriteResult::Rejected(Error::NotANumber),
        Outcome::Overflow => WriteResult::Rejected(Error::Overflow),
        other => return Err(unexpected(&other)),
    })
}

/// Returns the idempotency key of a step as the state machine stores it.
fn stored_key(user: Option<&str>, key: &[u8], step: u32) -> Bytes {
    let user = user.unwrap_or_default();
    // With their lengths, no two sets of parts are equal.
    let lengths = [user.len() as u8, key.len() as u8];
    [&lengths, user.as_bytes(), key, &step.to_be_bytes()].concat().into()
}

/// Returns the highest revision at which a value must still be read.
fn latest_read(results: &[OpOutcome]) -> Option<Revision> {
    let revisions = results.iter().filter_map(|result| match result {
        OpOutcome::GotAt(revision) => Some(*revision),
        OpOutcome::Txn { results, .. } => latest_read(results),
        _ => None,
    });
    revisions.max()
}

type ReadAt<'a> = &'a mut dyn FnMut(&Bytes, Revision) -> Result<Option<KeyValue>, Error>;

/// Returns a function that reads keys at revisions, up to what a command may return. A repeated request
/// id gets the outcome of its first transaction, which may have paid for other keys.
fn bounded_reads(view: View) -> impl FnMut(&Bytes, Revision) -> Result<Option<KeyValue>, Error> {
    let mut bytes = 0;
    move |key, at| {
        let found = LocalSnapshot::of(view.clone(), at)?.get(key)?;
        bytes += found.as_ref().map_or(0, |found| found.value.len());
        if bytes > RETURNED_BYTES_MAX { Err(mismatched()) } else { Ok(found) }
    }
}

/// Combines the operations of a branch with their outcomes.
fn match_up(ops: &[Op], outcomes: Vec<OpOutcome>, read: ReadAt) -> Result<Vec<OpResult>, Error> {
    if ops.len() != outcomes.len() {
        return Err(mismatched());
    }
    let results = ops.iter().zip(outcomes).map(|(op, outcome)| {
        Ok(match (op, outcome) {
            (Op::Get { .. }, OpOutcome::Got(found)) => OpResult::Get(found),
            (Op::Get { key }, OpOutcome::GotAt(revision)) => OpResult::Get(read(key, revision)?),
            (Op::Put { .. } | Op::PutLeased { .. }, OpOutcome::Put { version, previous }) => {
                OpResult::Put { version, previous }
            }
            (Op::Add { .. }, OpOutcome::Added(value)) => OpResult::Add { value },
            (Op::Delete { .. }, OpOutcome::Deleted { previous }) => {
                OpResult::Delete { existed: previous.is_some() }
            }
            (Op::DeleteRange { .. }, OpOutcome::DeletedRange { deleted }) => {
                OpResult::DeleteRange { deleted }
            }
            (Op::Txn(inner), OpOutcome::Txn { succeeded, results }) => {
                let ops = if succeeded { &inner.then } else { &inner.or_else };
                OpResult::Txn { succeeded, results: match_up(ops, results, read)? }
            }
            _ => return Err(mismatched()),
        })
    });
    results.collect()
}

/// Returns the error for the outcome of another write.
fn mismatched() -> Error {
    Error::Refused { reason: "this sequence number was used for another request".into() }
}
