//! Keeps the entries that the archive lacks, also if every replica is replaced during its outage.
//!
//! A new replica gets a snapshot, and so lacks the entries before it. A replica that stops in order
//! therefore gives its peers those entries that they lack, and that it has not seen in the archive.
//! They store them, upload them like their own log, or pass them on in turn.

use super::inherited::Inherited;
use crate::deadlines::{HANDOVER_DEADLINE, LAST_UPLOAD_DEADLINE};
use crate::error::StorageError;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::context::ReplicaContext;
use crate::runtime;
use crate::storage::LogRecord;
use crate::storage::space::DiskPressure;
use crate::types::{LogIndex, NodeId};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use std::ops::Range;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// About how many bytes of entries a request has.
const BATCH_BYTES: usize = 1 << 20;

/// The applied entries that a replica has for the archive: its log, and those that it has
/// inherited. The latter have the same limits as the log that waits for the archive.
pub(crate) struct Unarchived {
    context: Arc<ReplicaContext>,
    inherited: Inherited,
}

#[cfg_attr(not(feature = "archive"), allow(dead_code, reason = "the log is read for the archive"))]
impl Unarchived {
    pub(crate) async fn open(context: Arc<ReplicaContext>) -> Self {
        let data_dir = context.config.data_dir.clone();
        let cluster_id = context.identity.cluster_id;
        let inherited = runtime::blocking(move || Inherited::open(data_dir, cluster_id)).await;
        Self { context, inherited }
    }

    /// Reports whether it has the applied entry `index`.
    pub(crate) fn has_entry(&self, index: LogIndex) -> bool {
        index.0 >= self.log_start() || self.inherited.first_missing(index.0) > index.0
    }

    /// Reads about `bytes_max` of the applied entries at the start of `range`, or none if it lacks
    /// the first one. Blocks on the disk.
    pub(crate) fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<LogRecord>, StorageError> {
        let indexes = range.start.0..range.end.0;
        let inherited = self.inherited.read(indexes.start)?;
        if inherited.is_empty() {
            return self.context.raft.log.read_applied(indexes, bytes_max);
        }

        let record = |(index, payload)| LogRecord { index: LogIndex(index), payload };
        Ok(indexes.zip(inherited).map(record).collect())
    }

    /// Drops the inherited entries before `needed`.
    pub(crate) async fn forget_before(self: &Arc<Self>, needed: LogIndex) {
        if self.inherited.first().is_some_and(|first| first < needed.0) {
            let entries = self.clone();
            runtime::blocking(move || entries.inherited.forget_before(needed.0)).await;
        }
    }

    /// Replies to [`PeerRequest::Unarchived`].
    pub(crate) async fn answer(
        self: Arc<Self>,
        first: LogIndex,
        payloads: Vec<Bytes>,
    ) -> PeerReply {
        PeerReply::WantedEntries(runtime::blocking(move || self.inherit(first, payloads)).await)
    }

    /// Keeps a peer's entries, which begin at `first`. Returns the next entries after them that
    /// this replica wants; `None` if there are none, or if it has no room. Blocks on the disk.
    fn inherit(&self, first: LogIndex, payloads: Vec<Bytes>) -> Option<Range<LogIndex>> {
        let needed = self.needed()?;
        let is_disk_low = self.context.disk_guard.policy().own.level >= DiskPressure::Mild;
        if is_disk_low || self.inherited.bytes() >= self.context.config.archive_backlog_bytes {
            return None;
        }

        if let Err(error) = self.inherited.add(first.0, payloads) {
            tracing::warn!(%error, "cannot keep the log entries that the archive lacks");
            return None;
        }

        let missing = self.inherited.first_missing(first.max(needed).0);
        let log_start = self.log_start();
        (missing < log_start).then_some(LogIndex(missing)..LogIndex(log_start))
    }

    /// Lets the archiver upload the last entries. In case it cannot, gives them to the peers that
    /// lack them, in the time that the shutdown, which has `begun` then, has left.
    pub(crate) async fn finish(self: &Arc<Self>, begun: Instant) {
        let context = &self.context;
        context.archive_stop.send_replace(true);

        let heirs = context.raft.alive_reports();
        let bequests = join_all(heirs.iter().map(|heir| self.bequeath(heir.pong.id)));

        let upload_deadline = runtime::now() + LAST_UPLOAD_DEADLINE;
        let uploaded = timeout_at(upload_deadline, context.archive_stop.closed());
        let passed_on = timeout_at(upload_deadline.max(begun + HANDOVER_DEADLINE), bequests);
        if !matches!(join(uploaded, passed_on).await, (Ok(()), Ok(_))) {
            tracing::warn!(
                "stopping before the archive or all peers have confirmed the last entries"
            );
        }
    }

    /// Gives the peer `id` the entries that it wants, as far as this replica has them.
    async fn bequeath(self: &Arc<Self>, id: NodeId) {
        let peers = &self.context.peers;
        let Some(needed) = self.needed() else { return };
        let Some(address) = peers.address(id) else { return };

        // The first request only asks what the peer lacks.
        let first = LogIndex(self.inherited.first().unwrap_or(self.log_start())).max(needed);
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

    /// Returns the first entry that the archive needs, if there is an archive.
    fn needed(&self) -> Option<LogIndex> {
        self.context.archiving.borrow().needed
    }

    /// Returns the first entry that the log has not purged.
    fn log_start(&self) -> u64 {
        self.context.raft.log.purged_index().map_or(0, |purged| purged + 1)
    }
}
