//! The lessor: runs on the leader, expires leases and serves keepalives.
//!
//! **A lease never ends early.** It lasts at least its time to live, counted from the last
//! acknowledged keepalive, whichever replicas lead meanwhile.
//!
//! * A keepalive needs no log entry. But before the lessor acknowledges one, a quorum confirms that
//!   this replica is still the leader of its term. So any later leader begins after the keepalive,
//!   and gives each lease its time in the log.
//! * A leader that loses its quorum starts a new lessor, as its successor would.
//! * A decision to end a lease is written in the term in which it was made, or never.
//!
//! **A lease does end**, however often leaders change. For leases that are not kept alive, the
//! lessor checkpoints the remaining time in the log: each time the age of the term has doubled,
//! and later every few minutes. Before such a lease is kept alive again, the log gets its full
//! time.
//!
//! Besides:
//!
//! * Time is measured by [`LeaseClock`], which stands still while the process is suspended.
//! * No lease ends during a migration. Afterwards a new lessor starts.
//! * Many leases that end together are removed in batches, with other writes in between.

use super::lease_client::LeaseCall;
use super::lease_deadlines::{ExpiredLease, LeaseClock, LeaseDeadlines};
use crate::deadlines::CONFIRM_DEADLINE;
use crate::error::Error;
use crate::machine::commands::{CheckpointLeases, Command, ExpireLeases, LoggedCommand};
use crate::machine::leases::{self, LeaseRow};
use crate::mvcc::View;
use crate::raft::leader_writer::LeaderWriter;
use crate::raft::peers::message::{LeaseQuery, LeaseTimes};
use crate::raft::ticker::Ticks;
use crate::replica::context::ReplicaContext;
use crate::runtime;
use crate::status::events::EventKind;
use crate::storage::{self, Table};
use crate::types::LeaseId;
use std::convert::Infallible;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// How often a leader that waits for a quorum checks whether it still leads.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long an expired lease waits for others, to end in the same command.
const EXPIRY_DELAY: Duration = Duration::from_millis(50);
/// The pause after a round of answers, for each query in it. So a few queries are answered at once,
/// and many share one confirmation by a quorum.
const PAUSE_PER_QUERY: Duration = Duration::from_millis(1);
/// The longest such pause.
const PAUSE_MAX: Duration = Duration::from_millis(25);
/// The most leases that expire in one command: a put behind it in the log waits for all of them.
const EXPIRED_PER_COMMAND: usize = 100;
/// When a new leader first checks the remaining times in the log.
const FIRST_CHECKPOINT_MILLIS: u64 = 20;
/// The longest time between two such checks.
const CHECKPOINT_INTERVAL_MILLIS: u64 = 60_000;
/// The most leases in one command of a checkpoint.
const CHECKPOINTED_PER_COMMAND: usize = 1_000;

/// Why the lessor stops: this replica may not be the leader of its term any more, has no quorum, or
/// must read the leases again.
struct TermEnded;

/// Runs the lessor whenever this replica is the leader, until the replica stops.
pub(crate) async fn run(
    context: Arc<ReplicaContext>,
    writer: Arc<LeaderWriter>,
    mut calls: mpsc::Receiver<LeaseCall>,
) {
    let mut ticks = context.ticks.clone();

    loop {
        if context.raft.is_leader() && context.clocks.expiry.is_synchronized() {
            if let Ok(mut lessor) = Lessor::start(&context, &writer).await {
                let _ = lessor.serve(&mut ticks, &mut calls).await;
            }

            // A failed start may follow the leases, too.
            context.state.unfollow_leases();
        }

        // Dropping a call tells its sender to ask again.
        while calls.try_recv().is_ok() {}
        tokio::select! {
            () = ticks.next() => {}
            Some(_) = calls.recv() => {}
            () = tokio::time::sleep(RETRY_INTERVAL), if context.raft.is_leader() => {}
        }
    }
}

/// The lessor of one term.
struct Lessor<'a> {
    context: &'a ReplicaContext,
    writer: &'a LeaderWriter,
    term: u64,
    clock: LeaseClock,
    deadlines: LeaseDeadlines,
    /// Whether a migration was in progress when this lessor started. If so, no lease ends.
    is_paused: bool,
    /// When the next checkpoint is due.
    checkpoint_at: u64,
    /// When the next round of answers may begin.
    answer_at: Instant,
}

impl<'a> Lessor<'a> {
    /// Reads all leases, once this replica has applied everything from earlier terms. Fails
    /// if it is not confirmed as the leader, or does not catch up in time.
    async fn start(context: &'a ReplicaContext, writer: &'a LeaderWriter) -> Result<Self, Error> {
        let term = context.raft.catch_up().await?;

        // The view has the leases so far. `adopt_changes` gets every change after it.
        let view = context.state.follow_leases();
        let is_paused = view.metadata().is_migrating();
        let deadlines = runtime::blocking(move || read_leases(&view)).await?;

        let clock = LeaseClock::start();
        // Time that a test has skipped so far was counted by the previous leader.
        context.clocks.cluster.take_skipped();

        Ok(Self {
            context,
            writer,
            term,
            clock,
            deadlines,
            is_paused,
            checkpoint_at: FIRST_CHECKPOINT_MILLIS,
            answer_at: runtime::now(),
        })
    }

    /// Serves keepalives and expires leases until the lessor must stop.
    async fn serve(
        &mut self,
        ticks: &mut Ticks,
        calls: &mut mpsc::Receiver<LeaseCall>,
    ) -> Result<Infallible, TermEnded> {
        // During a migration every lease has its full time. The lessor after it starts from the
        // times in the log, so one that a checkpoint has shortened would end its lease early.
        if self.is_paused {
            self.restore_checkpointed(&self.deadlines.ids()).await?;
        }

        loop {
            self.step(ticks, calls).await?;
        }
    }

    /// Answers the calls that wait, and ends leases that have expired.
    async fn step(
        &mut self,
        ticks: &mut Ticks,
        calls: &mut mpsc::Receiver<LeaseCall>,
    ) -> Result<(), TermEnded> {
        if let Some(first) = self.wait_for_work(ticks, calls).await {
            let batch = self.collect_batch(first, calls).await;
            self.answer(batch).await?;
        }

        if !self.leads_a_quorum() {
            return Err(TermEnded);
        }
        self.adopt_changes()?;

        // Keepalives wait during these writes, so each is limited to one command.
        if self.may_write() {
            self.expire_some().await?;
            self.checkpoint_some().await?;
        }
        Ok(())
    }

    /// Waits until there may be something to do, and returns the call if that is one.
    async fn wait_for_work(
        &mut self,
        ticks: &mut Ticks,
        calls: &mut mpsc::Receiver<LeaseCall>,
    ) -> Option<LeaseCall> {
        let idle = self.idle_time();

        // While writes are due, take a call only if it can be answered without a pause.
        if idle == Some(Duration::ZERO) {
            return if runtime::now() >= self.answer_at { calls.try_recv().ok() } else { None };
        }

        tokio::select! {
            biased;
            Some(call) = calls.recv() => Some(call),
            () = self.context.state.leases_changed() => None,
            () = ticks.next() => None,
            () = tokio::time::sleep(idle.unwrap_or_default()), if idle.is_some() => None,
        }
    }

    /// Waits for the next round of answers, and returns `first` with all calls that wait by then.
    async fn collect_batch(
        &mut self,
        first: LeaseCall,
        calls: &mut mpsc::Receiver<LeaseCall>,
    ) -> Vec<LeaseCall> {
        tokio::time::sleep_until(self.answer_at).await;

        let mut batch = vec![first];
        while let Ok(call) = calls.try_recv() {
            batch.push(call);
        }

        let queries: usize = batch.iter().map(|call| call.queries.len()).sum();
        self.answer_at = runtime::now() + PAUSE_MAX.min(PAUSE_PER_QUERY * queries as u32);
        batch
    }

    /// Reports whether leases may be expired and checkpointed now. The leader's own writes have a
    /// budget for each tick, which shrinks as the disks fill (`raft/disk_guard.rs`).
    fn may_write(&self) -> bool {
        !self.is_paused && self.context.disk_guard.allows_housekeeping()
    }

    /// Ends some of the leases whose time is up, and charges the write to the budget of this tick.
    async fn expire_some(&mut self) -> Result<(), TermEnded> {
        let leases = self.deadlines.next_expired(self.clock.now(), EXPIRED_PER_COMMAND);
        if !leases.is_empty() {
            self.context.disk_guard.charge_housekeeping();
            self.write(ExpireLeases { leases }).await?;
            self.report_expired();
        }
        Ok(())
    }

    /// Counts the leases that have expired, and records those whose holders may ask why.
    fn report_expired(&mut self) {
        let expired = self.deadlines.take_unreported();
        let counter = &self.context.counters.leases_expired;
        counter.fetch_add(expired.len() as u64, Ordering::Relaxed);

        // The keys are left out, because whoever reads events may not be allowed to read keys.
        for ExpiredLease { id, ttl_millis, .. } in expired.iter().filter(|lease| lease.had_holder) {
            let ttl = Duration::from_millis(*ttl_millis);
            let text = format_args!("lease {id} expired: no keepalive arrived for {ttl:?}");
            if self.context.events.record_frequent(EventKind::LeaseExpired, text) {
                tracing::info!(event = EventKind::LeaseExpired.as_str(), "{text}");
            }
        }
    }

    /// Writes the next part of a checkpoint, if one is running or due. A checkpoint first queues
    /// all leases that have too much time in the log. Each call then writes some of that queue.
    async fn checkpoint_some(&mut self) -> Result<(), TermEnded> {
        let now = self.clock.now();
        if now >= self.checkpoint_at {
            self.deadlines.begin_checkpoint(now);

            // `now` is the age of this lessor, so the interval doubles until it reaches its bound.
            self.checkpoint_at = now + now.min(CHECKPOINT_INTERVAL_MILLIS);
        }

        let remaining = self.deadlines.next_to_checkpoint(now, CHECKPOINTED_PER_COMMAND);
        self.checkpoint(&remaining).await
    }

    /// Reports whether keepalives can be served. If not, the lessor must stop even if the term goes
    /// on. Otherwise it would expire leases whose holders had no way to keep them alive.
    fn leads_a_quorum(&self) -> bool {
        self.context.raft.is_leader() && self.context.peers.is_acknowledged()
    }

    /// Returns the time until the next step is due; `None` without leases.
    fn idle_time(&mut self) -> Option<Duration> {
        let next_due = self.deadlines.next_due()?;
        let now = self.clock.now();
        let until = |due: u64| Duration::from_millis(due.saturating_sub(now));

        let idle = if !self.may_write() {
            Duration::MAX
        } else if next_due <= now {
            Duration::ZERO
        } else {
            until(self.checkpoint_at).min(until(next_due) + EXPIRY_DELAY)
        };

        // Wake up even without work. `LeaseClock` takes a longer gap between two reads for a
        // suspension of the process, and would not count all of it.
        Some(idle.min(LeaseClock::READ_INTERVAL))
    }

    /// Keeps the leases of `calls` alive and reports their times, if a quorum confirms the leader.
    async fn answer(&mut self, calls: Vec<LeaseCall>) -> Result<(), TermEnded> {
        // Count the renewed time from before the confirmation. A successor may begin as soon as the
        // quorum has answered, and could end a lease before a deadline that is counted from later.
        let received = self.clock.now();
        let deadline = self.context.peers.deadline(CONFIRM_DEADLINE);
        match tokio::time::timeout(deadline, self.context.raft.confirm()).await {
            Ok(Ok(Some(confirmation))) if confirmation.term == self.term => {}
            // This replica leads in another term, or has halted.
            Ok(Ok(Some(_)) | Err(_)) => return Err(TermEnded),
            // No confirmation in time. Dropping the calls tells their senders to ask again.
            Ok(Ok(None)) | Err(_) => return Ok(()),
        }
        self.adopt_changes()?;

        // During a migration, every lease has its full time left.
        let queries = calls.iter().flat_map(|call| &call.queries);
        let renewals = queries.filter(|query| query.renew || self.is_paused);
        let renewed: Vec<LeaseId> = renewals.map(|query| query.lease).collect();
        self.restore_checkpointed(&renewed).await?;
        for lease in renewed {
            self.deadlines.renew(lease, received);
        }

        let now = self.clock.now();
        for LeaseCall { queries, reply } in calls {
            let times = |query: &LeaseQuery| {
                let times = self.deadlines.times(query.lease, now)?;
                Some(LeaseTimes { is_paused: self.is_paused, ..times })
            };
            let _ = reply.send(queries.iter().map(times).collect());
        }
        Ok(())
    }

    /// Gives the leases that were checkpointed their full time in the log.
    async fn restore_checkpointed(&mut self, leases: &[LeaseId]) -> Result<(), TermEnded> {
        let mut full = Vec::new();
        for lease in leases.iter().filter(|lease| self.deadlines.is_checkpointed(**lease)) {
            // Only the time to live is needed, which is the same at any time.
            if let Some(times) = self.deadlines.times(*lease, 0) {
                full.push((*lease, times.ttl_millis));
            }
        }
        full.sort_unstable();
        full.dedup();

        self.checkpoint(&full).await?;
        for (lease, _) in full {
            self.deadlines.record_restored(lease);
        }
        Ok(())
    }

    /// Writes the remaining milliseconds of these leases to the log.
    async fn checkpoint(&mut self, remaining: &[(LeaseId, u64)]) -> Result<(), TermEnded> {
        for remaining in remaining.chunks(CHECKPOINTED_PER_COMMAND) {
            self.write(CheckpointLeases { remaining: remaining.to_vec() }).await?;
        }
        Ok(())
    }

    /// Writes a decision, and waits until it is applied or the term has ended.
    ///
    /// It never gives up within the term. That would start a new lessor in the same term, which
    /// could acknowledge a keepalive while this write is still on its way to end the lease.
    async fn write(&mut self, command: impl Into<Command>) -> Result<(), TermEnded> {
        let command = LoggedCommand::repeatable(command);
        let mut writing = std::pin::pin!(self.writer.write_in_term(self.term, &command));

        // The timeout does not end the write. It only interrupts the wait to check the term.
        loop {
            match tokio::time::timeout(RETRY_INTERVAL, &mut writing).await {
                Ok(Ok(Some(_))) => return Ok(()),
                Ok(_) => return Err(TermEnded),
                Err(_) if self.context.raft.term() > self.term => return Err(TermEnded),
                Err(_) => {}
            }
        }
    }

    /// Adopts leases that were granted or have ended. Fails if a new lessor must read all leases:
    /// a migration has begun or ended, or a change was lost.
    fn adopt_changes(&mut self) -> Result<(), TermEnded> {
        if self.is_paused != self.context.state.is_migrating() {
            return Err(TermEnded);
        }

        let skipped = self.context.clocks.cluster.take_skipped();
        let changes = self.context.state.take_lease_changes().ok_or(TermEnded)?;
        let now = self.clock.now();
        for (lease, row) in changes {
            let row = row.as_ref().map(LeaseRow::decode).transpose().map_err(|_| TermEnded)?;
            self.deadlines.update(lease, row, now);
        }

        // Time that a test has skipped passes last, so that it counts for the new leases, too.
        self.clock.skip(skipped);
        Ok(())
    }
}

/// Gives each lease its time in the log, counted from the start of a [`LeaseClock`].
fn read_leases(view: &View) -> storage::Result<LeaseDeadlines> {
    let mut deadlines = LeaseDeadlines::with_capacity(view.metadata().leases as usize);

    // The rows of leases share their table with those of sessions.
    let Range { start, end } = leases::rows_after(None);
    for row in view.rows(Table::System, Bound::Included(&start), Bound::Excluded(&end))? {
        let (key, row) = row?;
        let Some(lease) = leases::lease_of(&key) else { continue };
        deadlines.inherit(lease, LeaseRow::decode(&row)?);
    }
    Ok(deadlines)
}
