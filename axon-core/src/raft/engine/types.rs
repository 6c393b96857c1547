//! The types for openraft, and its runtime.

use crate::error::Error;
use crate::machine::clock::Stamp;
use crate::machine::commands::Outcome;
use crate::runtime;
use crate::types::Member;
use bytes::Bytes;
use openraft::errors::Fatal;
use openraft::impls;
use openraft::rt::AsyncRuntime;
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};
use openraft::{AnyError, EntryPayload, OptionalSend, RaftTypeConfig};
use openraft_rt_tokio::TokioRuntime;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::future::Future;
use std::time::Duration;
use tracing::instrument::{WithDispatch, WithSubscriber};

/// The commands of a log entry, with the leader's timestamp.
///
/// A command is encoded by the replica that the client called, and decoded by each replica at
/// apply.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) stamp: Stamp,
    /// The [packed](crate::machine::commands::packed) commands.
    pub(crate) command: Bytes,
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes at {} ms", self.command.len(), self.stamp.cluster_millis)
    }
}

/// The types for openraft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = Vec<Outcome>;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers;
    type Payload = EntryPayload<Proposal, Membership>;
    type Entry = impls::Entry<CommittedLeaderId<u64>, Self::Payload>;
    type AsyncRuntime = RaftRuntime;
    type Responder<T>
        = impls::OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = AnyError;
}

pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
// Not openraft's aliases: a `From` for an associated type conflicts with blanket impls downstream.
pub(crate) type LogId = impls::LogId<CommittedLeaderId<u64>>;
pub(crate) type Vote = impls::Vote<LeaderId<u64, u64>>;
pub(crate) type Membership = impls::Membership<u64, Member>;
pub(crate) type ChangeMembers = impls::ChangeMembers<u64, Member>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;

/// openraft's runtime: tokio's, but tasks and random numbers come from [`runtime`].
#[derive(Debug)]
pub(crate) struct RaftRuntime(TokioRuntime);

/// Runs a task or a call of openraft with logging disabled, unless the filter has `openraft=debug`.
///
/// openraft logs a warning for each heartbeat that a peer misses, and an error for each call after
/// it has stopped. Axon reports an unreachable peer once, and returns errors to the caller.
pub(crate) fn without_log<F: Future>(future: F) -> WithDispatch<F> {
    let log = if tracing::enabled!(target: "openraft", tracing::Level::DEBUG) {
        tracing::dispatcher::get_default(Clone::clone)
    } else {
        tracing::Dispatch::none()
    };
    future.with_subscriber(log)
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = rand::rngs::SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        runtime::spawn(without_log(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        runtime::rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

/// Converts the reason why the Raft core stopped.
pub(crate) fn halted(fatal: &Fatal<TypeConfig>) -> Error {
    match fatal {
        Fatal::Stopped => Error::ShutDown,
        Fatal::Panicked => Error::halted("the Raft core panicked"),
        Fatal::StorageError(error) => Error::halted(error.to_string()),
    }
}
