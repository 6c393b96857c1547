//! Uploads the log.
//!
//! * Only applied entries are uploaded, so all writers upload the same ones.
//! * A segment is named after its first entry, and written only if it is absent. So there is one chain without a lock: a
//!   writer that loses reads the other's segment, and continues after it.
//! * A replica compares each new head with its own log. If they differ, it stops archiving.
//! * A replica keeps its log until it has seen it in the archive, within the limits that `raft/replica/purge.rs` sets. When no replica
//!   has the next entry any more, the chain continues after a gap.

use super::{Archiver, Job};
use crate::archive::error::{ArchiveError, Result};
use crate::archive::folder::tolerate;
use crate::archive::objects::{
    BLOCK_BYTES, Block, Fingerprint, HEAD, Head, OBJECT_BYTES, Point, Segment,
};
use crate::archive::users;
use crate::raft::replica::Replica;
use crate::raft::ticker::Ticks;
use crate::runtime;
use crate::storage::space::SpaceLevel;
use crate::types::LogIndex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Any replica writes when the head is behind it, and has not changed for so many intervals.
const TAKEOVER_INTERVALS: u32 = 6;
/// A gap is made only when the head has not changed for so many: longer than any writer is silent.
const GAP_INTERVALS: u32 = 18;
/// And long enough for a replica with the entries to restart.
const GAP_AFTER_MIN: Duration = Duration::from_secs(90);
/// How long a round waits for a quorum. Without one, it uploads what is applied.
const QUORUM_DEADLINE: Duration = Duration::from_millis(500);
/// The interval between rounds while disk space is scarce.
const HURRIED_INTERVAL: Duration = Duration::from_millis(500);
/// The entries of a segment, however well they compress.
const ENTRY_BYTES_MAX: u64 = 64 << 20;

/// Runs until the replica stops, or the archive turns out to be another's.
pub(super) async fn run(archiver: Arc<Archiver>) {
    let (replica, interval) = (&archiver.replica, archiver.config.archive_interval);
    let (mut stopping, mut ticks) = (replica.archiving().stopping(), replica.ticks());
    while !(replica.has_joined() || *stopping.borrow()) {
        ticks.next().await;
    }
    let mut writer = Writer::new(&archiver);
    while replica.fault().is_none() && replica.state_health().corrupt.get().is_none() {
        let due = runtime::now() + interval;
        writer.is_last_round = *stopping.borrow();
        let result = writer.round().await;
        let has_diverged = matches!(result, Err(ArchiveError::Diverged(_)));
        let round = archiver.record(Job::Log, result);
        if round.is_none() {
            (writer.id, writer.target) = (None, None);
        }
        replica.archiving().state().writable = writer.id.filter(|_| round != Some(Round::Unable));
        match round {
            Some(Round::More) => {}
            _ if has_diverged || writer.is_last_round => break,
            _ => tokio::select! {
                () = sleep_until(due) => {}
                () = space_is_needed(replica, &mut ticks), if round == Some(Round::Done) => {
                    // It counts whole intervals.
                    writer.unchanged = writer.unchanged.saturating_sub(1);
                }
                _ = stopping.wait_for(|stops| *stops) => {}
            },
        }
    }
    replica.archiving().state().writable = None;
}

/// Waits until disk space is scarce and more entries are applied. They can be purged only once
/// they are archived.
async fn space_is_needed(replica: &Replica, ticks: &mut Ticks) {
    let applied = || *replica.reader().applied().borrow();
    let applied_before = applied();

    loop {
        ticks.after(HURRIED_INTERVAL).await;
        let is_scarce = replica.admission().policy().own.level >= SpaceLevel::Scarce;
        if is_scarce && applied() > applied_before {
            return;
        }
    }
}

/// The result of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Round {
    Done,
    /// There is a backlog.
    More,
    /// This replica lacks the entries that the archive needs next.
    Unable,
}

struct Writer<'a> {
    archiver: &'a Archiver,
    /// The id of the archive; `None` until it is probed, and after an error.
    id: Option<u128>,
    /// The newest head that was seen.
    head: Head,
    /// The rounds in which the head was read and had not changed.
    unchanged: u32,
    /// When this replica last wrote the head.
    written: Instant,
    /// The state and the users that the upload of a backlog leads to.
    target: Option<(Point, u64)>,
    /// The replica stops, and there may be no other one left.
    is_last_round: bool,
}

impl<'a> Writer<'a> {
    fn new(archiver: &'a Archiver) -> Self {
        let (head, written) = (Head::default(), runtime::now());
        Self { archiver, id: None, head, unchanged: 0, written, target: None, is_last_round: false }
    }

    /// Reads the head, and uploads at most one segment.
    async fn round(&mut self) -> Result<Round> {
        let Archiver { replica, config, .. } = self.archiver;
        let (id, is_stored) = self.read_head().await?;
        if !replica.has_joined() || !self.compare().await? {
            return Ok(Round::Unable);
        }
        let is_behind = self.head.index < *replica.reader().applied().borrow();
        let is_new = self.head.gaps.is_empty();
        if is_behind && !is_new && !replica.has_entry(self.head.index.next()) {
            let waited = config.archive_interval * self.unchanged;
            let is_lost = self.unchanged >= GAP_INTERVALS && waited >= GAP_AFTER_MIN;
            let is_lost = is_lost && self.archiver.peers_with(id).next().is_none();
            return if is_lost { self.write(true).await } else { Ok(Round::Unable) };
        }
        let is_abandoned = self.unchanged >= TAKEOVER_INTERVALS
            && self.archiver.known().lag >= config.archive_interval * TAKEOVER_INTERVALS;
        let writes = self.archiver.is_chosen(id, true) || is_abandoned || self.is_last_round;
        // The head of an idle cluster is rewritten, so that the window includes the idle time.
        let is_due =
            is_behind || !is_stored || self.written.elapsed() >= self.archiver.slow_interval();
        if (writes && is_due) || self.target.is_some() {
            self.write(is_new).await
        } else {
            Ok(Round::Done)
        }
    }

    /// Returns the id of the archive, and whether its head is up to date.
    async fn read_head(&mut self) -> Result<(u128, bool)> {
        let folder = &self.archiver.folder;
        let stored = tolerate(folder.get::<Head>(HEAD).await)?.unwrap_or_default();
        if stored.index < self.head.index {
            self.check_for_rollback().await?;
        }
        let id = match self.id {
            Some(id) => id,
            None => *self.id.insert(folder.probe().await?),
        };
        if self.head.gaps.is_empty() {
            (self.head, _) = folder.find_head().await?;
        }
        self.unchanged = self.unchanged.saturating_add(1);
        if stored.order() > self.head.order() {
            (self.head, self.unchanged, self.target) = (stored.clone(), 0, None);
        }
        Ok((id, stored.index == self.head.index))
    }

    /// Goes back to the end of the chain, if segments are gone. Usually only the write of the head was late.
    async fn check_for_rollback(&mut self) -> Result<()> {
        let (found, _) = self.archiver.folder.find_head().await?;
        if found.gaps.is_empty() {
            return Err(ArchiveError::Vanished);
        }
        if found.index < self.head.index {
            tracing::warn!(from = %self.head.index, to = %found.index, "the archive was rolled back");
            (self.head, self.id, self.unchanged, self.target) = (found, None, 0, None);
        }
        Ok(())
    }

    /// Reports whether this replica has applied everything that was committed before the call.
    async fn catch_up(&self) -> bool {
        let replica = &self.archiver.replica;
        !self.is_last_round && replica.bootstrap(replica.deadline(QUORUM_DEADLINE)).await.is_ok()
    }

    /// Compares the head with this replica, and publishes it. Returns `false` if the replica is too far behind.
    async fn compare(&self) -> Result<bool> {
        let (replica, head) = (self.archiver.replica.clone(), &self.head);
        let diverged = Err(ArchiveError::Diverged(head.index));
        if self.archiver.known().catalog.head == *head {
            return Ok(true);
        }
        let is_behind = || *replica.reader().applied().borrow() < head.index;
        let is_current = is_behind() && self.catch_up().await;
        if is_behind() {
            return if is_current { diverged } else { Ok(false) };
        }
        if let Some(theirs) = head.fingerprint {
            let range = theirs.first..=head.index;
            let records =
                runtime::blocking(move || replica.read_applied(range, usize::MAX)).await?;
            let is_complete = records.last().is_some_and(|last| last.index == head.index);
            if is_complete && records.iter().fold(None, Fingerprint::after) != Some(theirs) {
                return diverged;
            }
        }
        let needed = head.fingerprint.map_or(head.index.next(), |it| it.first);
        self.archiver.replica.archiving().state().needed = Some(needed);
        self.archiver.known().catalog.head = head.clone();
        Ok(true)
    }

    /// Returns the current state, and the digest of its users.
    async fn observe(&self) -> (Point, u64) {
        let (reader, now) = (self.archiver.replica.reader(), runtime::wall_clock_millis());
        let is_current = self.catch_up().await;
        let mut point = Point::of_view(&reader.view());
        // More commands may follow in this millisecond.
        let confirmed = if is_current { now.saturating_sub(1) } else { 0 };
        point.wall_millis = point.wall_millis.max(confirmed);
        (point, users::digest(&reader.access()))
    }

    /// Writes the next segment, which is a gap if it `skips`, and then the head.
    async fn write(&mut self, skips: bool) -> Result<Round> {
        let Archiver { replica, folder, .. } = self.archiver;
        self.unchanged = 0;
        let (point, users) = match self.target.take().filter(|_| !skips) {
            Some(target) => target,
            None => self.observe().await,
        };
        let mut segment = Segment { head: self.head.clone(), blocks: Vec::new() };
        if skips {
            segment.head.skip(point);
        } else {
            let replica = replica.clone();
            segment = runtime::paced(move || fill(segment, &replica, point.index)).await?;
        }
        if segment.head.index == point.index {
            (segment.head.point, segment.head.users) = (point, users);
        }
        let (name, head) = (Segment::name(self.head.index.next()), segment.head.clone());
        if head.index == self.head.index {
            if skips || head.index < point.index {
                return Ok(Round::Unable);
            }
        } else if !folder.put_new(&name, segment).await? {
            self.head = folder.get::<Segment>(&name).await?.head;
            return Ok(Round::More);
        }
        self.target = (head.index < point.index).then_some((point, users));
        self.head = std::cmp::max_by_key(head, self.head.clone(), Head::order);
        folder.put(HEAD, self.head.clone()).await?;
        self.written = runtime::now();
        self.compare().await?;
        Ok(if self.target.is_some() { Round::More } else { Round::Done })
    }
}

/// Adds the entries up to `last` to `segment`, as far as they fit and the log has them. Blocks on the disk.
fn fill(mut segment: Segment, replica: &Replica, last: LogIndex) -> Result<Segment> {
    let Segment { head, blocks } = &mut segment;
    let (mut bytes, log_bytes_max) = (0, head.log_bytes + ENTRY_BYTES_MAX);
    while head.index < last && bytes < OBJECT_BYTES && head.log_bytes < log_bytes_max {
        let records = replica.read_applied(head.index.next()..=last, BLOCK_BYTES)?;
        if records.is_empty() {
            break;
        }
        for record in &records {
            head.append(record);
        }
        let block = Block::new(&records);
        bytes += block.0.len();
        blocks.push(block);
        runtime::throttle();
    }
    Ok(segment)
}
