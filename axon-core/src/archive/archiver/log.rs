//! Uploads the log, in rounds.
//!
//! Each segment begins where the previous one ends. The head object points to the end of this
//! chain, and has a fingerprint of the last entries, by which logs are compared.
//!
//! * Only applied entries are uploaded, so all writers upload the same ones.
//! * A segment is named after its first entry, and written only if it is absent. So there is one
//!   chain without a lock: a writer that loses reads the other's segment, and continues after it.
//! * One replica is chosen to write, but any other takes over when the head has stalled.
//! * A replica compares each new head with its own log. If they differ, it marks the [`fork`] and
//!   stops archiving.
//! * A replica keeps its log until it has seen it in the archive, within the limits that
//!   `replica/space/purge.rs` sets, and passes it on if it stops (`replica/backups/unarchived.rs`).
//!   When no replica has the next entry any more, the chain continues after a gap, which is a
//!   segment without entries.

use super::{ArchiveJob, Archiver, ArchiverRole, fork, identity};
use crate::archive::error::{ArchiveError, Result};
use crate::archive::folder::separate_damage;
use crate::archive::heads::HeadObject;
use crate::archive::objects::{ArchiveSegment, BLOCK_BYTES, EntryBlock, Head, OBJECT_BYTES, Point};
use crate::archive::users;
use crate::machine::metadata::VERSION_3;
use crate::raft::ticker::Ticks;
use crate::replica::backups::unarchived::Unarchived;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use crate::storage::space::DiskPressure;
use crate::types::LogIndex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Any replica writes when the head is behind it, and has not changed for this many intervals.
const TAKEOVER_INTERVALS: u32 = 6;
/// A gap is made only when the head has not changed for this many intervals: longer than any writer
/// is silent.
const GAP_INTERVALS: u32 = 18;
/// The least such time: long enough for a replica that has the entries to restart.
const GAP_AFTER_MIN: Duration = Duration::from_secs(90);
/// The pause between two heads during a backlog. Cloudflare R2 allows no faster writes to one name.
const HEAD_PAUSE: Duration = Duration::from_secs(1);
/// How long a round waits for a quorum. Without one, it uploads what is applied.
const QUORUM_DEADLINE: Duration = Duration::from_millis(500);
/// The interval between rounds under disk pressure.
const HURRIED_INTERVAL: Duration = Duration::from_millis(500);
/// The most bytes of entries in a segment, however well they compress.
const ENTRY_BYTES_MAX: u64 = 64 << 20;

/// Runs until the replica stops, or the archive turns out to be another's.
pub(super) async fn run(archiver: Arc<Archiver>, mut stopping: watch::Receiver<bool>) {
    let context = &archiver.context;
    let mut ticks = context.ticks.clone();
    while !(context.raft.has_joined() || *stopping.borrow()) {
        ticks.next().await;
    }

    let mut writer = SegmentWriter::new(&archiver);
    while health::fault(context).is_none() && context.files.corrupt.get().is_none() {
        let due = runtime::now() + context.config.archive_interval;
        writer.is_last_round = *stopping.borrow();
        let mut result = writer.round().await;

        // If the mark cannot be written, the next round finds the difference again.
        if matches!(result, Err(ArchiveError::Diverged(_))) {
            result = fork::mark(&archiver).await.and(result);
        }
        let has_diverged = matches!(result, Err(ArchiveError::Diverged(_)));
        let round = archiver.record(ArchiveJob::Log, result);
        if round.is_none() {
            // After an error, the next round probes the archive again.
            writer.id = None;
            writer.target = None;
        }

        // Pings report this id, so that peers leave a role only to a replica that can write.
        let writable_id = if round == Some(UploadOutcome::Unable) { None } else { writer.id };
        context.archiving.send_modify(|state| state.writable_id = writable_id);

        // A backlog is uploaded without a pause, even in the last round.
        if round == Some(UploadOutcome::More) {
            continue;
        }
        if has_diverged || writer.is_last_round {
            break;
        }

        tokio::select! {
            () = sleep_until(due) => {}
            () = space_is_needed(context, &mut ticks), if round == Some(UploadOutcome::Done) => {
                // Otherwise early rounds would shorten the wait before a takeover or a gap.
                writer.unchanged = writer.unchanged.saturating_sub(1);
            }
            _ = stopping.wait_for(|stops| *stops) => {}
        }
    }

    context.archiving.send_modify(|state| state.writable_id = None);
}

/// Waits until there is disk pressure and more entries are applied. They can be purged only once
/// they are archived.
async fn space_is_needed(context: &ReplicaContext, ticks: &mut Ticks) {
    let applied = || *context.state.applied().borrow();
    let applied_before = applied();

    loop {
        ticks.after(HURRIED_INTERVAL).await;
        let is_under_pressure = context.disk_guard.policy().own.level >= DiskPressure::Mild;
        if is_under_pressure && applied() > applied_before {
            return;
        }
    }
}

/// The result of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UploadOutcome {
    Done,
    /// There is a backlog.
    More,
    /// This replica lacks the entries that the archive needs next.
    Unable,
}

/// What the next segment holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NextSegment {
    Entries,
    Gap,
}

/// The state that an upload leads to.
#[derive(Clone, Copy)]
struct UploadTarget {
    point: Point,
    /// The digest of its users.
    users: u64,
}

struct SegmentWriter<'a> {
    archiver: &'a Archiver,
    /// The id of the archive; `None` until it is probed, and after an error.
    id: Option<u128>,
    /// The newest head that was seen.
    head: Head,
    stored: HeadObject,
    /// The rounds in which the head was read and had not changed.
    unchanged: u32,
    /// When this replica last wrote the head.
    written: Instant,
    /// Where the backlog ends, while this replica uploads one.
    target: Option<UploadTarget>,
    /// Whether the replica is stopping. It then writes in any case: no other one may be left.
    is_last_round: bool,
}

impl<'a> SegmentWriter<'a> {
    fn new(archiver: &'a Archiver) -> Self {
        Self {
            archiver,
            id: None,
            head: Head::default(),
            stored: HeadObject::default(),
            unchanged: 0,
            written: runtime::now(),
            target: None,
            is_last_round: false,
        }
    }

    /// Reads the head, and uploads at most one segment.
    async fn round(&mut self) -> Result<UploadOutcome> {
        let context = &self.archiver.context;
        if !context.raft.has_joined() {
            return Ok(UploadOutcome::Unable);
        }
        let Some(archive_id) = self.identify().await? else { return Ok(UploadOutcome::Unable) };

        let is_head_current = self.read_head().await?;
        let has_reached_head = self.check_and_publish_head().await?;
        if !has_reached_head {
            return Ok(UploadOutcome::Unable);
        }

        let has_new_entries = self.head.index < *context.state.applied().borrow();
        let is_new_archive = self.head.is_empty();
        let continues_chain = has_new_entries && !is_new_archive;
        if continues_chain && !self.archiver.unarchived.has_entry(self.head.index.next()) {
            if self.is_next_entry_lost(archive_id) {
                return self.write(NextSegment::Gap).await;
            }
            return Ok(UploadOutcome::Unable);
        }

        // The head of an idle cluster is rewritten with a later time. Otherwise no time after its
        // last command could be restored.
        let is_head_old = self.written.elapsed() >= self.archiver.slow_interval();
        let is_due = has_new_entries || !is_head_current || is_head_old;
        let starts_upload = is_due && self.should_write(archive_id);
        let continues_backlog = self.target.is_some();
        if !starts_upload && !continues_backlog {
            return Ok(UploadOutcome::Done);
        }

        // An archive begins with a gap, for the time before it.
        self.write(if is_new_archive { NextSegment::Gap } else { NextSegment::Entries }).await
    }

    /// Reports whether no replica is going to upload the next entry, which this one has purged.
    fn is_next_entry_lost(&self, archive_id: u128) -> bool {
        let waited = self.archiver.context.config.archive_interval * self.unchanged;
        let has_waited_enough = self.unchanged >= GAP_INTERVALS && waited >= GAP_AFTER_MIN;
        let is_alone = self.archiver.context.raft.member_ids().len() == 1;
        (has_waited_enough || is_alone) && self.archiver.peers_with(archive_id).next().is_none()
    }

    /// Reports whether it is up to this replica to write.
    fn should_write(&self, archive_id: u128) -> bool {
        let takeover_lag = self.archiver.context.config.archive_interval * TAKEOVER_INTERVALS;
        let is_abandoned =
            self.unchanged >= TAKEOVER_INTERVALS && self.archiver.known().lag >= takeover_lag;
        self.archiver.is_chosen(archive_id, ArchiverRole::LogWriter)
            || is_abandoned
            || self.is_last_round
    }

    /// Checks that the bucket has the cluster's archive, and returns its id; `None` until the
    /// cluster has recorded one.
    async fn identify(&mut self) -> Result<Option<u128>> {
        // Every round checks, because a file system can be unmounted at any time.
        if let Some(id) = self.id {
            identity::check(self.archiver, id).await?;
        } else if let Some(id) = identity::establish(self.archiver).await? {
            identity::check(self.archiver, id).await?;
            self.archiver.folder.probe(id).await?;
            self.id = Some(id);
        }
        Ok(self.id)
    }

    /// Reads the head from the bucket, and adopts it if it is newer than the known one. Returns
    /// whether the stored head is at the end of the chain.
    async fn read_head(&mut self) -> Result<bool> {
        let folder = &self.archiver.folder;

        // A missing or damaged head reads as an empty one. The segments then tell where the end is.
        let stored = separate_damage(self.stored.read(folder).await)?.unwrap_or_default();
        if stored.index < self.head.index {
            self.follow_rollback().await?;
        }

        if self.head.is_empty() {
            self.head = folder.find_head().await?.found;
        }

        self.unchanged = self.unchanged.saturating_add(1);
        let stored_index = stored.index;
        if stored.order() > self.head.order() {
            self.adopt(stored);
        }
        Ok(stored_index == self.head.index)
    }

    /// Continues from a head that was found in the bucket.
    fn adopt(&mut self, head: Head) {
        self.head = head;
        self.unchanged = 0;
        self.target = None;
    }

    /// Goes back to the end of the chain if that is before the known head, because segments are
    /// gone. Usually none are, and the stored head only lags behind them: then nothing changes.
    async fn follow_rollback(&mut self) -> Result<()> {
        let found = self.archiver.folder.find_head().await?.found;
        if found.is_empty() {
            return Err(ArchiveError::Vanished);
        }

        if found.index < self.head.index {
            tracing::warn!(from = %self.head.index, to = %found.index, "the archive was rolled back");
            self.adopt(found);
        }
        Ok(())
    }

    /// Tries to apply everything that was committed before the call, and reports whether it has.
    async fn catch_up(&self) -> bool {
        let context = &self.archiver.context;
        if self.is_last_round {
            return false;
        }

        // This waits as a linearizable read does. In a new cluster, it also records the settings.
        self.archiver.client.bootstrap(context.peers.deadline(QUORUM_DEADLINE)).await.is_ok()
    }

    /// Compares the head with this replica's log, and publishes it if they agree. Returns `false`
    /// if the replica is too far behind to tell.
    async fn check_and_publish_head(&self) -> Result<bool> {
        let context = &self.archiver.context;
        let head = &self.head;
        if self.archiver.known().catalog.head == *head {
            return Ok(true);
        }

        // Only committed entries are archived. So a head that is ahead of a replica which has
        // caught up is from another log.
        let is_behind = || *context.state.applied().borrow() < head.index;
        let has_caught_up = is_behind() && self.catch_up().await;
        if is_behind() {
            return if has_caught_up { Err(ArchiveError::Diverged(head.index)) } else { Ok(false) };
        }
        if fork::has_same_log(self.archiver, head).await? == Some(false) {
            return Err(ArchiveError::Diverged(head.index));
        }

        // The log keeps the entries of the fingerprint as well, for the next comparison.
        let needed = head.fingerprint.map_or(head.index.next(), |fingerprint| fingerprint.first);
        context.archiving.send_modify(|state| state.needed = Some(needed));
        self.archiver.unarchived.forget_before(needed).await;
        self.archiver.known().catalog.head = head.clone();
        Ok(true)
    }

    /// Returns the current state of this replica.
    async fn observe(&self) -> UploadTarget {
        let reader = &self.archiver.context.state;
        let now = runtime::wall_clock_millis();
        let has_caught_up = self.catch_up().await;

        // If the replica has caught up, its state has every command that was committed before
        // `now`. It counts as current only until a millisecond earlier, because another command may
        // yet get the time `now`.
        let mut point = Point::of_view(&reader.view());
        if has_caught_up {
            point.wall_millis = point.wall_millis.max(now.saturating_sub(1));
        }
        UploadTarget { point, users: users::digest(&reader.access()) }
    }

    /// Writes the next segment, and then the head.
    async fn write(&mut self, link: NextSegment) -> Result<UploadOutcome> {
        let folder = &self.archiver.folder;
        self.unchanged = 0;
        let target = match self.target.take() {
            Some(target) if link == NextSegment::Entries => target,
            _ => self.observe().await,
        };

        let segment = self.next_segment(link, target).await?;
        let head = segment.head.clone();
        let has_backlog = head.index < target.point.index;

        if head.index == self.head.index {
            // There is no segment to write. That is right only for an idle cluster, whose head
            // gets a later time.
            if link == NextSegment::Gap || has_backlog {
                return Ok(UploadOutcome::Unable);
            }
        } else {
            let name = ArchiveSegment::name(self.head.index.next());
            if !folder.put_new(&name, segment).await? {
                // Another writer was faster: continue after its segment.
                self.head = folder.get::<ArchiveSegment>(&name).await?.head;
                return Ok(UploadOutcome::More);
            }
        }

        self.target = has_backlog.then_some(target);

        // Without a new segment only the time differs, and the known head may have a later one.
        self.head = std::cmp::max_by_key(head, self.head.clone(), Head::order);
        if !has_backlog || self.written.elapsed() >= HEAD_PAUSE {
            let may_move = self.archiver.context.state.cluster_version() >= VERSION_3;
            self.stored.write(folder, self.head.clone(), may_move).await?;
            self.written = runtime::now();
        }

        self.check_and_publish_head().await?;
        Ok(if has_backlog { UploadOutcome::More } else { UploadOutcome::Done })
    }

    /// Builds the segment after the head. It leads to `target`, or as far towards it as fits.
    async fn next_segment(
        &self,
        link: NextSegment,
        target: UploadTarget,
    ) -> Result<ArchiveSegment> {
        let mut segment = ArchiveSegment { head: self.head.clone(), blocks: Vec::new() };
        match link {
            NextSegment::Gap => segment.head.skip(target.point),
            NextSegment::Entries => {
                let entries = self.archiver.unarchived.clone();
                segment =
                    runtime::paced(move || fill(segment, &entries, target.point.index)).await?;
            }
        }

        // The state is known only at the target. A segment that ends earlier keeps the old point.
        if segment.head.index == target.point.index {
            segment.head.point = target.point;
            segment.head.users = target.users;
        }
        Ok(segment)
    }
}

/// Adds the entries up to `last` to `segment`, as far as they fit and the log has them. Blocks on
/// the disk.
fn fill(
    mut segment: ArchiveSegment,
    entries: &Unarchived,
    last: LogIndex,
) -> Result<ArchiveSegment> {
    let ArchiveSegment { head, blocks } = &mut segment;
    let log_bytes_max = head.log_bytes + ENTRY_BYTES_MAX;
    let mut bytes = 0;

    while head.index < last {
        let is_full = bytes >= OBJECT_BYTES || head.log_bytes >= log_bytes_max;
        if is_full {
            break;
        }

        let records = entries.read(head.index.next()..last.next(), BLOCK_BYTES)?;
        if records.is_empty() {
            break;
        }
        for record in &records {
            head.append(record);
        }

        let block = EntryBlock::new(&records);
        bytes += block.0.len();
        blocks.push(block);
        runtime::pause_if_paced();
    }
    Ok(segment)
}
