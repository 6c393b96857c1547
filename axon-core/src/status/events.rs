//! The latest events of this replica, for people, kept in memory.
//!
//! An event is recorded where it happens: an election, a leadership transfer with its reason, a
//! full disk.
//!
//! * Numbers start at 1 with each start of the replica, which `boot` identifies, and grow by one.
//! * Recording never waits for a reader and never fails.
//! * No decision depends on events.

use crate::runtime::{self, LogRateLimiter, lock};
use crate::types::Member;
use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Mutex;

/// The number of retained events.
pub const EVENTS_MAX: usize = 1_024;
/// How many of them may be [frequent](EventKind::is_frequent) ones, which would displace the rest.
const FREQUENT_MAX: usize = 256;

/// The kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EventKind {
    /// This replica started an election.
    ElectionStarted,
    /// A new leader was elected.
    LeaderElected,
    /// This replica is no longer the leader.
    LeadershipLost,
    /// This replica transferred leadership; the text says why.
    LeadershipHandedOver,
    /// Too few voters are reachable for a decision.
    QuorumLost,
    /// Enough voters are reachable again.
    QuorumBack,
    /// A member stopped answering.
    MemberUnreachable,
    /// A member answers again.
    MemberBack,
    /// A member's wall clock differs from this replica's by seconds or more.
    ClockSkew,
    /// A member's wall clock agrees with this replica's again.
    ClockBack,
    /// A joining node became a learner.
    MemberJoined,
    /// A learner became a voter.
    MemberPromoted,
    /// A voter gave up its vote, and stays a member.
    MemberDemoted,
    /// The cluster changed its membership by itself, or raised its version; the text says how.
    MembershipAdjusted,
    /// A member was removed.
    MemberRemoved,
    /// A member changed its address.
    MemberMoved,
    /// A snapshot was sent to a member.
    SnapshotSent,
    /// A snapshot was installed here.
    SnapshotInstalled,
    /// The log was purged up to its retention limit.
    LogPurged,
    /// The history was compacted early, because the disks are nearly full.
    HistoryShortened,
    /// The disk has too little free space: writes are handled by others, or rejected.
    DiskLow,
    /// The disk has free space again, or responds again.
    DiskBack,
    /// Syncs of the log take too long, or one does not return.
    DiskSlow,
    /// The checkpoint was read and verified.
    Scrubbed,
    /// A state is damaged or differs from the majority's, or no majority agrees.
    StateDiffers,
    /// This replica's state is wrong: it halts and rejoins as a new node, or it has rejoined.
    Quarantined,
    /// Two processes run with the same identity, from copies of one data directory: one of them
    /// halts.
    DuplicateIdentity,
    /// A handle in this process lost its lease; the text says why.
    LeaseLost,
    /// This replica, as the leader, expired a lease whose keepalives had stopped.
    LeaseExpired,
    /// A client of this replica's server changed the cluster's settings; the text says who.
    SettingsChanged,
    /// The dashboard's webhook did not accept an alert of this replica's server.
    AlertFailed,
}

impl EventKind {
    /// Returns the name shown to people and programs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ElectionStarted => "election_started",
            Self::LeaderElected => "leader_elected",
            Self::LeadershipLost => "leadership_lost",
            Self::LeadershipHandedOver => "leadership_handed_over",
            Self::QuorumLost => "quorum_lost",
            Self::QuorumBack => "quorum_back",
            Self::MemberUnreachable => "node_unreachable",
            Self::MemberBack => "node_back",
            Self::ClockSkew => "clock_skew",
            Self::ClockBack => "clock_back",
            Self::MemberJoined => "joined",
            Self::MemberPromoted => "promoted",
            Self::MemberDemoted => "demoted",
            Self::MembershipAdjusted => "membership_adjusted",
            Self::MemberRemoved => "removed",
            Self::MemberMoved => "moved",
            Self::SnapshotSent => "snapshot_sent",
            Self::SnapshotInstalled => "snapshot_installed",
            Self::LogPurged => "purged",
            Self::HistoryShortened => "history_shortened",
            Self::DiskLow => "disk_low",
            Self::DiskBack => "disk_back",
            Self::DiskSlow => "disk_slow",
            Self::Scrubbed => "scrubbed",
            Self::StateDiffers => "state_differs",
            Self::Quarantined => "quarantined",
            Self::DuplicateIdentity => "duplicate_identity",
            Self::LeaseLost => "lease_lost",
            Self::LeaseExpired => "lease_expired",
            Self::SettingsChanged => "settings_changed",
            Self::AlertFailed => "alert_failed",
        }
    }

    /// Reports whether clients can cause any number of such events.
    const fn is_frequent(self) -> bool {
        matches!(self, Self::LeaseLost | Self::LeaseExpired)
    }
}

/// An event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// Its number since the replica started, from 1.
    pub seq: u64,
    /// Its time on the wall clock, in milliseconds since 1970.
    pub time_millis: u64,
    /// Its kind.
    pub kind: EventKind,
    /// The name of the member that it is about, if it names one.
    pub member: Option<String>,
    /// The term of an election or a change of leadership.
    pub term: Option<u64>,
    /// A description for people. Its wording may change.
    pub text: String,
}

impl Event {
    /// Creates an event. Its number and its time are 0 until a replica records it.
    pub fn new(kind: EventKind, text: impl Into<String>) -> Self {
        Self { seq: 0, time_millis: 0, kind, member: None, term: None, text: text.into() }
    }

    pub(crate) fn about<'a>(self, member: impl Into<Option<&'a Member>>) -> Self {
        Self { member: member.into().map(|member| member.name.clone()), ..self }
    }

    pub(crate) fn in_term(self, term: u64) -> Self {
        Self { term: Some(term), ..self }
    }
}

/// Events of one start of a replica, as [`Cluster::events`](crate::Cluster::events) returns them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecentEvents {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// Identifies the start by its time, in milliseconds since 1970.
    pub boot: u64,
}

/// The latest events of one replica.
#[derive(Debug)]
pub struct EventBuffer {
    boot: u64,
    ring: Mutex<EventRing>,
    frequent: LogRateLimiter<EventKind>,
}

#[derive(Debug, Default)]
struct EventRing {
    /// The number of the latest event.
    last: u64,
    events: VecDeque<Event>,
}

impl Default for EventBuffer {
    fn default() -> Self {
        Self {
            boot: runtime::wall_clock_millis(),
            ring: Mutex::default(),
            frequent: LogRateLimiter::default(),
        }
    }
}

impl EventBuffer {
    /// Identifies this start of the replica by its time, in milliseconds since 1970.
    #[must_use]
    pub const fn boot(&self) -> u64 {
        self.boot
    }

    /// Records and logs an event that has only a text.
    pub fn record(&self, kind: EventKind, text: impl Into<String>) {
        self.add(Event::new(kind, text));
    }

    /// Records and logs an event.
    pub fn add(&self, event: Event) {
        tracing::info!(event = event.kind.as_str(), "{}", event.text);
        self.push(event);
    }

    /// Records an event that clients can cause, unless there have just been many. Returns whether
    /// it was recorded. Logs nothing.
    pub(crate) fn record_frequent(&self, kind: EventKind, text: impl Display) -> bool {
        let Some(omitted) = self.frequent.allow(kind) else { return false };
        let text = match omitted {
            0 => text.to_string(),
            _ => format!("{text} ({omitted} such events before it were omitted)"),
        };

        let mut ring = lock(&self.ring);
        let is_frequent = |event: &Event| event.kind.is_frequent();
        if ring.events.iter().filter(|event| is_frequent(event)).count() >= FREQUENT_MAX
            && let Some(oldest) = ring.events.iter().position(is_frequent)
        {
            ring.events.remove(oldest);
        }
        drop(ring);

        self.push(Event::new(kind, text));
        true
    }

    fn push(&self, event: Event) {
        let mut ring = lock(&self.ring);
        ring.last += 1;
        let event = Event { seq: ring.last, time_millis: runtime::wall_clock_millis(), ..event };
        if ring.events.len() == EVENTS_MAX {
            ring.events.pop_front();
        }
        ring.events.push_back(event);
    }

    /// Returns the retained events after number `after`, oldest first. If the first one's number is
    /// greater than `after + 1`, the events in between are gone.
    #[must_use]
    pub fn after(&self, after: u64) -> Vec<Event> {
        let ring = lock(&self.ring);
        ring.events.iter().filter(|event| event.seq > after).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_the_latest_events_and_numbers_them() {
        let events = EventBuffer::default();
        for number in 0..EVENTS_MAX + 3 {
            events.record(EventKind::DiskLow, format!("{number}"));
        }

        let kept = events.after(0);
        assert_eq!((kept.len(), kept[0].seq), (EVENTS_MAX, 4));
        let newest = events.after(EVENTS_MAX as u64 + 2);
        assert_eq!(newest.iter().map(|event| event.text.as_str()).collect::<Vec<_>>(), ["1026"]);
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_events_do_not_displace_the_others() {
        let events = EventBuffer::default();
        events.record(EventKind::QuorumLost, "");
        for _ in 0..2 * EVENTS_MAX {
            assert!(events.record_frequent(EventKind::LeaseExpired, ""));
            tokio::time::advance(std::time::Duration::from_secs(1)).await;
        }

        let kept = events.after(0);
        assert_eq!((kept.len(), kept[0].kind), (1 + FREQUENT_MAX, EventKind::QuorumLost));
    }
}
