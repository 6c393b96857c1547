//! The nodes of a cluster, and which one gets the next attempt of a call.
//!
//! * Reads go to the first node of the list, which begins as the given endpoints. Writes go to the leader, once it has
//!   answered this client at its advertised address.
//! * A node that fails moves to the end of the list, and the call is sent to the next one. Its
//!   connections are not used again: behind a load balancer, new ones may lead to another node.
//! * So is a call that transfers nothing for a while. Its first attempt goes on: a slow node cannot be told from a dead one.
//! * An error has the outcome `NotApplied` only if that is known of every attempt.

use super::batch::Batcher;
use super::endpoint::Endpoint;
use super::http::{Activity, Body, Connections, Request};
use super::link::Link;
use crate::error::{Error, ErrorKind, ErrorOutcome, Stage};
use crate::runtime::{self, lock};
use crate::wire::Endpoints;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Method;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// How long an attempt may be silent before the next one begins, unless half of the timeout is less. It doubles.
const PATIENCE: Duration = Duration::from_secs(2);
/// How often a call checks whether its transfer still counts as activity.
const ACTIVITY_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after all nodes have failed. It grows with each round.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Without discovery an endpoint may be a load balancer. So a round has at least this many attempts.
const BALANCED_ATTEMPTS: usize = 8;
/// How often a client that is in use asks for the members and the leader, and how soon after a failure.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const REFRESH_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Longer than any call, and short enough that clocks do not overflow.
const TIMEOUT_MAX: Duration = Duration::from_hours(24 * 365);

/// What a request does if it is sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// Nothing that matters, such as a read.
    None,
    /// It is applied once: a write in a session.
    Once,
    /// It is applied twice. So it is sent again only after an attempt that is known to have failed.
    Each,
}

/// An endpoint with its connections and the queue of its calls, until one of them fails.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) batcher: Batcher,
    connections: Arc<Connections>,
}

/// One attempt of a call.
pub(super) struct CallAttempt {
    pub(super) node: Arc<Node>,
    /// How long the node may take.
    pub(super) timeout: Duration,
    pub(super) activity: Activity,
}

/// The nodes that a client knows.
#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) link: Arc<Link>,
    /// The endpoints that the user has named. They stay in the list, members or not.
    given: Vec<Endpoint>,
    state: Mutex<State>,
    /// Whether calls are retried.
    retries: bool,
}

#[derive(Debug)]
struct State {
    /// Never empty.
    list: VecDeque<Arc<Node>>,
    leader: Option<Arc<Node>>,
    /// When to ask for the members again; `None` without discovery.
    refresh: Option<Instant>,
}

impl Nodes {
    fn new(link: Arc<Link>, endpoints: Vec<Endpoint>, discovers: bool, retries: bool) -> Arc<Self> {
        let list = endpoints.iter().map(|endpoint| node(&link, endpoint.clone())).collect();
        let state = State { list, leader: None, refresh: discovers.then(runtime::now) };
        Arc::new(Self { link, given: endpoints, state: Mutex::new(state), retries })
    }

    /// Asks `endpoints` for their cluster, in their order and without waiting long for any, and pins the first answer.
    pub(super) async fn connect(
        link: Arc<Link>,
        endpoints: Vec<Endpoint>,
        discovers: bool,
        limit: Duration,
    ) -> Result<Arc<Self>, Error> {
        const STAGGER: Duration = Duration::from_millis(250);

        let nodes = Self::new(link, endpoints, discovers, true);
        let mut untried = lock(&nodes.state).list.clone();
        let mut asking = FuturesUnordered::new();
        let mut error = None;

        let (node, found) = loop {
            asking.extend(untried.pop_front().map(|node| nodes.ask(node, limit)));
            match timeout(STAGGER, asking.next()).await {
                Ok(Some(Ok(answered))) => break answered,
                Ok(Some(Err(failed))) => error = Some(more_telling(error, failed)),
                Ok(None) => return Err(error.expect("each endpoint has failed")),
                Err(_) => {}
            }
        };
        drop(asking);

        nodes.link.pin(&node.connections, &found)?;
        nodes.prefer(&node);
        if discovers && nodes.learn(&node, &found).is_none() {
            lock(&nodes.state).refresh = Some(runtime::now() + REFRESH_INTERVAL);
        }
        Ok(nodes)
    }

    /// Returns a list of only the member at `address`, whose calls are not retried.
    pub(super) fn only(&self, address: &str) -> Result<Arc<Self>, Error> {
        let endpoint = self.choose(Effect::None).endpoint.sibling(address, &self.given)?;
        Ok(Self::new(self.link.clone(), vec![endpoint], false, false))
    }

    /// Returns the node for the next attempt.
    pub(super) fn choose(&self, effect: Effect) -> Arc<Node> {
        let state = lock(&self.state);
        state.leader.as_ref().filter(|_| effect != Effect::None).unwrap_or(&state.list[0]).clone()
    }

    /// Lets the next attempts use another node than `failed`, and later ones new connections to it.
    pub(super) fn avoid(&self, failed: &Arc<Node>) {
        let mut state = lock(&self.state);
        state.leader.take_if(|leader| Arc::ptr_eq(leader, failed));
        state.refresh = state.refresh.map(|due| due.min(runtime::now() + REFRESH_AFTER_FAILURE));

        // Of all calls that fail together, only the first one finds it.
        let Some(at) = state.list.iter().position(|known| Arc::ptr_eq(known, failed)) else {
            return;
        };
        state.list[at] = node(&self.link, (*failed.endpoint).clone());
        if at == 0 {
            state.list.rotate_left(1);
        }
    }

    fn prefer(&self, node: &Arc<Node>) {
        let list = &mut lock(&self.state).list;
        list.rotate_left(list.iter().position(|known| Arc::ptr_eq(known, node)).unwrap_or(0));
    }

    /// Calls `attempt` until one succeeds or another one is pointless.
    pub(super) async fn retry<T, F: Future<Output = Result<T, Error>>>(
        self: &Arc<Self>,
        effect: Effect,
        limit: Duration,
        attempt: impl Fn(CallAttempt) -> F,
    ) -> Retried<T> {
        let begun = runtime::now();
        self.refresh_if_due(begun);

        let limit = limit.min(TIMEOUT_MAX);
        let deadline = begun + limit;
        // An attempt that the deadline cuts off would have an unknown outcome.
        let last_start = deadline - limit / 8;

        let activity = Activity::default();
        let start = |node: Arc<Node>, now: Instant| {
            // The node gives up first, because it can tell why, and whether a write was applied.
            let timeout = (deadline - now).mul_f32(0.9);
            let attempt =
                attempt(CallAttempt { node: node.clone(), timeout, activity: activity.clone() });
            async move { (attempt.await, node) }
        };

        let hedges = self.retries && effect != Effect::Each;
        let mut patience = if hedges { PATIENCE.min(limit / 2) } else { limit };
        let mut latest = self.choose(effect);
        let mut running = FuturesUnordered::from_iter([start(latest.clone(), begun)]);
        let mut timer = std::pin::pin!(sleep_until(begun + patience));
        let mut failures = Failures::default();

        loop {
            let wait = tokio::select! {
                biased;
                Some((result, node)) = running.next() => match result {
                    Ok(value) => return failures.end(Ok(value), effect, running.len()),
                    Err(error) => {
                        activity.clear();
                        match self.after_failure(&node, error, effect, &mut failures) {
                            Some(pause) if runtime::now() + pause < last_start => pause,
                            Some(_) if !running.is_empty() => limit,
                            _ => break,
                        }
                    }
                },
                () = &mut timer => {
                    let now = runtime::now();
                    let silent_at = activity.last().map_or(now, |last| last + patience);
                    if now < silent_at && now < deadline {
                        timer.as_mut().reset(deadline.min(silent_at).min(now + ACTIVITY_INTERVAL));
                        continue;
                    }

                    if !running.is_empty() {
                        self.avoid(&latest);
                    }
                    if now >= deadline || now >= last_start && running.is_empty() {
                        break;
                    }
                    if now < last_start {
                        latest = self.choose(effect);
                        running.push(start(latest.clone(), now));
                        patience = (patience * 2).min(limit);
                    }
                    patience
                }
            };
            timer.as_mut().reset(deadline.min(runtime::now() + wait));
        }

        let late = Error::Timeout { waited: limit, outcome: ErrorOutcome::NotApplied };
        let error = failures.error.take().unwrap_or(late);
        failures.end(Err(error), effect, running.len())
    }

    /// Records a failed attempt. Returns the pause before the next one; `None` if that is pointless.
    fn after_failure(
        &self,
        node: &Arc<Node>,
        error: Error,
        effect: Effect,
        failures: &mut Failures,
    ) -> Option<Duration> {
        let may_have_applied = error.outcome() == ErrorOutcome::Unknown
            || matches!(error, Error::Unreachable { stage: Stage::Http, .. });
        failures.may_have_applied |= may_have_applied;
        let error = match error {
            Error::Indeterminate { cause } => *cause,
            error => error,
        };
        let is_of_node =
            error.kind() == ErrorKind::Unavailable || matches!(error, Error::OtherCluster { .. });
        if !self.retries || !is_of_node || may_have_applied && effect == Effect::Each {
            failures.error = Some(error);
            return None;
        }
        if let Error::Overloaded { retry_after } = error {
            failures.error = Some(error);
            return Some(retry_after / 2 + runtime::jitter(retry_after));
        }
        self.avoid(node);
        let error = failures.error.insert(more_telling(failures.error.clone(), error));
        failures.count += 1;
        let round = self.attempts_in_round();
        if !failures.count.is_multiple_of(round) {
            return Some(Duration::ZERO);
        }

        // These last longer than a call should wait.
        let lasts = matches!(
            error,
            Error::NoQuorum { .. }
                | Error::DiskFull
                | Error::Migrating
                | Error::UpgradeNeeded { .. }
                | Error::OtherCluster { .. }
        );
        (!lasts).then(|| PAUSE_MAX.min(PAUSE * (failures.count / round)))
    }

    /// Returns how many attempts it takes until all nodes have probably had one.
    fn attempts_in_round(&self) -> u32 {
        let state = lock(&self.state);
        let at_least = if state.refresh.is_some() { 1 } else { BALANCED_ATTEMPTS };
        state.list.len().max(at_least) as u32
    }

    /// Sends `request`, and returns its whole body.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        request: &Request,
        limit: Duration,
    ) -> Result<Bytes, Error> {
        let effect = if request.method == Method::GET { Effect::None } else { Effect::Each };
        let attempt = |attempt| async move { self.send(&attempt, request).await?.bytes().await };
        self.retry(effect, limit, attempt).await.result
    }

    /// Sends a `GET`, and returns the node that answers with its body.
    pub(super) async fn open(
        self: &Arc<Self>,
        request: &Request,
        limit: Duration,
    ) -> Result<(Arc<Node>, Body), Error> {
        let attempt = |attempt: CallAttempt| async move {
            self.send(&attempt, request).await.map(|body| (attempt.node, body))
        };
        self.retry(Effect::None, limit, attempt).await.result
    }

    pub(super) async fn send(
        &self,
        attempt: &CallAttempt,
        request: &Request,
    ) -> Result<Body, Error> {
        let mut body = self.link.send(&attempt.node.connections, request).await?;
        body.activity = attempt.activity.clone();
        Ok(body)
    }

    async fn ask(&self, node: Arc<Node>, limit: Duration) -> Result<(Arc<Node>, Endpoints), Error> {
        let request = Request::to(Method::GET, "/v1/endpoints", Bytes::new());
        let asking = async { self.link.send(&node.connections, &request).await?.json().await };
        let silent = || format!("no response within {} ms", limit.as_millis());
        let found = timeout(limit, asking).await;
        let found = found.map_err(|_| node.endpoint.failed(Stage::Http, silent()))??;
        Ok((node, found))
    }

    fn refresh_if_due(self: &Arc<Self>, now: Instant) {
        let mut state = lock(&self.state);
        if state.refresh.is_none_or(|due| now < due) {
            return;
        }
        state.refresh = Some(now + REFRESH_INTERVAL);
        let (nodes, first) = (self.clone(), state.list[0].clone());
        drop(state);
        // After an error, the client goes on with what it knows.
        runtime::spawn(async move {
            let (node, found) = nodes.ask(first, PATIENCE).await.ok()?;
            let (leader, _) = nodes.ask(nodes.learn(&node, &found)?, PATIENCE).await.ok()?;
            lock(&nodes.state).set_leader(leader);
            Some(())
        });
    }

    /// Updates the list with what `node` has reported. Returns the leader, if it has yet to answer.
    fn learn(&self, node: &Arc<Node>, found: &Endpoints) -> Option<Arc<Node>> {
        let sibling = |address: &String| node.endpoint.sibling(address, &self.given).ok();
        let members: Vec<Endpoint> = found.members.iter().filter_map(sibling).collect();
        let mut state = lock(&self.state);
        state.list.retain(|known| {
            self.given.contains(&known.endpoint) || members.contains(&known.endpoint)
        });
        for member in members {
            if state.list.iter().all(|known| *known.endpoint != member) {
                state.list.push_back(self::node(&self.link, member));
            }
        }
        if found.leader.as_ref() == Some(&found.address) {
            state.set_leader(node.clone());
            return None;
        }
        let leader = found.leader.as_ref().and_then(sibling);
        state.leader.take_if(|known| Some(&*known.endpoint) != leader.as_ref());
        let leader = leader.filter(|_| state.leader.is_none())?;
        state.list.iter().find(|known| *known.endpoint == leader).cloned()
    }
}

impl State {
    /// Sends writes to `leader`, unless its connections have failed meanwhile.
    fn set_leader(&mut self, leader: Arc<Node>) {
        if self.list.iter().any(|known| Arc::ptr_eq(known, &leader)) {
            self.leader = Some(leader);
        }
    }
}

fn node(link: &Arc<Link>, endpoint: Endpoint) -> Arc<Node> {
    let endpoint = Arc::new(endpoint);
    let connections = Arc::new(Connections::new(&link.connectors, endpoint.clone()));
    let batcher = Batcher::start(link.clone(), connections.clone());
    Arc::new(Node { endpoint, batcher, connections })
}

/// The end of a call.
pub(super) struct Retried<T> {
    pub(super) result: Result<T, Error>,
    /// Whether another attempt than the one with this result may have been applied.
    pub(super) was_repeated: bool,
}

/// The failed attempts of a call.
#[derive(Default)]
struct Failures {
    error: Option<Error>,
    /// Those that were the fault of a node.
    count: u32,
    may_have_applied: bool,
}

impl Failures {
    /// Ends the call with `result`, while `unanswered` attempts are still on their way.
    fn end<T>(self, result: Result<T, Error>, effect: Effect, unanswered: usize) -> Retried<T> {
        let was_repeated = self.may_have_applied || unanswered > 0;
        let is_unknown = was_repeated && effect != Effect::None;
        let result = result.map_err(|error| if is_unknown { error.after_attempt() } else { error });
        Retried { result, was_repeated }
    }
}

/// Returns the error to report: the latest answer of a node, or else the first failure to reach one.
fn more_telling(earlier: Option<Error>, later: Error) -> Error {
    let rank = |error: &Error| match error {
        Error::Unreachable { .. } => 0,
        Error::OtherCluster { .. } => 1,
        _ => 2,
    };
    earlier.filter(|earlier| rank(&later) < 2 && rank(earlier) >= rank(&later)).unwrap_or(later)
}
