//! Gathers the evidence by which [`fencing`] decides whether a replica may serve, and publishes the
//! result.
//!
//! * The replica dials its own addresses until it has reached itself there. A copy reaches its
//!   original instead.
//! * It introduces itself at each configured address at which no live member is known. That keeps
//!   an empty node there from creating a cluster, and the handshake shows who is there.
//! * A voter asks who is at the address of each silent member. Only its own dials count, so that a
//!   rehearsal of a recovery elsewhere stops nobody.
//! * No round waits for an earlier one, so a silent address delays nothing else.
//! * A blocked replica stores where it has found other clusters, so a restart does not release it.

use crate::config::{Config, Origin};
use crate::deadlines::TICK;
use crate::error::StorageError;
use crate::fencing::{
    self, Claim, Evidence, Fence, Hold, INTRODUCTION_INTERVAL, Lineage, Observations, Occupant,
    Twin, Verdict,
};
use crate::raft::peers::message::PeerReply;
use crate::raft::peers::{PeerReport, is_majority};
use crate::raft::ticker::Ticks;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use crate::status::events::EventKind;
use crate::storage::identity::DataDir;
use crate::storage::identity::quarantine::Quarantine;
use crate::transport::rpc::Hello;
use crate::types::NodeId;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The checks of one replica.
pub(crate) struct FencingTask {
    context: Arc<ReplicaContext>,
    directory: Option<Arc<DataDir>>,
    claims: watch::Receiver<Option<Claim>>,
    archived_index: watch::Receiver<Option<u64>>,
    ticks: Ticks,
    started: Instant,
    seen: Observations,
    /// The dial to which each neighbor has last answered.
    answered: BTreeMap<String, Dial>,
    /// The addresses of silent members that are being dialed.
    dialed_members: BTreeSet<String>,
    /// The address of a successor that the directory has.
    stored_successor: Option<String>,
    probes: FuturesUnordered<BoxFuture<'static, ProbeResult>>,
    /// When the last round began, unless it had nothing to do.
    busy_round: Option<Instant>,
}

/// A dial that has ended.
#[derive(Clone, Copy)]
struct Dial {
    begun: Instant,
    /// The boot number that the member at the address had at that time.
    boot: Option<u64>,
}

enum ProbeResult {
    /// The addresses that `join` resolves to.
    Resolved(Vec<String>),
    Neighbor {
        address: String,
        begun: Instant,
        hello: Option<Hello>,
    },
    OwnAddress {
        address: String,
        found: Occupant,
    },
    SilentMember {
        address: String,
        answer: Option<(Hello, Option<Lineage>)>,
    },
}

/// Returns the fence with which a replica starts: the one that it had when it stopped.
pub(crate) fn stored_fence(config: &Config, directory: Option<&DataDir>) -> Fence {
    // A damaged file must not prevent the start: the first check finds the clusters that run.
    let stored = directory.and_then(|directory| directory.other_clusters().ok());
    let mut other_clusters = stored.unwrap_or_default();
    other_clusters.retain(|address| config.origin.addresses().contains(address));

    let reason = (!other_clusters.is_empty()).then(|| "another cluster was found".into());
    Fence { other_clusters, reason, hold: None }
}

impl FencingTask {
    /// Starts the first round. The fence of `context` must be the [stored](stored_fence) one.
    pub(crate) fn start(context: Arc<ReplicaContext>, directory: Option<Arc<DataDir>>) -> Self {
        let stored = context.fence.borrow().other_clusters.clone();
        let neighbors = stored.into_iter().map(|address| (address, Occupant::OtherCluster));

        let read = |directory: &DataDir| directory.successor(context.identity.cluster_id).ok()?;
        let successor = directory.as_deref().and_then(read);
        let silent_members = successor.iter().map(|address| (address.clone(), Occupant::Successor));
        let seen = Observations {
            neighbors: neighbors.collect(),
            silent_members: silent_members.collect(),
            ..Observations::default()
        };

        let mut task = Self {
            archived_index: context.peers.rollbacks().archived_index(),
            claims: context.claims.subscribe(),
            ticks: context.ticks.clone(),
            context,
            directory,
            started: runtime::now(),
            seen,
            answered: BTreeMap::new(),
            dialed_members: BTreeSet::new(),
            stored_successor: successor,
            probes: FuturesUnordered::new(),
            busy_round: None,
        };

        task.set_configured_neighbors();
        task.start_round();
        task
    }

    /// Waits until there is enough evidence for a verdict, and no twin. `on_wait` gets the reason
    /// while there is one.
    ///
    /// # Errors
    /// The quarantine of a replica that must halt.
    pub(crate) async fn first_check(
        &mut self,
        mut on_wait: impl FnMut(String),
    ) -> Result<(), Quarantine> {
        loop {
            match self.decide().await {
                Verdict::Halt(quarantine) => return Err(quarantine),
                Verdict::Held(Hold::Twin, reason) => on_wait(reason),
                Verdict::Pending(_) => {}
                _ => return Ok(()),
            }
            self.gather(runtime::now() + TICK).await;
        }
    }

    /// Continues the checks until the replica must halt, and returns its quarantine.
    pub(crate) async fn run(mut self) -> Quarantine {
        loop {
            // The ticks of a replica without peers are too rare for introductions.
            if let Some(begun) = self.busy_round {
                self.gather(begun + INTRODUCTION_INTERVAL).await;
            } else {
                tokio::select! {
                    () = self.ticks.next() => self.start_round(),
                    Ok(()) = self.claims.changed() => self.record_claim(),
                    Ok(()) = self.archived_index.changed() => {}
                }
            }

            if let Verdict::Halt(quarantine) = self.decide().await {
                return quarantine;
            }
        }
    }

    /// Waits for new evidence, but not beyond `deadline`. Starts the next round if it is due.
    async fn gather(&mut self, deadline: Instant) {
        tokio::select! {
            biased;
            Some(result) = self.probes.next() => self.record(result),
            Ok(()) = self.claims.changed() => self.record_claim(),
            () = sleep_until(deadline) => {}
        }

        if self.busy_round.is_none_or(|begun| begun.elapsed() >= INTRODUCTION_INTERVAL) {
            self.start_round();
        }
    }

    /// Judges the evidence, and publishes the verdict unless it is pending.
    async fn decide(&mut self) -> Verdict {
        self.observe_replica();
        let verdict = fencing::decide(
            &self.context.config,
            Evidence::Replica(&self.context.identity, &self.seen),
        );
        self.seen.claim = None;

        let (reason, hold) = match &verdict {
            Verdict::Allow => (None, None),
            Verdict::Blocked(reason) => (Some(reason.clone()), None),
            Verdict::Held(hold, reason) => (Some(reason.clone()), Some(*hold)),
            _ => return verdict,
        };

        let fence = Fence { other_clusters: self.seen.other_clusters(), reason, hold };
        let before = self.context.fence.send_replace(fence.clone());
        if let Verdict::Held(_, reason) = &verdict
            && hold != before.hold
        {
            tracing::error!("this replica does not serve: {reason}");
        }
        self.store(&before, &fence).await;
        verdict
    }

    fn observe_replica(&mut self) {
        let last_index = |id| {
            let report = health::report(&self.context, id).filter(PeerReport::is_alive)?;
            Some(report.pong.last_index)
        };
        let has_had_leader = self.context.peers.contact().last().is_some();
        let has_majority = !has_had_leader
            && is_majority(&self.context.raft.configs(), |id| self.context.peers.is_alive(id));
        let longest = || self.context.raft.voters().into_iter().filter_map(last_index).max();

        self.seen.voters_last_index = if self.context.raft.is_leader() {
            Some(health::progress(&self.context).last_index)
        } else {
            has_majority.then(longest).flatten()
        };
        self.seen.has_had_leader = has_had_leader;
        self.seen.archived_index = self.archived_index.borrow().unwrap_or(0);
        self.seen.progress = health::progress(&self.context);
        self.seen.running_for = self.started.elapsed();
        self.seen.member_count = self.context.raft.member_ids().len();
        self.seen.voter_count = self.context.raft.voter_count();
    }

    /// Stores what a restart must not forget, if it has changed.
    async fn store(&mut self, before: &Fence, fence: &Fence) {
        // While a replica is held, it is unknown whether other clusters block it as well.
        let was_held = before.hold.is_some();
        let may_have_changed = was_held || fence.blocking_clusters() != before.blocking_clusters();
        if may_have_changed && fence.hold.is_none() {
            let mut addresses = fence.blocking_clusters().cloned().unwrap_or_default();
            addresses.retain(|address| self.seen.neighbors[address] == Occupant::OtherCluster);

            let step = move |directory: &DataDir| directory.write_other_clusters(&addresses);
            write(self.directory.clone(), step).await;
        }

        let successor = self.seen.successor().cloned();
        if successor != self.stored_successor {
            self.stored_successor.clone_from(&successor);

            let own = self.context.identity.cluster_id;
            let step = move |directory: &DataDir| directory.write_successor(own, successor);
            write(self.directory.clone(), step).await;
        }
    }

    fn start_round(&mut self) {
        self.probe_own_addresses();
        self.probe_silent_members();

        let configured = self.context.config.origin.addresses();
        let has_names = matches!(self.context.config.origin, Origin::Join(_))
            && !configured.iter().all(|address| self.is_live_member(address));
        if has_names {
            let peers = self.context.peers.clone();
            let names = configured.to_vec();
            let resolving =
                async move { ProbeResult::Resolved(peers.resolve_others(&names).await) };
            self.probes.push(Box::pin(resolving));
        } else {
            self.set_configured_neighbors();
            self.probe_neighbors();
        }

        self.busy_round = (!self.probes.is_empty()).then(runtime::now);
    }

    fn probe_own_addresses(&mut self) {
        // A replica in memory has no directory that could be copied.
        if self.directory.is_none() || self.context.config.listen.is_none() {
            return;
        }

        let registered = self.context.raft.member(self.context.identity.node_id);
        let mut addresses = vec![self.context.peers.myself().peer_address.clone()];
        addresses.extend(registered.map(|entry| entry.member.peer_address));
        addresses.retain(|address| !address.is_empty());
        set_addresses(&mut self.seen.own_addresses, addresses);

        for (address, known) in &self.seen.own_addresses {
            if *known != Occupant::ThisProcess {
                let probe = probe_own_address(self.context.clone(), address.clone());
                self.probes.push(Box::pin(probe));
            }
        }
    }

    fn probe_silent_members(&mut self) {
        let mut addresses = Vec::from_iter(self.seen.successor().cloned());
        if self.context.raft.is_voter() {
            let members = self.context.raft.members();
            let silent = members.iter().filter(|entry| !self.context.peers.is_alive(entry.id));
            addresses.extend(silent.map(|entry| self.context.peers.address_of(entry)));
        }
        addresses.retain(|address| !address.is_empty());
        set_addresses(&mut self.seen.silent_members, addresses.clone());

        addresses.retain(|address| self.dialed_members.insert(address.clone()));
        for address in addresses {
            let peers = self.context.peers.clone();
            self.probes.push(Box::pin(async move {
                let answer = peers.ask_lineage(&address).await;
                ProbeResult::SilentMember { address, answer }
            }));
        }
    }

    fn set_configured_neighbors(&mut self) {
        let own_address = &self.context.peers.myself().peer_address;
        let others =
            self.context.config.origin.addresses().iter().filter(|other| *other != own_address);
        self.set_neighbors(others.cloned().collect());
    }

    fn set_neighbors(&mut self, addresses: Vec<String>) {
        self.answered.retain(|address, _| addresses.contains(address));
        set_addresses(&mut self.seen.neighbors, addresses);
    }

    fn probe_neighbors(&self) {
        let begun = runtime::now();

        for address in self.seen.neighbors.keys() {
            if self.has_same_occupant(address) {
                continue;
            }
            let address = address.clone();
            let peers = self.context.peers.clone();
            self.probes.push(Box::pin(async move {
                let hello = peers.introduce(&address).await;
                ProbeResult::Neighbor { address, begun, hello }
            }));
        }
    }

    /// Reports whether `address` is this replica's, or that of a member that answers pings there.
    fn is_live_member(&self, address: &str) -> bool {
        let peers = &self.context.peers;
        address == peers.myself().peer_address
            || peers.member_at(address).is_some_and(|id| peers.is_alive(id))
    }

    /// Reports whether the process that has last answered at `address` is known to be running.
    fn has_same_occupant(&self, address: &String) -> bool {
        match self.seen.neighbors[address] {
            Occupant::Member(id) => {
                let boot = self.answered.get(address).and_then(|dial| dial.boot);
                boot.is_some() && boot == self.boot_of(id)
            }
            // A name may soon resolve to another node, but what it has resolved to stays the same.
            Occupant::ThisProcess => !self.context.config.origin.addresses().contains(address),
            _ => false,
        }
    }

    /// Returns the boot number of the member `id`, if it is alive.
    fn boot_of(&self, id: NodeId) -> Option<u64> {
        self.context.peers.alive_report(id).map(|report| report.pong.boot)
    }

    fn record_claim(&mut self) {
        self.seen.claim.clone_from(&self.claims.borrow());
    }

    fn record(&mut self, result: ProbeResult) {
        match result {
            ProbeResult::Resolved(addresses) => {
                self.set_neighbors(addresses);
                self.probe_neighbors();
            }
            ProbeResult::Neighbor { address, begun, hello } => {
                self.record_neighbor(address, begun, hello.as_ref());
            }
            ProbeResult::OwnAddress { address, found } => {
                // An earlier dial may time out after a later one has reached this process.
                if let Some(known) = self.seen.own_addresses.get_mut(&address)
                    && *known != Occupant::ThisProcess
                {
                    *known = found;
                }
            }
            ProbeResult::SilentMember { address, answer } => {
                let found = match answer {
                    Some((hello, Some(theirs))) if self.is_successor(&address, &hello, theirs) => {
                        Occupant::Successor
                    }
                    Some((hello, _)) => self.occupant_with(&hello),
                    None => Occupant::Nobody,
                };
                self.dialed_members.remove(&address);
                self.seen.record_member(&address, found);
            }
        }
    }

    fn record_neighbor(&mut self, address: String, begun: Instant, hello: Option<&Hello>) {
        let is_outdated = self.answered.get(&address).is_some_and(|dial| dial.begun > begun);
        if is_outdated {
            return;
        }

        let found = hello.map_or(Occupant::Nobody, |hello| self.occupant_with(hello));
        let is_blocked = self.context.fence.borrow().reason.is_some();
        self.seen.record_neighbor(&address, found, is_blocked);

        let boot = if let Occupant::Member(id) = found { self.boot_of(id) } else { None };
        self.answered.insert(address, Dial { begun, boot });
    }

    /// Reports whether the node at `address` has taken the place of a member, for a later cluster.
    /// A standby comes and goes, so a rehearsal under another name may have its address by chance.
    fn is_successor(&self, address: &str, hello: &Hello, lineage: Lineage) -> bool {
        let member =
            self.context.peers.member_at(address).and_then(|id| self.context.raft.member(id));
        let is_chance =
            member.is_some_and(|entry| !entry.is_voter && entry.member.name != hello.name);
        lineage.succeeds(own_lineage(&self.context)) && !is_chance
    }

    /// Returns who has sent `hello`.
    fn occupant_with(&self, hello: &Hello) -> Occupant {
        let Some(cluster_id) = hello.cluster_id else { return Occupant::Empty };
        let Some(id) = hello.node_id else { return Occupant::Empty };

        if cluster_id != self.context.identity.cluster_id {
            let members = self.context.raft.members();
            let is_namesake = members.iter().any(|entry| entry.member.name == hello.name);
            let is_recreated = is_namesake && id == NodeId::FIRST;
            return if is_recreated { Occupant::Recreated } else { Occupant::OtherCluster };
        }

        // Two clusters that were created with the same id both begin with the same node id.
        match (id == self.context.identity.node_id, hello.name == self.context.identity.name) {
            (true, true) => Occupant::ThisProcess,
            (true, false) => Occupant::OtherCluster,
            (false, _) => Occupant::Member(id),
        }
    }
}

/// Runs `step` on a thread that may block. The replica is fenced whether that succeeds or not.
async fn write(
    directory: Option<Arc<DataDir>>,
    step: impl FnOnce(&DataDir) -> Result<(), StorageError> + Send + 'static,
) {
    let Some(directory) = directory else { return };
    if let Err(error) = runtime::blocking(move || step(&directory)).await {
        tracing::warn!("{error}");
    }
}

/// Makes `addresses` the keys of `occupants`, and keeps what is known about them.
fn set_addresses(occupants: &mut BTreeMap<String, Occupant>, addresses: Vec<String>) {
    occupants.retain(|address, _| addresses.contains(address));
    for address in addresses {
        occupants.entry(address).or_insert(Occupant::Unknown);
    }
}

/// Finds out whether a process with this replica's id answers at `address`, and which one.
async fn probe_own_address(context: Arc<ReplicaContext>, address: String) -> ProbeResult {
    let peers = &context.peers;
    let myself = peers.myself();
    let found = match peers.ping_at(myself.id, &address).await {
        None => Occupant::Nobody,
        Some(pong) if pong.boot == myself.boot => Occupant::ThisProcess,
        Some(pong) => {
            // A twin that gives its proof records an event, so it is not asked in vain.
            let progress = pong.progress();
            let would_yield =
                peers.contact().last().is_none() && !progress.is_behind(health::progress(&context));
            let works = would_yield && peers.works_at(myself.id, &address).await;
            Occupant::Twin(Twin { progress, works })
        }
    };
    ProbeResult::OwnAddress { address, found }
}

/// Returns what this replica's cluster descends from.
pub(crate) fn own_lineage(context: &ReplicaContext) -> Lineage {
    let view = context.state.view();
    let cluster_id = context.identity.cluster_id;
    Lineage { cluster_id, ancestor: view.metadata().ancestor, revision: view.revision() }
}

/// Returns the identity of this replica, if it works. A copy of it halts for good on that
/// reply, so a process whose volume was taken away must not give it.
pub(crate) async fn identify(context: &ReplicaContext, sender: Option<NodeId>) -> PeerReply {
    let seems_to_work = context.peers.contact().last().is_some()
        && health::paused(context).is_none()
        && health::fault(context).is_none();
    if !seems_to_work || !context.raft.log.can_sync().await {
        return PeerReply::Unavailable("this replica has no leader, or cannot write".into());
    }

    let myself = context.peers.myself();
    if sender == Some(myself.id) {
        let text = format!(
            "a second process was started as {} (id {}) from a copy of this replica's data \
             directory: the copy will halt",
            myself.name, myself.id
        );
        context.events.record(EventKind::DuplicateIdentity, text);
    }
    PeerReply::Identity { id: myself.id, peer_address: myself.peer_address.clone() }
}

/// Passes the claim of another cluster on to the checks.
pub(crate) fn answer_claim(context: &ReplicaContext, claim: Claim) -> PeerReply {
    context.claims.send_replace(Some(claim));
    PeerReply::Done
}
