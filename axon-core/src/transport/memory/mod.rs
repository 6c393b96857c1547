//! Channels in memory: a network for the replicas of one process, with simulated faults.
//!
//! A frame waits in its channel's queue until it is due, and the reader takes it from there; there
//! are no tasks.
//!
//! * Every random number comes from [`runtime::rng`], and all collections are ordered, so that a
//!   simulation can be repeated from its seed.
//! * A channel never loses, repeats or reorders a frame: it delays it, holds it, or breaks.
//! * A queue holds at most 256 KiB and one frame, then its sink waits.
//! * Frames that are fed but not flushed never arrive, as with a socket.
//! * Closing a channel takes as long as a frame. Across a stalled link, the peer does not notice.
//!
//! Faults belong to a directed link between two addresses, and affect its existing and future
//! channels. Bandwidth is not modeled.

mod wire;

use super::{Channel, Lane, Transport};
use crate::error::TransportError;
use crate::runtime::{self, lock};
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use wire::Wire;

/// The most channels waiting for `accept`.
const ACCEPTED_MAX: usize = 64;

/// How a link is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Channels break at both ends, and dialing fails immediately, like a peer that rejects or
    /// resets connections. A channel needs both directions, so cutting one breaks it.
    Break,
    /// Nothing arrives and nothing fails, and dialing waits, as in a network partition. Frames in
    /// transit arrive when the link is repaired, if their channel still exists.
    Stall,
}

/// What a [`Cut`] affects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CutScope {
    /// Every channel.
    #[default]
    All,
    /// The channels that the sending side dials, as with a firewall before the other side's port.
    DialedBySender,
    /// The channels of one lane.
    Lane(Lane),
    /// Each channel from its first larger frame on, as with a wrong MTU. Such a cut always stalls.
    FramesAbove(usize),
}

/// An end of a channel.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ChannelSide {
    Dialer,
    Acceptor,
}

impl ChannelSide {
    fn opposite(self) -> Self {
        match self {
            Self::Dialer => Self::Acceptor,
            Self::Acceptor => Self::Dialer,
        }
    }
}

/// The faults of a link from one address to another. The default is none.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Faults {
    /// Whether and how it is cut.
    pub cut: Option<Cut>,
    /// What is cut.
    pub scope: CutScope,
    /// Holds frames until it is `false` again; dialing still works.
    pub hold: bool,
    /// The shortest delay of a frame.
    pub delay_min: Duration,
    /// The longest delay of a frame.
    pub delay_max: Duration,
    /// The probability, 0 to 1, that a frame breaks its channel, or a dial fails.
    pub break_probability: f64,
}

impl Faults {
    /// Returns the faults that affect one channel of the link, whose sending side is `sender`.
    fn of_channel(self, lane: Lane, sender: ChannelSide) -> Self {
        let is_affected = match self.scope {
            CutScope::All | CutScope::FramesAbove(_) => true,
            CutScope::DialedBySender => sender == ChannelSide::Dialer,
            CutScope::Lane(affected) => affected == lane,
        };
        if is_affected { self } else { Self { cut: None, ..self } }
    }

    /// Returns the cut that affects every frame of a channel.
    fn whole_cut(&self) -> Option<Cut> {
        if matches!(self.scope, CutScope::FramesAbove(_)) { None } else { self.cut }
    }

    /// Reports whether nothing arrives, without an error.
    fn is_silent(&self) -> bool {
        self.hold || self.whole_cut() == Some(Cut::Stall)
    }

    /// Reports whether `frame` is too large to pass.
    fn stops(&self, frame: &[u8]) -> bool {
        self.cut.is_some()
            && matches!(self.scope, CutScope::FramesAbove(bytes) if frame.len() > bytes)
    }

    fn draw_delay(&self, rng: &mut SmallRng) -> Duration {
        if self.delay_max.is_zero() {
            return Duration::ZERO;
        }
        rng.random_range(self.delay_min.min(self.delay_max)..=self.delay_max)
    }

    fn draw_break(&self, rng: &mut SmallRng) -> bool {
        self.break_probability > 0.0 && rng.random::<f64>() < self.break_probability
    }
}

/// An in-process network. Cheap to clone; all clones are one network.
#[derive(Clone, Default)]
pub struct MemNetwork {
    state: Arc<Mutex<NetworkState>>,
    /// Notified when faults change, for dials that are stalled.
    changed: Arc<Notify>,
}

opaque_debug!(MemNetwork);

#[derive(Default)]
struct NetworkState {
    listeners: BTreeMap<String, mpsc::Sender<Channel>>,
    /// All addresses ever used: a link may be cut while its replica is down.
    addresses: BTreeSet<String>,
    /// The faults of links, by sender and receiver.
    faults: BTreeMap<(String, String), Faults>,
    /// The faults of all other links.
    default: Faults,
    channels: Vec<OpenChannel>,
}

struct OpenChannel {
    dialer: String,
    acceptor: String,
    lane: Lane,
    wire: Weak<Wire>,
}

impl NetworkState {
    fn faults(&self, from: &str, to: &str) -> Faults {
        let link = (from.to_owned(), to.to_owned());
        self.faults.get(&link).copied().unwrap_or(self.default)
    }

    /// Returns the faults of a channel that `from` dials: those on the way there, and back.
    fn channel_faults(&self, from: &str, to: &str, lane: Lane) -> [Faults; 2] {
        [
            self.faults(from, to).of_channel(lane, ChannelSide::Dialer),
            self.faults(to, from).of_channel(lane, ChannelSide::Acceptor),
        ]
    }

    /// Sets the faults of a link, and applies them to its open channels.
    fn set(&mut self, from: &str, to: &str, faults: Faults) {
        self.faults.insert((from.to_owned(), to.to_owned()), faults);
        self.channels.retain(|channel| channel.wire.strong_count() > 0);

        for OpenChannel { dialer, acceptor, lane, wire } in &self.channels {
            let Some(wire) = wire.upgrade() else { continue };
            if dialer == from && acceptor == to {
                wire.set_faults(ChannelSide::Dialer, faults.of_channel(*lane, ChannelSide::Dialer));
            }
            if acceptor == from && dialer == to {
                wire.set_faults(
                    ChannelSide::Acceptor,
                    faults.of_channel(*lane, ChannelSide::Acceptor),
                );
            }
        }
    }
}

impl MemNetwork {
    /// Creates a network without replicas and faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Listens on `address`, and replaces an earlier listener.
    #[must_use]
    pub fn transport(&self, address: &str) -> MemTransport {
        let (sender, accepted) = mpsc::channel(ACCEPTED_MAX);
        let mut state = lock(&self.state);
        state.addresses.insert(address.to_owned());
        state.listeners.insert(address.to_owned(), sender);

        let accepted = Mutex::new(accepted);
        MemTransport { network: self.clone(), address: address.to_owned(), accepted }
    }

    /// Changes the faults, and wakes the dials that are stalled.
    fn change(&self, change: impl FnOnce(&mut NetworkState)) {
        change(&mut lock(&self.state));
        self.changed.notify_waiters();
    }

    /// Returns the faults of the link from `from` to `to`.
    #[must_use]
    pub fn faults(&self, from: &str, to: &str) -> Faults {
        lock(&self.state).faults(from, to)
    }

    /// Sets the faults of the link from `from` to `to`.
    pub fn set_faults(&self, from: &str, to: &str, faults: Faults) {
        self.change(|state| state.set(from, to, faults));
    }

    /// Sets the faults of all links, including future ones.
    pub fn set_all_faults(&self, faults: Faults) {
        self.change(|state| {
            state.default = faults;

            // Setting each link updates its open channels. Afterwards the default says the same.
            let addresses = state.addresses.clone();
            for from in &addresses {
                for to in &addresses {
                    state.set(from, to, faults);
                }
            }
            state.faults.clear();
        });
    }

    /// Cuts the link from `from` to `to`, or repairs it with `None`. Its other faults stay.
    pub fn cut_one_way(&self, from: &str, to: &str, cut: Option<Cut>) {
        self.change(|state| state.set(from, to, Faults { cut, ..state.faults(from, to) }));
    }

    /// Cuts the links between `a` and `b` in both directions, or repairs them with `None`.
    pub fn cut(&self, a: &str, b: &str, cut: Option<Cut>) {
        self.cut_one_way(a, b, cut);
        self.cut_one_way(b, a, cut);
    }

    /// Cuts `address` off from all other addresses, or repairs the links with `None`.
    pub fn isolate(&self, address: &str, cut: Option<Cut>) {
        let others = lock(&self.state).addresses.clone();
        for other in others.iter().filter(|other| *other != address) {
            self.cut(address, other, cut);
        }
    }

    /// Removes all faults.
    pub fn heal(&self) {
        self.set_all_faults(Faults::default());
    }

    /// Waits while a dial from `from` to `to` would stall, and fails if it would be rejected.
    /// Returns the faults on the way there and back.
    async fn wait_for_link(
        &self,
        from: &str,
        to: &str,
        lane: Lane,
    ) -> Result<[Faults; 2], TransportError> {
        loop {
            // Enabled before the check, or a change in between would be missed.
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();

            let links = lock(&self.state).channel_faults(from, to, lane);
            if links.iter().any(|link| link.whole_cut() == Some(Cut::Break)) {
                return Err(TransportError::unreachable(to, "the link is cut"));
            }
            if links.iter().all(|link| link.whole_cut().is_none()) {
                return Ok(links);
            }
            changed.await;
        }
    }

    /// Creates a channel. Returns the dialer's end, and the acceptor's.
    fn open_channel(&self, from: &str, to: &str, lane: Lane) -> (Channel, Channel) {
        let mut state = lock(&self.state);
        let [there, back] = state.channel_faults(from, to, lane);
        let wire = Arc::new(Wire::new(there, back));

        state.channels.retain(|channel| channel.wire.strong_count() > 0);
        state.channels.push(OpenChannel {
            dialer: from.to_owned(),
            acceptor: to.to_owned(),
            lane,
            wire: Arc::downgrade(&wire),
        });
        (Wire::end(&wire, ChannelSide::Dialer), Wire::end(&wire, ChannelSide::Acceptor))
    }
}

/// The transport of one address of a [`MemNetwork`]. Dropping it stops listening; open channels
/// stay open.
pub struct MemTransport {
    network: MemNetwork,
    address: String,
    accepted: Mutex<mpsc::Receiver<Channel>>,
}

opaque_debug!(MemTransport);

impl MemTransport {
    fn stop_listening(&self) {
        lock(&self.accepted).close();

        // Not removed by address: a successor may listen there already.
        lock(&self.network.state).listeners.retain(|_, listener| !listener.is_closed());
    }
}

#[async_trait]
impl Transport for MemTransport {
    async fn connect(&self, address: &str, lane: Lane) -> Result<Channel, TransportError> {
        let links = self.network.wait_for_link(&self.address, address, lane).await?;

        // A dial takes a round trip, and may be lost in either direction.
        let mut rng = runtime::rng();
        let mut round_trip = Duration::ZERO;
        for link in links {
            if link.draw_break(&mut rng) {
                return Err(TransportError::unreachable(
                    address,
                    "the network dropped the connection attempt",
                ));
            }
            round_trip += link.draw_delay(&mut rng);
        }

        // The link may be cut meanwhile.
        if !round_trip.is_zero() {
            tokio::time::sleep(round_trip).await;
            self.network.wait_for_link(&self.address, address, lane).await?;
        }

        let refused = || TransportError::unreachable(address, "connection refused");
        let listener = lock(&self.network.state).listeners.get(address).cloned();
        let listener = listener.ok_or_else(refused)?;
        let permit = listener.reserve().await.map_err(|_| refused())?;

        let (ours, theirs) = self.network.open_channel(&self.address, address, lane);
        permit.send(theirs);
        Ok(ours)
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        let accepted = poll_fn(|context| lock(&self.accepted).poll_recv(context)).await;
        accepted.ok_or_else(|| TransportError::closed("no longer listening"))
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }

    async fn close(&self) {
        self.stop_listening();

        // Drop the channels that wait, so that their peers dial again.
        while self.accept().await.is_ok() {}
    }
}

impl Drop for MemTransport {
    fn drop(&mut self) {
        self.stop_listening();
    }
}
