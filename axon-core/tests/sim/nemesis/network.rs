//! Faults of the network: partitions, asymmetric cuts, and slow or lossy links.
//!
//! Faults choose among the `unretired` replicas: those that are running, or will run again.

use super::Nemesis;
use crate::random::{choose, millis_between, one_of};
use crate::simulation::{Cuts, Link};
use axon_core::internals::Rng;
use axon_core::internals::transport::memory::{Cut, CutScope, Faults};
use axon_core::transport::Lane;
use std::collections::BTreeSet;

/// The largest frame that passes a link with a wrong MTU.
pub const FRAME_BYTES_MAX: usize = 1_400;

/// Returns which channels or frames of a link a cut affects.
pub fn random_scope(rng: &mut Rng) -> CutScope {
    match rng.below(8) {
        0 => CutScope::All,
        1 | 2 => CutScope::DialedBySender,
        3 | 4 => CutScope::FramesAbove(FRAME_BYTES_MAX),
        5 => CutScope::Lane(Lane::Control),
        6 => CutScope::Lane(Lane::Replication),
        _ => CutScope::Lane(Lane::Snapshot),
    }
}

impl Nemesis {
    /// Splits the replicas into two random groups. One of them may be empty.
    pub(super) fn partition(&mut self) {
        let replicas = self.sim.unretired();
        let mut group = BTreeSet::new();
        for &number in &replicas {
            if self.rng.once_in(2) {
                group.insert(number);
            }
        }
        let cut = if self.rng.once_in(4) { Cut::Break } else { Cut::Stall };

        let mut cuts = Cuts::new();
        for &from in &replicas {
            for &to in &replicas {
                if group.contains(&from) != group.contains(&to) {
                    cuts.insert((from, to), (cut, CutScope::All));
                }
            }
        }

        self.note_fault(&format!("{group:?} against the rest ({cut:?})"));
        self.sim.cut_links(cuts);
    }

    /// Cuts all links of one replica, in both directions.
    pub(super) fn isolate(&mut self, cut: Cut) {
        let Some(isolated) = self.choose_target() else { return };

        let mut cuts = Cuts::new();
        for other in self.sim.unretired() {
            if other != isolated {
                cuts.insert((isolated, other), (cut, CutScope::All));
                cuts.insert((other, isolated), (cut, CutScope::All));
            }
        }

        self.note_fault(&format!("n{isolated} is cut off ({cut:?})"));
        self.sim.cut_links(cuts);
    }

    /// Stalls the links from one replica to another, from it to all, or from all to it. Returns
    /// `false` if no replica is suitable.
    pub(super) fn cut_one_way(&mut self) -> bool {
        let replicas = self.sim.unretired();
        let target = self.choose_target();
        let peer = choose(&mut self.rng, replicas.clone());
        let (Some(target), Some(peer)) = (target, peer) else { return false };

        let links: Vec<Link> = match self.rng.below(3) {
            0 => vec![(target, peer)],
            1 => replicas.iter().map(|other| (target, *other)).collect(),
            _ => replicas.iter().map(|other| (*other, target)).collect(),
        };
        let scope = if self.rng.once_in(2) { CutScope::All } else { random_scope(&mut self.rng) };

        self.note_fault(&format!("cut in one direction ({scope:?}): {links:?}"));
        self.sim.cut_links(links.into_iter().map(|link| (link, (Cut::Stall, scope))).collect());
        true
    }

    /// Delays the frames on all links, and lets some of them break their channel.
    pub(super) fn slow_network(&mut self) {
        let planned = self.sim.plan.network;
        let delay_max = planned.delay_min + millis_between(&mut self.rng, 1, 200);
        let break_probability: f64 = one_of(&mut self.rng, &[0.0, 0.01, 0.05]);

        self.note_fault(&format!(
            "up to {delay_max:?} a frame, {break_probability} of them break their channel"
        ));
        self.sim.set_link_faults(Faults { delay_max, break_probability, ..planned });
    }

    /// May end the cuts, and may end a slow network.
    pub(super) fn heal_network_at_random(&mut self) {
        if self.sim.has_cuts() && self.rng.once_in(2) {
            self.sim.trace.note("the cuts end");
            self.sim.cut_links(Cuts::new());
        }
        if self.rng.once_in(5) {
            self.sim.set_link_faults(self.sim.plan.network);
        }
    }
}
