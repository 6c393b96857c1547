//! Allows one incoming snapshot at a time.
//!
//! A snapshot is loaded beside the state and then replaces it. There is room for only one: with two
//! at a time, an incomplete one could be installed in place of the other. Two do arrive, because a
//! deposed leader keeps sending until it learns of its successor, which sends another. So each
//! incoming snapshot needs a permit. A snapshot from a newer leader, or a second one from the same
//! leader, aborts the current transfer. A new channel for the same snapshot continues it instead.

use crate::raft::engine::types::Vote;
use crate::runtime;
use crate::transport::Channel;
use crate::types::{LogIndex, NodeId};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, watch};
use tokio::time::Instant;

/// A transfer that has asked for the permit.
#[derive(Clone, Copy)]
struct IncomingTransfer {
    /// Later transfers have higher numbers.
    number: u64,
    /// The vote of its sender.
    vote: Vote,
}

/// What all channels of one transfer have in common.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct TransferId {
    pub(crate) leader: Option<NodeId>,
    /// The first frame.
    pub(crate) header: Bytes,
}

/// The incoming snapshots of a replica.
pub(crate) struct IncomingSnapshots {
    lock: Arc<Mutex<()>>,
    newest: watch::Sender<Option<IncomingTransfer>>,
    /// The last transfer that has begun to load, and where it takes new channels.
    loading: std::sync::Mutex<Option<(TransferId, mpsc::Sender<Channel>)>>,
    /// The bytes of all chunks so far, by which the leader sees that a transfer makes progress.
    pub(crate) received_bytes: AtomicU64,
    pub(crate) refused: std::sync::Mutex<Option<RefusedSnapshot>>,
}

/// The last snapshot for which the disk had no space.
#[derive(Clone, Copy)]
pub(crate) struct RefusedSnapshot {
    /// The bytes of the snapshot's rows.
    pub(crate) bytes: u64,
    /// The free space beyond those bytes.
    pub(crate) spare_bytes: u64,
    /// When its transfer was aborted; `None` if it was refused beforehand.
    pub(crate) aborted_at: Option<Instant>,
    /// The last entry that the replica had applied then.
    pub(crate) applied: LogIndex,
}

/// The permit to receive a snapshot.
pub(crate) struct ReceivePermit {
    number: u64,
    newest: watch::Receiver<Option<IncomingTransfer>>,
    _guard: OwnedMutexGuard<()>,
}

/// What a transfer has loaded, with its permit.
///
/// Dropping the data deletes the file of the incoming snapshot, which the next transfer creates
/// again. So the permit must be released last: fields are dropped in this order, whereas two local
/// variables would be dropped in reverse.
pub(crate) struct Permitted<T> {
    pub(crate) data: T,
    pub(crate) permit: ReceivePermit,
}

impl<T> Permitted<T> {
    /// Converts the data. If that fails, the permit is released after the data was consumed.
    pub(crate) fn try_map<U, E>(
        self,
        convert: impl FnOnce(T) -> Result<U, E>,
    ) -> Result<Permitted<U>, E> {
        let data = convert(self.data)?;
        Ok(Permitted { data, permit: self.permit })
    }
}

impl IncomingSnapshots {
    pub(crate) fn new() -> Self {
        Self {
            lock: Arc::default(),
            newest: watch::Sender::new(None),
            loading: None.into(),
            received_bytes: 0.into(),
            refused: std::sync::Mutex::default(),
        }
    }

    /// Returns the further channels that the leader opens for the transfer `id`.
    pub(crate) fn reconnections(&self, id: TransferId) -> mpsc::Receiver<Channel> {
        const WAITING_MAX: usize = 8;
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        *runtime::lock(&self.loading) = Some((id, sender));
        receiver
    }

    /// Passes `channel` to the transfer `id`. Returns the channel if that transfer is not loading.
    pub(crate) fn reconnect(&self, id: &TransferId, channel: Channel) -> Result<(), Channel> {
        match &*runtime::lock(&self.loading) {
            Some((loading, sender)) if loading == id => {
                sender.try_send(channel).map_err(mpsc::error::TrySendError::into_inner)
            }
            _ => Err(channel),
        }
    }

    /// Reports whether a snapshot is being received or installed.
    pub(crate) fn is_active(&self) -> bool {
        self.lock.try_lock().is_err()
    }

    /// Waits until the previous snapshot is installed or aborted. Returns `None` if a newer leader
    /// has already begun to send one.
    ///
    /// Cancel safe.
    pub(crate) async fn begin(&self, vote: Vote) -> Option<ReceivePermit> {
        // Become the newest transfer, in one step with the check, and take the next number.
        let mut number = 0;
        let is_newest = self.newest.send_if_modified(|newest| {
            if newest.is_some_and(|newest| newest.vote > vote) {
                return false;
            }
            number = newest.map_or(0, |newest| newest.number + 1);
            *newest = Some(IncomingTransfer { number, vote });
            true
        });
        if !is_newest {
            return None;
        }

        // The current transfer sees that it is superseded, and releases the lock.
        let newest = self.newest.subscribe();
        let guard = self.lock.clone().lock_owned().await;
        Some(ReceivePermit { number, newest, _guard: guard })
    }
}

impl ReceivePermit {
    /// Returns when a newer transfer waits for this one to give up.
    pub(crate) async fn superseded(&mut self) {
        let number = self.number;
        let is_newer =
            |newest: &Option<IncomingTransfer>| newest.is_some_and(|newest| newest.number > number);
        if self.newest.wait_for(is_newer).await.is_err() {
            // The replica has stopped, so no other transfer can wait.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use futures_util::FutureExt;

    fn vote(term: u64) -> Vote {
        Vote::new_committed(term, 1)
    }

    #[test]
    fn a_transfer_gives_up_before_the_next_begins() {
        let incoming_snapshots = IncomingSnapshots::new();
        let mut first = incoming_snapshots.begin(vote(1)).now_or_never().unwrap().unwrap();
        assert!(first.superseded().now_or_never().is_none());
        for term in [1, 2] {
            let mut next = Box::pin(incoming_snapshots.begin(vote(term)));
            assert!(next.as_mut().now_or_never().is_none(), "the first one still holds its permit");
            assert!(first.superseded().now_or_never().is_some());
            drop(first);
            first = next.now_or_never().unwrap().unwrap();
            assert!(first.superseded().now_or_never().is_none());
        }
    }

    #[test]
    fn the_permit_is_held_while_its_data_is_dropped() {
        struct LoadedGuard<'a>(&'a IncomingSnapshots);

        impl Drop for LoadedGuard<'_> {
            fn drop(&mut self) {
                assert!(self.0.is_active(), "the next transfer may have begun");
            }
        }

        let incoming_snapshots = IncomingSnapshots::new();
        let load = || {
            let permit = incoming_snapshots.begin(vote(1)).now_or_never().unwrap().unwrap();
            Permitted { data: LoadedGuard(&incoming_snapshots), permit }
        };

        drop(load());
        assert!(load().try_map(|_| Err::<(), _>("damaged")).is_err());
        assert!(!incoming_snapshots.is_active());
    }

    #[test]
    fn a_deposed_leader_supersedes_nothing() {
        let incoming_snapshots = IncomingSnapshots::new();
        let mut newer = incoming_snapshots.begin(vote(2)).now_or_never().unwrap().unwrap();
        assert!(incoming_snapshots.begin(vote(1)).now_or_never().unwrap().is_none());
        assert!(newer.superseded().now_or_never().is_none());
        drop(newer);
        assert!(incoming_snapshots.begin(vote(1)).now_or_never().unwrap().is_none());
    }
}
