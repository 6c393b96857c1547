//! Turns changes of the Raft status and of the peers into events.
//!
//! A task observes the replica at each tick, compares the result with the previous one, and records
//! the differences in [`EventBuffer`](crate::status::events::EventBuffer). Events that need an
//! explanation, such as a leadership transfer or a snapshot, are recorded where they are caused.
//! Guarantees:
//!
//! * The state at the start of the replica produces no events.
//! * Every election is detected, however short, by the vote that it leaves behind.
//! * Only the leader records changes of membership, once they are committed. So the events of all
//!   replicas together have each change once, even one that a leader completes for its predecessor.
//! * A member is reported as unreachable only after it was reachable, or had time to become so.
//!   Learners come and go, so only voters are reported.

use super::findings::CLOCK_SKEW_MILLIS;
use crate::names::run_flag;
use crate::raft::engine::types::StoredMembership;
use crate::raft::reader::LeaderTerm;
use crate::replica::context::ReplicaContext;
use crate::runtime;
use crate::status::Quorum;
use crate::status::events::{Event, EventKind};
use crate::types::{Member, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// How long a member may take to answer for the first time before it counts as unreachable.
const FIRST_REPLY_WITHIN: Duration = Duration::from_secs(3);
/// Purges of the log are recorded at most this often.
const PURGE_EVENT_INTERVAL: Duration = Duration::from_mins(1);

/// The members and the voters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct MemberSet {
    members: BTreeMap<u64, Member>,
    voters: BTreeSet<u64>,
}

/// The state of the replica and its peers at one moment.
#[derive(Debug, Clone)]
struct ReplicaSample {
    at: Instant,
    myself: u64,
    /// The last term in which this replica voted for itself.
    campaigned: Option<u64>,
    leader: Option<LeaderTerm>,
    quorum: Quorum,
    /// The committed membership; `None` while a change of it is in progress.
    membership: Option<MemberSet>,
    /// The membership at the end of the log. The first leader is elected before any is committed.
    latest_membership: Option<MemberSet>,
    /// The members that have answered, each with whether it is alive or a ping has failed since.
    answered: BTreeMap<u64, bool>,
    /// How far their wall clocks are ahead, in milliseconds.
    clock_offsets: BTreeMap<u64, i64>,
    /// The index of the last purged entry.
    purged: Option<u64>,
}

impl ReplicaSample {
    fn leader_id(&self) -> Option<u64> {
        self.leader.map(|leader| leader.id.0)
    }
}

#[derive(Debug)]
struct EventDetector {
    last: ReplicaSample,
    /// Members that have not answered yet, with the time at which they were first observed.
    awaited: BTreeMap<u64, Instant>,
    /// Members that were reported as unreachable.
    unreachable: BTreeSet<u64>,
    /// Members whose wall clock was reported to differ.
    skewed: BTreeSet<u64>,
    purge_recorded: Option<Instant>,
}

/// Detects and records the events from this call on, until the replica stops.
pub(crate) fn run(context: Arc<ReplicaContext>) -> impl Future<Output = ()> {
    // Not an `async fn`, which would take its first observation only when it is first polled.
    let event_detector = EventDetector::new(observe(&context));
    detect(context, event_detector)
}

async fn detect(context: Arc<ReplicaContext>, mut event_detector: EventDetector) {
    let mut ticks = context.ticks.clone();
    loop {
        ticks.next().await;
        let now = observe(&context);

        if now.leader.is_some() && now.leader_id() != event_detector.last.leader_id() {
            context.counters.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        for event in event_detector.compare(now) {
            let kind = event.kind;
            if kind == EventKind::ElectionStarted {
                context.counters.elections.fetch_add(1, Ordering::Relaxed);
            }
            context.events.add(event);
            if kind == EventKind::QuorumLost {
                log_silent_members(&context);
            }
        }
    }
}

/// Logs where the silent members were expected. If all members have moved at once, they find each
/// other only when an operator gives the new address of one of them.
fn log_silent_members(context: &ReplicaContext) {
    let peers = &context.peers;
    let silent = context.raft.members().into_iter().filter(|entry| !peers.is_alive(entry.id));
    let addresses =
        silent.map(|entry| format!("{} at {}", entry.member.name, peers.address_of(&entry)));
    let addresses = addresses.collect::<Vec<_>>().join(", ");

    tracing::warn!(
        "no answer from {addresses}; if they have moved, restart this node with {} and the new peer \
         address of any of them",
        run_flag("join")
    );
}

fn observe(context: &ReplicaContext) -> ReplicaSample {
    let peers = &context.peers;
    let metrics = context.raft.metrics();
    let vote = &metrics.vote.leader_id;

    // A member has a clock offset once it has answered a ping.
    let listed = metrics.membership_config.membership().nodes().map(|(id, _)| *id);
    let clock_offsets: BTreeMap<u64, i64> =
        listed.filter_map(|id| Some((id, peers.report(NodeId(id))?.clock_offset_millis))).collect();

    // A report can expire although no ping has failed, because learners rarely ping each other. A
    // new voter with such a report counts like one that has yet to answer.
    let mut answered = BTreeMap::new();
    for id in clock_offsets.keys().copied().map(NodeId) {
        let is_alive = peers.is_alive(id);
        if is_alive || peers.is_unreachable(id) {
            answered.insert(id.0, is_alive);
        }
    }

    // A joining replica goes through memberships of the past, whose voters it has not pinged.
    let mut quorum = peers.quorum();
    quorum.lost &= context.raft.has_joined();

    // It also hears of the leader before it has the membership with the leader's name.
    let is_named = |id: NodeId| metrics.membership_config.membership().get_node(&id.0).is_some();
    let leader = context.raft.leadership(&metrics);

    ReplicaSample {
        at: runtime::now(),
        myself: metrics.id,
        campaigned: (vote.voted_for == metrics.id).then_some(vote.term),
        leader: leader.filter(|leader| is_named(leader.id) || context.raft.has_joined()),
        quorum,
        membership: member_set(&metrics.committed_membership_config),
        latest_membership: member_set(&metrics.membership_config),
        answered,
        clock_offsets,
        purged: metrics.purged.as_ref().map(|purged| purged.index),
    }
}

/// Returns `None` for a joint configuration.
fn member_set(stored: &StoredMembership) -> Option<MemberSet> {
    let membership = stored.membership();
    let [voters] = membership.get_joint_config().as_slice() else { return None };
    let members = membership.nodes().map(|(id, member)| (*id, member.clone()));
    Some(MemberSet { members: members.collect(), voters: voters.clone() })
}

impl EventDetector {
    fn new(first: ReplicaSample) -> Self {
        let mut event_detector = Self {
            last: first,
            awaited: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            skewed: BTreeSet::new(),
            purge_recorded: None,
        };

        // Learn the initial state, and discard its events. A skewed clock is still reported later.
        event_detector.compare(event_detector.last.clone());
        event_detector.skewed.clear();
        event_detector
    }

    /// Returns the events between the last observation and `now`.
    fn compare(&mut self, mut now: ReplicaSample) -> Vec<Event> {
        let mut events = Vec::new();
        self.detect_elections(&now, &mut events);
        self.detect_quorum_change(&now, &mut events);

        // Skip a joint configuration: the membership after it is compared with the one before.
        if now.membership.is_none() {
            now.membership.clone_from(&self.last.membership);
        }
        self.detect_membership_changes(&now, &mut events);
        self.detect_reachability_changes(&now, &mut events);
        self.detect_clock_skew(&now, &mut events);
        self.detect_purge(&mut now, &mut events);

        self.last = now;
        events
    }

    /// Looks `id` up in any membership that is known.
    fn member<'a>(&'a self, now: &'a ReplicaSample, id: u64) -> Option<&'a Member> {
        let memberships = [&now.membership, &self.last.membership, &now.latest_membership];
        memberships.into_iter().flatten().find_map(|membership| membership.members.get(&id))
    }

    /// Describes `id` by its name, if that is known.
    fn name(&self, now: &ReplicaSample, id: u64) -> String {
        match self.member(now, id) {
            Some(member) => name_and_id(id, member),
            None => format!("id {id}"),
        }
    }

    fn detect_elections(&self, now: &ReplicaSample, events: &mut Vec<Event>) {
        if let Some(term) = now.campaigned
            && Some(term) > self.last.campaigned
        {
            let text = format!("this replica started an election in term {term}");
            events.push(Event::new(EventKind::ElectionStarted, text).in_term(term));
        }

        if now.leader == self.last.leader {
            return;
        }
        if let Some(LeaderTerm { id, term }) = self.last.leader
            && id.0 == now.myself
        {
            let text =
                format!("this replica is no longer the leader; it was the leader in term {term}");
            events.push(Event::new(EventKind::LeadershipLost, text).in_term(term));
        }
        if let Some(LeaderTerm { id, term }) = now.leader {
            let text = format!("{} became leader in term {term}", self.name(now, id.0));
            let leader = self.member(now, id.0);
            events.push(Event::new(EventKind::LeaderElected, text).about(leader).in_term(term));
        }
    }

    fn detect_quorum_change(&self, now: &ReplicaSample, events: &mut Vec<Event>) {
        let Quorum { alive, needed, voters, lost } = now.quorum;
        if lost == self.last.quorum.lost {
            return;
        }

        let kind = if lost { EventKind::QuorumLost } else { EventKind::QuorumBack };
        let text = format!("{alive} of {voters} voters are reachable, and {needed} are needed");
        events.push(Event::new(kind, text));
    }

    fn detect_membership_changes(&self, now: &ReplicaSample, events: &mut Vec<Event>) {
        let is_leader = now.leader_id() == Some(now.myself);
        let (Some(before), Some(after)) = (&self.last.membership, &now.membership) else { return };

        // The first membership of a new cluster contains its first node, which did not join.
        if is_leader && !before.members.is_empty() {
            membership_events(before, after, events);
        }
    }

    fn detect_reachability_changes(&mut self, now: &ReplicaSample, events: &mut Vec<Event>) {
        let none = MemberSet::default();
        let MemberSet { members, voters } = now.membership.as_ref().unwrap_or(&none);
        self.awaited.retain(|id, _| voters.contains(id));
        self.unreachable.retain(|id| members.contains_key(id));

        for (id, member) in members {
            let is_watched = voters.contains(id) || self.unreachable.contains(id);
            if *id == now.myself || !is_watched {
                continue;
            }

            self.update_awaited(now, *id);
            let alive = self.counts_as_alive(now, *id);
            if !alive && self.unreachable.insert(*id) {
                let text = format!("{} is unreachable", name_and_id(*id, member));
                events.push(Event::new(EventKind::MemberUnreachable, text).about(member));
            } else if alive && self.unreachable.remove(id) {
                let text = format!("{} is reachable again", name_and_id(*id, member));
                events.push(Event::new(EventKind::MemberBack, text).about(member));
            }
        }
    }

    /// Starts or ends the wait for the first answer of `id`.
    fn update_awaited(&mut self, now: &ReplicaSample, id: u64) {
        if now.answered.contains_key(&id) {
            self.awaited.remove(&id);
        } else {
            self.awaited.entry(id).or_insert(now.at);
        }
    }

    /// Reports whether `id` is alive, or has not had the time to answer yet.
    fn counts_as_alive(&self, now: &ReplicaSample, id: u64) -> bool {
        if let Some(alive) = now.answered.get(&id) {
            return *alive;
        }

        // A member that has moved must answer anew. If it was unreachable, it stays so until then.
        let since = self.awaited.get(&id).copied().unwrap_or(now.at);
        now.at - since < FIRST_REPLY_WITHIN && !self.unreachable.contains(&id)
    }

    /// A skewed clock is in sync again below half of the limit.
    fn detect_clock_skew(&mut self, now: &ReplicaSample, events: &mut Vec<Event>) {
        for (&id, offset) in &now.clock_offsets {
            let millis = offset.unsigned_abs();
            if millis >= CLOCK_SKEW_MILLIS && self.skewed.insert(id) {
                let name = self.name(now, id);
                let seconds = millis / 1_000;
                let direction = if *offset > 0 { "ahead of" } else { "behind" };
                let text =
                    format!("the clock on {name} is {seconds} s {direction} this replica's clock");
                events.push(Event::new(EventKind::ClockSkew, text));
            } else if millis < CLOCK_SKEW_MILLIS / 2 && self.skewed.remove(&id) {
                let text = format!("the clock on {} is in sync again", self.name(now, id));
                events.push(Event::new(EventKind::ClockBack, text));
            }
        }
    }

    fn detect_purge(&mut self, now: &mut ReplicaSample, events: &mut Vec<Event>) {
        if now.purged <= self.last.purged {
            return;
        }

        // Too soon for another event. Keep the old index, so that a later comparison reports it.
        if self.purge_recorded.is_some_and(|last| now.at - last < PURGE_EVENT_INTERVAL) {
            now.purged = self.last.purged;
            return;
        }

        self.purge_recorded = Some(now.at);
        let upto = now.purged.unwrap_or_default();
        events.push(Event::new(
            EventKind::LogPurged,
            format!("the log was purged up to entry {upto}"),
        ));
    }
}

fn name_and_id(id: u64, member: &Member) -> String {
    format!("{} (id {id})", member.name)
}

/// Adds the events for the change of the membership from `before` to `after`.
fn membership_events(before: &MemberSet, after: &MemberSet, events: &mut Vec<Event>) {
    let removed: Vec<(&u64, &Member)> =
        before.members.iter().filter(|(id, _)| !after.members.contains_key(id)).collect();
    let mut replaced = BTreeSet::new();

    for (id, member) in &after.members {
        let is_promoted = after.voters.contains(id) && !before.voters.contains(id);
        let is_demoted = before.voters.contains(id) && !after.voters.contains(id);
        let (kind, what) = match before.members.get(id) {
            _ if is_demoted => (EventKind::MemberDemoted, "is no longer a voter"),
            _ if is_promoted => (EventKind::MemberPromoted, "was promoted to voter"),
            None => (EventKind::MemberJoined, "joined as a learner"),
            Some(known) => {
                events.extend(move_event(*id, known, member));
                continue;
            }
        };

        // A removed member of the same name was replaced, and gets no event of its own.
        let mut text = format!("{} {what}", name_and_id(*id, member));
        for (former, _) in removed.iter().filter(|(_, removed)| removed.name == member.name) {
            text = format!("{text}, in place of id {former}");
            replaced.insert(**former);
        }
        events.push(Event::new(kind, text).about(member));
    }

    for (id, member) in removed {
        if !replaced.contains(id) {
            let text = format!("{} was removed", name_and_id(*id, member));
            events.push(Event::new(EventKind::MemberRemoved, text).about(member));
        }
    }
}

/// Returns the event for a member whose peer address, or else whose client address, has changed.
fn move_event(id: u64, before: &Member, after: &Member) -> Option<Event> {
    let addresses =
        [(&before.peer_address, &after.peer_address), (&before.address, &after.address)];
    let (from, to) = addresses.into_iter().find(|(from, to)| from != to)?;
    let text = format!("{} moved from {from:?} to {to:?}", name_and_id(id, after));
    Some(Event::new(EventKind::MemberMoved, text).about(after))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn member(name: &str, peer_address: &str) -> Member {
        Member {
            name: name.into(),
            peer_address: peer_address.into(),
            cluster_version: 1,
            ..Member::default()
        }
    }

    fn member_set(members: &[(u64, &str)], voters: &[u64]) -> MemberSet {
        let members = members.iter().map(|(id, name)| (*id, member(name, &format!("n{id}"))));
        MemberSet { members: members.collect(), voters: voters.iter().copied().collect() }
    }

    fn leader_in_term(id: u64, term: u64) -> LeaderTerm {
        LeaderTerm { id: NodeId(id), term }
    }

    fn start() -> ReplicaSample {
        ReplicaSample {
            at: runtime::now(),
            myself: 1,
            campaigned: Some(4),
            leader: None,
            quorum: Quorum { alive: 2, needed: 2, voters: 3, lost: false },
            membership: Some(member_set(&[(1, "a"), (2, "b"), (3, "c")], &[1, 2, 3])),
            latest_membership: None,
            answered: BTreeMap::from([(2, true)]),
            clock_offsets: BTreeMap::new(),
            purged: Some(7),
        }
    }

    fn texts(events: Vec<Event>) -> Vec<String> {
        events
            .into_iter()
            .map(|Event { kind, text, .. }| format!("{}: {text}", kind.as_str()))
            .collect()
    }

    #[test]
    fn the_initial_state_and_unchanged_states_produce_no_events() {
        let mut event_detector = EventDetector::new(start());
        assert_eq!(texts(event_detector.compare(start())), [""; 0]);

        let led =
            ReplicaSample { campaigned: Some(5), leader: Some(leader_in_term(1, 5)), ..start() };
        let elected = [
            "election_started: this replica started an election in term 5",
            "leader_elected: a (id 1) became leader in term 5",
        ];
        let events = event_detector.compare(led.clone());
        assert_eq!((events[1].member.as_deref(), events[1].term), (Some("a"), Some(5)));
        assert_eq!(texts(events), elected);
        assert_eq!(texts(event_detector.compare(led)), [""; 0]);

        let lost =
            ReplicaSample { campaigned: None, leader: Some(leader_in_term(2, 6)), ..start() };
        let deposed = [
            "leadership_lost: this replica is no longer the leader; it was the leader in term 5",
            "leader_elected: b (id 2) became leader in term 6",
        ];
        assert_eq!(texts(event_detector.compare(lost)), deposed);
    }

    #[test]
    fn the_first_leader_is_named_before_a_membership_is_committed() {
        let new =
            ReplicaSample { membership: None, latest_membership: start().membership, ..start() };
        let mut event_detector = EventDetector::new(new.clone());

        let events =
            event_detector.compare(ReplicaSample { leader: Some(leader_in_term(1, 4)), ..new });
        assert_eq!(texts(events), ["leader_elected: a (id 1) became leader in term 4"]);
    }

    #[test]
    fn a_member_is_unreachable_after_it_answered_or_had_time_to() {
        let mut event_detector = EventDetector::new(start());
        let silent = ReplicaSample { answered: BTreeMap::from([(2, false)]), ..start() };
        let gone = ["node_unreachable: b (id 2) is unreachable"];
        assert_eq!(texts(event_detector.compare(silent.clone())), gone);
        assert_eq!(texts(event_detector.compare(silent.clone())), [""; 0]);

        let later = ReplicaSample { at: start().at + FIRST_REPLY_WITHIN, ..silent };
        assert_eq!(
            texts(event_detector.compare(later)),
            ["node_unreachable: c (id 3) is unreachable"]
        );

        let back = ReplicaSample { answered: BTreeMap::from([(2, true), (3, true)]), ..start() };
        let back = texts(event_detector.compare(back));
        assert_eq!(
            back,
            ["node_back: b (id 2) is reachable again", "node_back: c (id 3) is reachable again"]
        );
    }

    #[test]
    fn a_clock_that_differs_is_reported_once() {
        let mut event_detector = EventDetector::new(start());
        let mut offset = |millis| {
            let clock_offsets = BTreeMap::from([(2, millis)]);
            texts(event_detector.compare(ReplicaSample { clock_offsets, ..start() }))
        };
        assert_eq!(offset(1_500), [""; 0]);
        assert_eq!(
            offset(-9_000),
            ["clock_skew: the clock on b (id 2) is 9 s behind this replica's clock"]
        );
        assert_eq!(offset(1_500), [""; 0]);
        assert_eq!(offset(0), ["clock_back: the clock on b (id 2) is in sync again"]);
    }

    #[test]
    fn the_leader_records_changes_of_membership() {
        let steps = [
            (
                member_set(&[(1, "a"), (2, "b"), (3, "c"), (4, "b")], &[1, 2, 3]),
                "joined: b (id 4) joined as a learner",
            ),
            (
                member_set(&[(1, "a"), (3, "c"), (4, "b")], &[1, 3, 4]),
                "promoted: b (id 4) was promoted to voter, in place of id 2",
            ),
            (member_set(&[(1, "a"), (4, "b")], &[1, 4]), "removed: c (id 3) was removed"),
        ];

        let mut leader =
            EventDetector::new(ReplicaSample { leader: Some(leader_in_term(1, 5)), ..start() });
        let mut follower =
            EventDetector::new(ReplicaSample { leader: Some(leader_in_term(2, 5)), ..start() });
        let mut last = start();
        for (membership, expected) in steps {
            let now = ReplicaSample { membership: Some(membership), ..start() };
            let in_progress =
                ReplicaSample { membership: None, leader: Some(leader_in_term(1, 5)), ..start() };
            assert_eq!(texts(leader.compare(in_progress)), [""; 0]);
            last = ReplicaSample { leader: Some(leader_in_term(1, 5)), ..now.clone() };
            assert_eq!(texts(leader.compare(last.clone())), [expected]);
            assert_eq!(
                texts(
                    follower.compare(ReplicaSample { leader: Some(leader_in_term(2, 5)), ..now })
                ),
                [""; 0]
            );
        }

        let mut moved = last.membership.clone().unwrap();
        moved.members.insert(4, member("b", "n9"));
        let moved = ReplicaSample { membership: Some(moved), ..last };
        assert_eq!(texts(leader.compare(moved)), [r#"moved: b (id 4) moved from "n4" to "n9""#]);
    }

    #[test]
    fn a_lost_quorum_has_the_numbers_and_purges_are_recorded_once_a_minute() {
        let mut event_detector = EventDetector::new(start());
        let lost = Quorum { alive: 1, needed: 2, voters: 3, lost: true };
        let gone = texts(event_detector.compare(ReplicaSample { quorum: lost, ..start() }));
        assert_eq!(gone, ["quorum_lost: 1 of 3 voters are reachable, and 2 are needed"]);
        let back = texts(event_detector.compare(start()));
        assert_eq!(back, ["quorum_back: 2 of 3 voters are reachable, and 2 are needed"]);

        let purged = |index, after| {
            let answered = BTreeMap::from([(2, true), (3, true)]);
            ReplicaSample { purged: Some(index), at: start().at + after, answered, ..start() }
        };
        let first = texts(event_detector.compare(purged(20, Duration::ZERO)));
        assert_eq!(first, ["purged: the log was purged up to entry 20"]);
        assert_eq!(texts(event_detector.compare(purged(30, PURGE_EVENT_INTERVAL / 2))), [""; 0]);
        let second = texts(event_detector.compare(purged(30, PURGE_EVENT_INTERVAL * 2)));
        assert_eq!(second, ["purged: the log was purged up to entry 30"]);
    }
}
