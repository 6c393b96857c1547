//! Keeps the entries that the archive lacks, also if every replica is replaced during its outage.
//!
//! A new replica gets a snapshot, and so lacks the entries before it. A replica that stops in order
//! therefore gives its peers those entries that they lack, and that it has not seen in the archive.
//! They keep them in memory, upload them like their own log, or pass them on in turn.

use super::archiving::ArchivingState;
use super::engine::log::Log;
use super::peers::Peers;
use super::peers::message::{PeerReply, PeerRequest};
use crate::deadlines::LAST_UPLOAD_DEADLINE;
use crate::error::StorageError;
use crate::runtime::{self, lock};
use crate::storage::LogRecord;
use crate::types::{LogIndex, NodeId};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// The most bytes of other replicas' entries that a replica keeps.
const INHERITED_BYTES_MAX: usize = 256 << 20;
/// About how many bytes of entries a request has.
const BATCH_BYTES: usize = 1 << 20;

/// The applied entries that a replica has for the archive: its log, and those that it has
/// inherited.
pub(crate) struct Unarchived {
    log: Log,
    archiving: watch::Receiver<ArchivingState>,
    inherited: Mutex<Inherited>,
}

#[derive(Default)]
struct Inherited {
    payloads: BTreeMap<u64, Bytes>,
    bytes: usize,
}

#[cfg_attr(not(feature = "archive"), allow(dead_code, reason = "the log is read for the archive"))]
impl Unarchived {
    pub(super) fn new(log: Log, archiving: watch::Receiver<ArchivingState>) -> Self {
        Self { log, archiving, inherited: Mutex::default() }
    }

    /// Reports whether it has the applied entry `index`.
    pub(crate) fn has_entry(&self, index: LogIndex) -> bool {
        index.0 >= self.log_start() || lock(&self.inherited).payloads.contains_key(&index.0)
    }

    /// Reads about `bytes_max` of the applied entries at the start of `range`, or none if it lacks
    /// the first one. Blocks on the disk.
    pub(crate) fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<LogRecord>, StorageError> {
        let mut records = Vec::new();
        let mut bytes = 0;

        let inherited = lock(&self.inherited);
        for index in range.start.0..range.end.0 {
            let payload = inherited.payloads.get(&index).filter(|_| bytes < bytes_max);
            let Some(payload) = payload.cloned() else { break };
            bytes += payload.len();
            records.push(LogRecord { index: LogIndex(index), payload });
        }
        drop(inherited);

        if records.is_empty() {
            return self.log.read_applied(range.start.0..range.end.0, bytes_max);
        }
        Ok(records)
    }

    /// Drops the inherited entries before `needed`, which the archive has.
    pub(crate) fn forget_before(&self, needed: LogIndex) {
        let mut inherited = lock(&self.inherited);
        let kept = inherited.payloads.split_off(&needed.0);
        let archived = std::mem::replace(&mut inherited.payloads, kept);
        inherited.bytes -= archived.values().map(Bytes::len).sum::<usize>();
    }

    /// Replies to [`PeerRequest::Unarchived`].
    pub(super) fn answer(&self, first: LogIndex, payloads: Vec<Bytes>) -> PeerReply {
        PeerReply::WantedEntries(self.inherit(first, payloads))
    }

    /// Keeps a peer's entries, which begin at `first`. Returns the next entries after them that
    /// this replica wants; `None` if there are none, or if it has no room.
    fn inherit(&self, first: LogIndex, payloads: Vec<Bytes>) -> Option<Range<LogIndex>> {
        let needed = self.archiving.borrow().needed?;
        let after = first.0.saturating_add(payloads.len() as u64);

        let mut inherited = lock(&self.inherited);
        for (index, payload) in (first.0..after).zip(payloads) {
            if inherited.bytes < INHERITED_BYTES_MAX && !inherited.payloads.contains_key(&index) {
                inherited.bytes += payload.len();
                inherited.payloads.insert(index, payload);
            }
        }

        let log_start = self.log_start();
        let is_missing = |index: &u64| !inherited.payloads.contains_key(index);
        let missing = (after.max(needed.0)..log_start).find(is_missing)?;
        (inherited.bytes < INHERITED_BYTES_MAX).then_some(LogIndex(missing)..LogIndex(log_start))
    }

    /// Gives the peer `id` the entries that it wants, as far as this replica has them.
    pub(super) async fn bequeath(self: Arc<Self>, peers: &Peers, id: NodeId) {
        let Some(needed) = self.archiving.borrow().needed else { return };
        let Some(address) = peers.address(id) else { return };

        // The first request only asks what the peer lacks.
        let first_inherited = lock(&self.inherited).payloads.keys().next().copied();
        let first = LogIndex(first_inherited.unwrap_or(self.log_start())).max(needed);
        let mut request = PeerRequest::Unarchived { first, payloads: Vec::new() };

        loop {
            let reply = peers.ask(id, &address, &request, LAST_UPLOAD_DEADLINE).await;
            let Ok(PeerReply::WantedEntries(Some(wanted))) = reply else { return };

            let entries = self.clone();
            let records = runtime::blocking(move || entries.read(wanted, BATCH_BYTES)).await;
            let records = records.unwrap_or_default();
            let Some(first) = records.first().map(|record| record.index) else { return };

            let payloads = records.into_iter().map(|record| record.payload).collect();
            request = PeerRequest::Unarchived { first, payloads };
        }
    }

    /// Returns the first entry that the log has not purged.
    fn log_start(&self) -> u64 {
        self.log.purged_index().map_or(0, |purged| purged + 1)
    }
}
