//! Opens a log, and reconciles it with the checkpoint of the state.

use super::{Log, LogShared, LogTail, corrupt, decode_record};
use crate::error::StorageError;
use crate::mvcc::StateReader;
use crate::raft::engine::encoding::{decode_log_id, decode_vote, encode_log_id};
use crate::raft::engine::log_size::LogSize;
use crate::raft::engine::log_times::LogTimes;
use crate::raft::engine::types::{Entry, LogId};
use crate::runtime;
use crate::storage::{LogStore, PurgePoint};
use crate::types::LogIndex;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

impl Log {
    /// Opens the log in `store`. The checkpoint of `state` limits purges. Blocks on the disk.
    pub(crate) fn open(
        store: Arc<dyn LogStore>,
        state: StateReader,
        durable: watch::Sender<LogIndex>,
        cache_bytes_max: usize,
    ) -> Result<Self, StorageError> {
        let opened = store.opened();
        let checkpoint = state.checkpoint_position();
        let checkpointed =
            if checkpoint.is_start() { None } else { Some(decode_log_id(&checkpoint.log_id)?) };
        let Extent { purged, last, size } = Extent::of(&*store, checkpointed)?;

        let vote = opened.vote.as_deref().map(decode_vote).transpose()?;
        let tail = LogTail {
            vote,
            promised_term: vote.map_or(0, |vote| vote.leader_id.term),
            last_membership_index: 0,
            committed: opened.committed.as_deref().map(decode_log_id).transpose()?,
            checkpointed,
            durable: last.as_ref().map_or(0, |last| last.index),
            purged,
            last,
            cache: VecDeque::new(),
            cache_bytes: 0,
            times: LogTimes::new(),
            truncations: 0,
            size,
            damage: None,
            pending: VecDeque::new(),
            vote_fresh_until: Some(runtime::now()),
        };
        durable.send_replace(LogIndex(tail.durable));

        let shared = LogShared {
            store,
            tail: Mutex::new(tail),
            submitted_vote: Mutex::new(vote),
            durable,
            state,
            cache_bytes_max,
        };
        Ok(Self { shared: Arc::new(shared) })
    }
}

/// The entries that a log has.
struct Extent {
    purged: Option<LogId>,
    last: Option<LogId>,
    size: LogSize,
}

impl Extent {
    /// Reads the extent of `store`, and drops the entries that the checkpoint has made useless.
    fn of(store: &dyn LogStore, checkpointed: Option<LogId>) -> Result<Self, StorageError> {
        let opened = store.opened();
        let mut purged = opened.purged.map(|point| decode_log_id(&point.log_id)).transpose()?;
        let purge = |upto: LogId| {
            let point = PurgePoint { upto: LogIndex(upto.index), log_id: encode_log_id(&upto) };
            store.purge(point, Box::new(drop));
        };

        let size = match (LogSize::of(store, LogIndex(0)), checkpointed) {
            (Err(damage), Some(checkpointed)) if damage.is_corrupt() => {
                let size = LogSize::of(store, LogIndex(checkpointed.index).next())?;
                tracing::warn!(%damage, "dropped the damaged log before the last checkpoint");

                purged = purged.max(Some(checkpointed));
                purge(checkpointed);
                size
            }
            (size, _) => size?,
        };

        let is_kept = |index: &LogIndex| purged.is_none_or(|purged| purged.index < index.0);
        let Some(last_index) = opened.last.filter(is_kept) else {
            return Ok(Self { purged, last: purged, size });
        };
        let last = read_entry(store, last_index)?.log_id;

        // A crash may follow the installation of a snapshot, before the log was adjusted to it.
        if let Some(snapshot) = checkpointed.filter(|upto| is_superseded(store, last, *upto)) {
            store.truncate_after(purged.map(|purged| LogIndex(purged.index)), Box::new(drop));
            purge(snapshot);
            return Ok(Self { purged: checkpointed, last: checkpointed, size: LogSize::default() });
        }
        Ok(Self { purged, last: Some(last), size })
    }
}

/// Reports whether the log that ends at `last` has entries which a snapshot up to `checkpointed`
/// has replaced.
fn is_superseded(store: &dyn LogStore, last: LogId, checkpointed: LogId) -> bool {
    if last.leader_id == checkpointed.leader_id {
        return false;
    }

    let differs = |entry: Entry| entry.log_id != checkpointed;
    last.index < checkpointed.index
        || read_entry(store, LogIndex(checkpointed.index)).is_ok_and(differs)
}

fn read_entry(store: &dyn LogStore, index: LogIndex) -> Result<Entry, StorageError> {
    let record = store.read(index..index.next(), usize::MAX)?.pop();
    let record = record.ok_or_else(|| corrupt(format!("cannot read record {index}")))?;
    decode_record(record)
}
