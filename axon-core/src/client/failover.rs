//! The nodes of a cluster, and which one gets the next attempt of a call.
//!
//! * Reads go to the first node of the list, which begins as the given endpoints. Writes go to the
//!   leader, once it has answered this client at its advertised address.
//! * A node that fails moves to the end of the list, and the call is sent to the next one. Its
//!   connections are not used again: behind a load balancer, new ones may lead to another node.
//! * A call is hedged if its node is silent (`probe.rs`), or if it transfers nothing for much
//!   longer: it is sent to the next node as well. The first attempt continues, because the node may
//!   have been merely paused.
//! * An advertised address may mean nothing on this network, as behind a port-forward. So a node
//!   that has never answered is hedged sooner, and another cluster at its address is no error.
//! * An error has the outcome `NotApplied` only if that is known of every attempt.

use super::attempts::{
    FailedAttempts, Idempotence, Retried, Schedule, more_informative, outlasts_a_call,
};
use super::batch::CallBatcher;
use super::endpoint::Endpoint;
use super::http::{Body, ConnectionPool, HttpRequest, TransferActivity};
use super::link::Link;
use super::probe::Prober;
use crate::error::{Error, ErrorKind, ErrorOutcome, Stage};
use crate::runtime::{self, Backoff, STAGGER, lock};
use crate::wire::Endpoints;
use crate::wire::batch::{BatchAction, BatchCall};
use bytes::Bytes;
use futures_util::future::Fuse;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hyper::Method;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// How long an attempt may be silent before it is hedged, unless half of the timeout is less. The
/// delay doubles with each attempt that is still running.
const HEDGE_DELAY: Duration = Duration::from_secs(2);
/// The delay after a round in which all nodes have failed.
const BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(50), max: Duration::from_millis(500) };
/// The fewest attempts in a round without discovery, where one endpoint may be a load balancer for
/// several nodes.
const BALANCED_ATTEMPTS: usize = 8;
/// How often a client that is in use asks for the members and the leader.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How soon it asks after a failure.
const REFRESH_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// How long a node has to answer that.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// An endpoint with its connections and the queue of its calls. Replaced when a call to it fails.
#[derive(Debug)]
pub(super) struct RemoteNode {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) batcher: CallBatcher,
    connections: Arc<ConnectionPool>,
    /// Whether its endpoint has ever answered this client.
    has_answered: AtomicBool,
    prober: Prober,
}

impl RemoteNode {
    fn new(link: &Arc<Link>, endpoint: Endpoint) -> Arc<Self> {
        let endpoint = Arc::new(endpoint);
        let connections = Arc::new(ConnectionPool::new(&link.tls, endpoint.clone()));
        let batcher = CallBatcher::start(link.clone(), connections.clone());
        let has_answered = AtomicBool::new(false);
        Arc::new(Self { endpoint, batcher, connections, has_answered, prober: Prober::default() })
    }
}

/// One attempt of a call.
pub(super) struct CallAttempt {
    pub(super) node: Arc<RemoteNode>,
    /// How long the node may take.
    pub(super) timeout: Duration,
    pub(super) activity: TransferActivity,
}

/// The nodes that a client knows.
#[derive(Debug)]
pub(super) struct NodePool {
    pub(super) link: Arc<Link>,
    /// The endpoints that the user has named. They stay in the list, members or not.
    given: Vec<Endpoint>,
    state: Mutex<PoolState>,
    mode: Routing,
}

/// Which nodes may get a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Routing {
    /// The given endpoints, and the members that they report.
    Discover,
    /// Only the given endpoints.
    GivenEndpoints,
    /// One member, and calls are not retried.
    SingleMember,
}

#[derive(Debug)]
struct PoolState {
    /// Never empty.
    list: VecDeque<Arc<RemoteNode>>,
    leader: Option<Arc<RemoteNode>>,
    /// The members, as last reported by a node that had a leader.
    members: Vec<Endpoint>,
    /// When to ask for the members again; `None` without discovery.
    refresh_at: Option<Instant>,
}

impl NodePool {
    fn new(link: Arc<Link>, endpoints: Vec<Endpoint>, mode: Routing) -> Arc<Self> {
        let list =
            endpoints.iter().map(|endpoint| RemoteNode::new(&link, endpoint.clone())).collect();
        let refresh_at = if mode == Routing::Discover { Some(runtime::now()) } else { None };
        let state = PoolState { list, leader: None, members: Vec::new(), refresh_at };
        Arc::new(Self { link, given: endpoints, state: Mutex::new(state), mode })
    }

    /// Asks `endpoints` for their cluster, and pins the cluster of the first one that answers: all
    /// later requests name it, so that nodes of other clusters reject them.
    pub(super) async fn connect(
        link: Arc<Link>,
        endpoints: Vec<Endpoint>,
        mode: Routing,
        limit: Duration,
    ) -> Result<Arc<Self>, Error> {
        let nodes = Self::new(link, endpoints, mode);
        let (node, found) = nodes.ask_any(limit).await?;
        nodes.link.pin(&node.connections, &found)?;
        nodes.prefer(&node);

        // If another node leads, the refresh stays due, so that the first call looks for it.
        if mode == Routing::Discover {
            let unconfirmed_leader = nodes.update_members(&node, &found);
            if unconfirmed_leader.is_none() {
                lock(&nodes.state).refresh_at = Some(runtime::now() + REFRESH_INTERVAL);
            }
        }
        Ok(nodes)
    }

    /// Asks the nodes in their order, without waiting for a silent one. Returns the first answer.
    async fn ask_any(&self, limit: Duration) -> Result<(Arc<RemoteNode>, Endpoints), Error> {
        let mut attempts = Vec::new();
        for node in lock(&self.state).list.clone() {
            attempts.push(self.ask(node, limit));
        }

        runtime::first_success(attempts, STAGGER).await.map_err(|errors| {
            let best = errors.into_iter().reduce(|best, later| more_informative(Some(best), later));
            best.expect("the list is never empty")
        })
    }

    /// Returns a list of only the member at `address`, whose calls are not retried.
    pub(super) fn only(&self, address: &str) -> Result<Arc<Self>, Error> {
        let endpoint = self.choose(Idempotence::None).endpoint.sibling(address, &self.given)?;
        Ok(Self::new(self.link.clone(), vec![endpoint], Routing::SingleMember))
    }

    pub(super) fn members(&self) -> Vec<Endpoint> {
        lock(&self.state).members.clone()
    }

    /// Returns the node for the next attempt.
    pub(super) fn choose(&self, effect: Idempotence) -> Arc<RemoteNode> {
        let state = lock(&self.state);
        match &state.leader {
            Some(leader) if effect != Idempotence::None => leader.clone(),
            _ => state.list[0].clone(),
        }
    }

    /// Directs the next attempts away from `failed`, and gives its endpoint new connections.
    pub(super) fn avoid(&self, failed: &Arc<RemoteNode>) {
        let mut state = lock(&self.state);
        state.leader.take_if(|leader| Arc::ptr_eq(leader, failed));

        // The leader or the members may have changed, so ask for them soon.
        if let Some(due) = state.refresh_at {
            state.refresh_at = Some(due.min(runtime::now() + REFRESH_AFTER_FAILURE));
        }

        // Of all calls that fail together, only the first still finds the node in the list. So the
        // list rotates once.
        let Some(at) = state.position_of(failed) else { return };
        state.list[at] = RemoteNode::new(&self.link, (*failed.endpoint).clone());
        state.list[at].has_answered.store(self.is_proven(failed), Ordering::Relaxed);
        if at == 0 {
            state.list.rotate_left(1);
        }
    }

    /// Reports whether the user has named the endpoint of `node`, or it has answered before.
    fn is_proven(&self, node: &RemoteNode) -> bool {
        node.has_answered.load(Ordering::Relaxed) || self.given.contains(&node.endpoint)
    }

    /// Makes `node` the first of the list.
    fn prefer(&self, node: &Arc<RemoteNode>) {
        let mut state = lock(&self.state);
        if let Some(at) = state.position_of(node) {
            state.list.rotate_left(at);
        }
    }

    /// Calls `attempt` with one node after another, until it succeeds, fails permanently, or
    /// `limit` has passed.
    pub(super) async fn retry<T, F: Future<Output = Result<T, Error>>>(
        self: &Arc<Self>,
        effect: Idempotence,
        limit: Duration,
        attempt: impl Fn(CallAttempt) -> F,
    ) -> Retried<T> {
        let begun = runtime::now();
        self.refresh_if_due(begun);

        let schedule = Schedule::new(begun, limit);
        let activity = TransferActivity::default();
        let start = |node: Arc<RemoteNode>, now: Instant| {
            let timeout = schedule.attempt_timeout(now);
            let call = CallAttempt { node: node.clone(), timeout, activity: activity.clone() };
            await_attempt(node, now, attempt(call))
        };

        // One timer starts all later attempts: after the pause that follows a failure, or after
        // the hedge delay. Without hedging, that delay lasts until the deadline.
        let mut latest_node = self.choose(effect);
        let mut hedge_delay = self.hedge_delay(&latest_node, effect, schedule.limit, 0);
        let mut running = FuturesUnordered::from_iter([start(latest_node.clone(), begun)]);
        let mut timer = std::pin::pin!(sleep_until(begun + hedge_delay));
        let mut silence = std::pin::pin!(self.until_silent(latest_node.clone(), effect).fuse());
        let mut failures = FailedAttempts::default();

        loop {
            let event = tokio::select! {
                biased;
                Some(finished) = running.next() => finished,
                () = &mut timer => CallEvent::Timer,
                () = &mut silence => {
                    hedge_delay = hedge_delay.min(self.link.silence.limit());
                    CallEvent::Timer
                }
            };

            let timer_delay = match event {
                CallEvent::Success(value) => {
                    return failures.finish(Ok(value), effect, running.len());
                }
                CallEvent::Failure { node, error } => {
                    // Otherwise the failed attempt's transfer would still count as progress, and
                    // postpone the next attempt.
                    activity.clear();
                    silence.set(Fuse::terminated());
                    match self.after_failure(&node, error, effect, &mut failures) {
                        Some(pause) if schedule.may_start_at(runtime::now() + pause) => pause,
                        // It is too late for another attempt, but a running one may still succeed.
                        // Wait for it until the deadline.
                        Some(_) if !running.is_empty() => schedule.limit,
                        _ => break,
                    }
                }
                CallEvent::Timer => {
                    let now = runtime::now();
                    if let Some(later) = schedule.postpone_hedge(&activity, hedge_delay, now) {
                        timer.as_mut().reset(later);
                        continue;
                    }

                    // An attempt that is still running has been silent for too long.
                    if !running.is_empty() {
                        self.avoid(&latest_node);
                    }

                    // Start the next attempt. If it is too late for that, wait for the running ones
                    // until the deadline.
                    if schedule.may_start_at(now) {
                        latest_node = self.choose(effect);
                        hedge_delay =
                            self.hedge_delay(&latest_node, effect, schedule.limit, running.len());
                        running.push(start(latest_node.clone(), now));

                        // If all nodes seem silent, the cause is rather this client's network.
                        let probing = self.until_silent(latest_node.clone(), effect).fuse();
                        silence.set(if running.len() == 1 { probing } else { Fuse::terminated() });
                    } else if now >= schedule.deadline || running.is_empty() {
                        break;
                    }
                    hedge_delay
                }
            };
            timer.as_mut().reset(schedule.deadline.min(runtime::now() + timer_delay));
        }

        let error = failures.error.take().unwrap_or(schedule.timeout_error());
        failures.finish(Err(error), effect, running.len())
    }

    fn may_hedge(&self, effect: Idempotence) -> bool {
        self.mode != Routing::SingleMember && effect != Idempotence::Each
    }

    /// Completes when `node` is silent, unless the call must stay with it anyway.
    async fn until_silent(&self, node: Arc<RemoteNode>, effect: Idempotence) {
        if !self.may_hedge(effect) {
            return std::future::pending().await;
        }
        node.prober.until_silent(&self.link, &node.connections, || self.alert(&node)).await;
    }

    /// Sends a linearizable read to another node than `late`. If `late` is the leader and has
    /// failed, that read makes the cluster replace it while this client is still probing.
    fn alert(&self, late: &Arc<RemoteNode>) {
        let state = lock(&self.state);
        let other = state.list.iter().find(|node| node.endpoint != late.endpoint);
        let Some(other) = other.cloned() else { return };

        runtime::spawn(async move {
            let read = BatchCall::new(BatchAction::Snapshot);
            timeout(HEDGE_DELAY, other.batcher.call(&read, TransferActivity::default())).await.ok();
        });
    }

    /// Returns how long an attempt at `node` may be silent, while `running` others are unanswered.
    fn hedge_delay(
        &self,
        node: &RemoteNode,
        effect: Idempotence,
        limit: Duration,
        running: usize,
    ) -> Duration {
        if !self.may_hedge(effect) {
            return limit;
        }

        let running = running as u32;
        if !self.is_proven(node) && running < self.attempts_in_round() {
            return STAGGER.min(limit / 2);
        }
        HEDGE_DELAY.min(limit / 2).saturating_mul(2_u32.saturating_pow(running)).min(limit)
    }

    /// Records a failed attempt. Returns the pause before the next one, or `None` to give up.
    fn after_failure(
        &self,
        node: &Arc<RemoteNode>,
        error: Error,
        effect: Idempotence,
        failures: &mut FailedAttempts,
    ) -> Option<Duration> {
        // A request that has failed at the stage of HTTP may have reached the node.
        let may_have_applied = error.outcome() == ErrorOutcome::Unknown
            || matches!(error, Error::Unreachable { stage: Stage::Http, .. });
        failures.may_have_applied |= may_have_applied;

        // Keep only the cause. `FailedAttempts::finish` sets the outcome, for all attempts
        // together.
        let error = match error {
            Error::Indeterminate { cause, .. } => *cause,
            Error::OtherCluster { .. } if !self.is_proven(node) => {
                node.endpoint.failed(Stage::Tcp, error)
            }
            error => error,
        };

        let another_node_may_help =
            error.kind() == ErrorKind::Unavailable || matches!(error, Error::OtherCluster { .. });
        let may_apply_twice = may_have_applied && effect == Idempotence::Each;
        let may_retry = self.mode != Routing::SingleMember && !may_apply_twice;
        if !may_retry || !another_node_may_help {
            failures.error = Some(error);
            return None;
        }

        // An overloaded node works, and says when to come back.
        if let Error::Overloaded { retry_after } = error {
            failures.error = Some(error);
            return Some(retry_after / 2 + runtime::jitter(retry_after));
        }

        self.avoid(node);
        let error = more_informative(failures.error.take(), error);
        let is_lasting = outlasts_a_call(&error);
        failures.error = Some(error);
        failures.count += 1;

        // Try each node once without a pause. Only then back off, or give up.
        let round = self.attempts_in_round();
        let has_completed_round = failures.count.is_multiple_of(round);
        if !has_completed_round {
            return Some(Duration::ZERO);
        }
        if is_lasting {
            return None;
        }
        let rounds = failures.count / round;
        Some(BACKOFF.delay(rounds))
    }

    /// Returns how many attempts it takes until all nodes have probably had one.
    fn attempts_in_round(&self) -> u32 {
        let at_least = if self.mode == Routing::Discover { 1 } else { BALANCED_ATTEMPTS };
        lock(&self.state).list.len().max(at_least) as u32
    }

    /// Sends `request`, and returns the whole body of the response.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        request: &HttpRequest,
        limit: Duration,
    ) -> Result<Bytes, Error> {
        let effect = if request.method == Method::GET {
            Idempotence::None
        } else if request.headers.contains_key("idempotency-key") {
            Idempotence::Once
        } else {
            Idempotence::Each
        };

        let attempt = |attempt| async move { self.send(&attempt, request).await?.bytes().await };
        self.retry(effect, limit, attempt).await.result
    }

    /// Sends a `GET`, and returns the node that answers, with the unread body of its response.
    pub(super) async fn open(
        self: &Arc<Self>,
        request: &HttpRequest,
        limit: Duration,
    ) -> Result<(Arc<RemoteNode>, Body), Error> {
        let attempt = |attempt: CallAttempt| async move {
            self.send(&attempt, request).await.map(|body| (attempt.node, body))
        };
        self.retry(Idempotence::None, limit, attempt).await.result
    }

    /// Sends `request` to the node of `attempt`. Reading the body counts as the attempt's activity.
    pub(super) async fn send(
        &self,
        attempt: &CallAttempt,
        request: &HttpRequest,
    ) -> Result<Body, Error> {
        let mut body = self.link.send(&attempt.node.connections, request).await?;
        body.activity = attempt.activity.clone();
        Ok(body)
    }

    /// Sends `request` to `node` alone, and returns the body of the response.
    pub(super) async fn send_to(
        &self,
        node: &RemoteNode,
        request: &HttpRequest,
    ) -> Result<Bytes, Error> {
        self.link.send(&node.connections, request).await?.bytes().await
    }

    /// Asks `node` for its cluster, the members and the leader.
    async fn ask(
        &self,
        node: Arc<RemoteNode>,
        limit: Duration,
    ) -> Result<(Arc<RemoteNode>, Endpoints), Error> {
        let request = HttpRequest::to(Method::GET, "/v1/endpoints", Bytes::new());
        let asking = async { self.link.send(&node.connections, &request).await?.json().await };

        let sent = runtime::now();
        let Ok(found) = timeout(limit, asking).await else {
            let reason = format!("no response within {} ms", limit.as_millis());
            return Err(node.endpoint.failed(Stage::Http, reason));
        };
        let found = found?;

        // A probe may need a new connection too, so this is a fair first estimate of its time.
        if !node.has_answered.swap(true, Ordering::Relaxed) {
            self.link.silence.record(sent.elapsed());
        }
        Ok((node, found))
    }

    /// Starts a refresh in the background, if one is due.
    fn refresh_if_due(self: &Arc<Self>, now: Instant) {
        let mut state = lock(&self.state);
        if state.refresh_at.is_none_or(|due| now < due) {
            return;
        }
        state.refresh_at = Some(now + REFRESH_INTERVAL);
        let first = state.list[0].clone();
        drop(state);

        let nodes = self.clone();
        runtime::spawn(async move { nodes.refresh(first).await });
    }

    /// Learns the members and the leader from `node`. After an error, the client continues with
    /// what it knows.
    async fn refresh(&self, node: Arc<RemoteNode>) {
        let Ok((node, found)) = self.ask(node, REFRESH_TIMEOUT).await else { return };
        let Some(leader) = self.update_members(&node, &found) else { return };

        // The leader's advertised address may not be reachable from here, so try it first.
        if let Ok((leader, _)) = self.ask(leader, REFRESH_TIMEOUT).await {
            lock(&self.state).set_leader(leader);
        }
    }

    /// Updates the list with what `node` has reported. Returns the leader if it is a new one that
    /// has yet to answer this client.
    fn update_members(&self, node: &Arc<RemoteNode>, found: &Endpoints) -> Option<Arc<RemoteNode>> {
        let endpoint_of = |address: &String| node.endpoint.sibling(address, &self.given).ok();
        let members: Vec<Endpoint> = found.members.iter().filter_map(endpoint_of).collect();

        // A node without a leader may have been cut off, or removed, long ago.
        let mut state = lock(&self.state);
        if found.leader.is_some() {
            state.members.clone_from(&members);
        }

        state.list.retain(|known| {
            self.given.contains(&known.endpoint) || members.contains(&known.endpoint)
        });
        for member in members {
            if state.list.iter().all(|known| *known.endpoint != member) {
                state.list.push_back(RemoteNode::new(&self.link, member));
            }
        }

        let has_answered_as_leader = found.leader.as_ref() == Some(&found.address);
        if has_answered_as_leader {
            state.set_leader(node.clone());
            return None;
        }

        // Forget the known leader, unless it is the reported one.
        let reported = found.leader.as_ref().and_then(endpoint_of);
        state.leader.take_if(|known| Some(&*known.endpoint) != reported.as_ref());
        if state.leader.is_some() {
            return None;
        }

        let reported = reported?;
        state.list.iter().find(|known| *known.endpoint == reported).cloned()
    }
}

impl PoolState {
    /// Returns the position of `node` in the list, or `None` if it was replaced or removed.
    fn position_of(&self, node: &Arc<RemoteNode>) -> Option<usize> {
        self.list.iter().position(|known| Arc::ptr_eq(known, node))
    }

    /// Sends writes to `leader`, unless its connections have failed meanwhile.
    fn set_leader(&mut self, leader: Arc<RemoteNode>) {
        if self.position_of(&leader).is_some() {
            self.leader = Some(leader);
        }
    }
}

/// What wakes a call that has attempts running or pending.
enum CallEvent<T> {
    Success(T),
    Failure {
        node: Arc<RemoteNode>,
        error: Error,
    },
    /// A pause has ended, a hedge may be due, or the deadline has come.
    Timer,
}

/// Waits for an `attempt` that was sent to `node` at `begun`.
async fn await_attempt<T>(
    node: Arc<RemoteNode>,
    begun: Instant,
    attempt: impl Future<Output = Result<T, Error>>,
) -> CallEvent<T> {
    match attempt.await {
        Ok(value) => {
            node.has_answered.store(true, Ordering::Relaxed);
            node.prober.record_call(begun.elapsed());
            CallEvent::Success(value)
        }
        Err(error) => CallEvent::Failure { node, error },
    }
}
