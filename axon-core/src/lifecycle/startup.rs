//! Gives a replica its identity: creates a cluster, resumes a replica, or joins a cluster.
//!
//! These rules prevent a second cluster (see also [`identity`](crate::storage::identity)):
//!
//! * A cluster is created only in a directory without an identity, and only by [`init`], by a replica that no
//!   other can reach, or by the listed replica that `bootstrap.rs` chooses.
//! * A joining node stores a nonce before its first join request, and its identity before it takes part.
//! * Everything that can be rejected is rejected before anything is changed.

use super::bootstrap::{self, BootstrapPoll, JoiningNode, RoundResult};
use super::plugins::{Creation, Plugins};
use crate::config::{Config, ExistingArchive, Origin};
use crate::error::{Error, StorageError};
use crate::raft::peers;
use crate::raft::peers::message::{JoinRequest, Reply, Request};
use crate::runtime;
use crate::storage::builtin::{DiskEngine, MemoryEngine};
use crate::storage::identity::quarantine::Quarantine;
use crate::storage::identity::{self, DataDir, Identity};
use crate::storage::space::Reserve;
use crate::storage::{Storage, StorageEngine};
use crate::transport::Transport;
use crate::transport::memory::MemNetwork;
#[cfg(feature = "tcp")]
use crate::transport::tcp::TcpTransport;
use crate::types::{ClusterId, Member, NodeId};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The id of the replica that creates a cluster.
const FIRST_NODE_ID: NodeId = NodeId(1);
/// The minimum and maximum backoff between two rounds of join requests.
const JOIN_PAUSE_MIN: Duration = Duration::from_millis(100);
const JOIN_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The most addresses from members that a joining node remembers.
const LEARNED_ADDRESSES_MAX: usize = 32;
/// The most addresses tried in one round.
const REQUESTS_PER_ROUND_MAX: usize = 64;
/// The timeout of one join request.
const JOIN_REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// A replica with an identity, its storage open.
pub(crate) struct OpenedReplica {
    pub(crate) identity: Identity,
    pub(crate) storage: Storage,
    /// The lock on the data directory; `None` in memory.
    pub(crate) directory: Option<DataDir>,
    /// The disk reserve; `None` if the disk is not monitored.
    pub(crate) reserve: Option<Reserve>,
    /// Addresses of members, learned while joining.
    pub(crate) addresses: Vec<String>,
    /// The quarantine that the replica has just left.
    pub(crate) quarantine: Option<Quarantine>,
}

impl Identity {
    /// Reports whether this replica created its cluster, and not from another one's data: the first replica
    /// of a recovered or restored cluster has an id that was never used.
    pub(crate) fn created_cluster(&self) -> bool {
        self.origin == identity::IdentityOrigin::Init && self.node_id == FIRST_NODE_ID
    }

    /// Reports whether this replica may have begun its cluster without an operator. Then it yields
    /// to an older cluster that still counts it as a member.
    pub(crate) fn heeds_claims(&self, config: &Config) -> bool {
        let is_first = self.origin == identity::IdentityOrigin::Init;
        self.created_cluster() || (is_first && config.existing_archive == ExistingArchive::Restore)
    }

    pub(crate) fn nonce(&self) -> u128 {
        match self.origin {
            identity::IdentityOrigin::Init => 0,
            identity::IdentityOrigin::Join(nonce) => nonce,
        }
    }
}

/// Creates a cluster in an empty directory.
pub(crate) fn init(config: &Config, engine: &dyn StorageEngine) -> Result<ClusterId, Error> {
    let Some(path) = &config.data_dir else {
        return Err(Error::mismatch("data_dir", "a cluster needs a data directory"));
    };
    let requested = match &config.origin {
        Origin::Init(requested) => *requested,
        _ => None,
    };
    if DataDir::holds_replica(path) {
        let directory = DataDir::lock(path)?;
        let held = directory.identity()?;
        let held = held.map_or_else(String::new, |held| {
            format!("{} of cluster {}", held.name, held.cluster_id)
        });
        return Err(Error::mismatch(
            path,
            format!("the directory already contains {held}; nothing was changed"),
        ));
    }
    DataDir::check_vacant(path, engine)?;
    if DataDir::is_quarantined(path) {
        return Err(Error::mismatch(
            path,
            "the directory contains a quarantined replica that is about to rejoin its cluster",
        ));
    }
    let directory = DataDir::lock(path)?;
    let identity = first_identity(config, requested);
    create_replica(Some(&directory), &identity, engine)?;
    Ok(identity.cluster_id)
}

fn first_identity(config: &Config, requested: Option<ClusterId>) -> Identity {
    Identity {
        cluster_id: requested.unwrap_or_else(|| ClusterId(runtime::random_u128())),
        node_id: FIRST_NODE_ID,
        name: config.name.clone(),
        log_id: runtime::random_u128(),
        origin: identity::IdentityOrigin::Init,
    }
}

/// Creates log and state, then the identity, which proves that they existed. Without a directory, they are in
/// memory.
fn create_replica(
    directory: Option<&DataDir>,
    identity: &Identity,
    engine: &dyn StorageEngine,
) -> Result<(), StorageError> {
    let Some(directory) = directory else { return engine.create(Path::new(""), identity.log_id) };
    directory.begin_creation()?;
    engine.create(directory.path(), identity.log_id)?;
    directory.write_identity(identity)
}

/// Checks the settings against the data directory, without changing the disk or using the network.
pub(crate) fn check_before_changes(
    config: &Config,
    engine: &dyn StorageEngine,
) -> Result<(), Error> {
    let Some(path) = &config.data_dir else { return Ok(()) };
    if DataDir::holds_replica(path) {
        return Ok(());
    }
    DataDir::check_vacant(path, engine)?;
    match &config.origin {
        _ if DataDir::is_quarantined(path) => Ok(()),
        Origin::Resume => Err(Error::mismatch(
            path,
            "the directory contains no replica: list all replicas in `members`, set some to \
             `join`, or create a cluster with `init`, once",
        )),
        // The same call runs at every start, and this one may be the first after the disk was lost.
        Origin::Init(_) if config.listen.is_some() => Err(Error::mismatch(
            path,
            "the directory is empty, and a replica that listens for peers does not create a \
             cluster at startup: after a lost disk, that would cause a split brain. List all \
             replicas in `members`, or create the cluster once with `Builder::create_cluster`",
        )),
        _ => Ok(()),
    }
}

/// Returns the plugged-in storage engine, or the built-in one for `config`.
pub(crate) fn storage_engine(
    config: &Config,
    plugged: Option<Arc<dyn StorageEngine>>,
) -> Arc<dyn StorageEngine> {
    match plugged {
        Some(engine) => engine,
        None if config.data_dir.is_some() => {
            Arc::new(DiskEngine::new(config.memory().page_cache_bytes))
        }
        None => Arc::new(MemoryEngine::new()),
    }
}

/// Returns the plugged-in transport, or the built-in one for `config`.
#[cfg_attr(not(feature = "tcp"), allow(clippy::unused_async, reason = "only TCP waits"))]
pub(crate) async fn transport(
    config: &Config,
    plugged: Option<Arc<dyn Transport>>,
) -> Result<Arc<dyn Transport>, Error> {
    match (plugged, &config.listen) {
        (Some(transport), _) => Ok(transport),
        #[cfg(feature = "tcp")]
        (None, Some(listen)) => {
            let file = config.data_dir.as_ref().map(|path| path.join(identity::ADDRESSES));
            let transport = TcpTransport::bind(listen, config.secret.as_ref()).await?;
            Ok(Arc::new(transport.with_address_file(file)))
        }
        #[cfg(not(feature = "tcp"))]
        (None, Some(_)) => {
            let reason = "enable the feature `tcp` of axon-core, or set a `transport`".into();
            Err(crate::error::ConfigError { setting: "listen", reason }.into())
        }
        // A replica without a network: it reaches nobody, and nobody reaches it.
        (None, None) => Ok(Arc::new(MemNetwork::new().transport("alone"))),
    }
}

/// Opens the replica in the data directory, or creates the one that `config` asks for. `None` if it has to
/// join first.
pub(crate) fn open_or_create(
    config: &Config,
    engine: &dyn StorageEngine,
) -> Result<Option<OpenedReplica>, Error> {
    let directory = config.data_dir.as_deref().map(DataDir::lock).transpose()?;
    let mut held = None;
    if let Some(directory) = &directory {
        if directory.prepare_rejoin()? {
            return Ok(None);
        }
        held = directory.identity()?;
    }
    let identity = match (held, &config.origin, &directory) {
        (Some(identity), origin, _) => {
            check_identity(&identity, config, origin)?;
            identity
        }
        (None, Origin::Init(requested), directory) => {
            let identity = first_identity(config, *requested);
            create_replica(directory.as_ref(), &identity, engine)?;
            identity
        }
        (None, Origin::Resume, Some(directory)) => {
            return Err(Error::mismatch(
                directory.path(),
                "the directory no longer contains a replica",
            ));
        }
        _ => return Ok(None),
    };
    open(directory, identity, engine).map(Some)
}

fn check_identity(identity: &Identity, config: &Config, origin: &Origin) -> Result<(), Error> {
    let Identity { name, cluster_id, node_id, .. } = identity;
    let reason = match origin {
        _ if *name != config.name => {
            let asked = &config.name;
            format!(
                "the directory belongs to {name}, not to {asked}: use that name, or another \
                 directory"
            )
        }
        Origin::Init(Some(requested)) if requested != cluster_id => {
            format!("the directory belongs to cluster {cluster_id}, not to {requested}")
        }
        _ if config.certificate().is_some_and(|own| !own.is_for(*cluster_id, *node_id)) => {
            format!(
                "the certificate was not issued for id {node_id} of cluster {cluster_id}: start \
                 the replica with the cluster secret"
            )
        }
        _ => return Ok(()),
    };
    Err(Error::mismatch(config.data_dir.clone().unwrap_or_default(), reason))
}

/// Opens the storage of a replica, in memory without a directory.
fn open(
    directory: Option<DataDir>,
    identity: Identity,
    engine: &dyn StorageEngine,
) -> Result<OpenedReplica, Error> {
    let path = directory.as_ref().map_or(Path::new(""), DataDir::path);
    let reserve = engine.disk().map(|disk| Reserve::new(disk, path));
    if let Some(reserve) = &reserve {
        reserve.release_for_start();
    }
    let storage = engine.open(path, identity.log_id)?;
    let quarantine = directory.as_ref().map(DataDir::quarantine).transpose()?.flatten();
    let addresses = quarantine.as_ref().map_or_else(Vec::new, |former| former.addresses().to_vec());
    Ok(OpenedReplica { identity, storage, directory, reserve, addresses, quarantine })
}

/// What a replica with an empty directory needs to join a cluster.
pub(super) struct Joiner<'a> {
    pub(super) config: &'a Config,
    pub(super) plugins: &'a Plugins,
    pub(super) engine: &'a Arc<dyn StorageEngine>,
    pub(super) transport: &'a Arc<dyn Transport>,
    pub(super) member: &'a Member,
}

/// How a replica has found its cluster.
pub(super) enum Joined<T> {
    Member(T),
    /// No listed replica has a cluster, so this one must restore the archived one with this id.
    MustRestore(ClusterId),
}

/// Asks to join until a leader accepts this node, or `stopped` is ready. `on_wait` gets the reason after each
/// unsuccessful round.
pub(super) async fn join(
    joiner: &Joiner<'_>,
    on_wait: impl FnMut(String),
    stopped: impl Future<Output = ()>,
) -> Result<Joined<OpenedReplica>, Error> {
    let Joiner { config, engine, transport, member, .. } = *joiner;
    let (data_dir, fresh) = (config.data_dir.clone(), runtime::random_u128());
    let locking = runtime::blocking(move || -> Result<_, StorageError> {
        let directory = data_dir.as_deref().map(DataDir::lock).transpose()?;
        let nonce = directory.as_ref().map_or(Ok(fresh), |directory| directory.nonce(fresh))?;
        Ok((directory, nonce))
    });
    let (directory, nonce) = locking.await?;
    let nonce = config.certificate().map_or(nonce, |certificate| certificate.subject.nonce);
    let quarantine = directory.as_ref().map(DataDir::quarantine).transpose()?.flatten();
    let configured = config.origin.addresses();
    let known = quarantine.as_ref().map_or(&[][..], Quarantine::addresses);
    if configured.is_empty() && known.is_empty() {
        return Err(Error::NotReady {
            reason: "no member address to join: set `join` or `members`".into(),
        });
    }
    let mut targets = JoinTargets::new(configured.iter().chain(known), member);
    let joining_node = Arc::new(JoiningNode::new(config, nonce, quarantine.is_some()));

    let joining = obtain_identity(joiner, nonce, &joining_node, &mut targets, on_wait);
    let identity = tokio::select! {
        outcome = joining => match outcome {
            Joined::Member(identity) => identity,
            Joined::MustRestore(archived) => return Ok(Joined::MustRestore(archived)),
        },
        () = stopped => return Err(Error::ShutDown),
        never = bootstrap::serve(&joining_node, transport) => match never {},
    };
    let cluster_id = identity.cluster_id;
    if let Some(former) = quarantine.as_ref().filter(|former| former.cluster_id != cluster_id) {
        let reason = format!(
            "the directory belongs to cluster {}, but cluster {cluster_id} accepted the join \
                 request",
            former.cluster_id
        );
        return Err(Error::mismatch(config.data_dir.clone().unwrap_or_default(), reason));
    }
    let engine = engine.clone();
    let opened = runtime::blocking(move || {
        create_replica(directory.as_ref(), &identity, &*engine)?;
        open(directory, identity, &*engine)
    })
    .await?;
    let addresses = targets.learned.into_iter().chain(opened.addresses).collect();
    Ok(Joined::Member(OpenedReplica { addresses, ..opened }))
}

/// Asks to join until this replica has an identity: an id in a cluster, or in a new one that it creates.
async fn obtain_identity(
    joiner: &Joiner<'_>,
    nonce: u128,
    joining_node: &JoiningNode,
    targets: &mut JoinTargets,
    mut on_wait: impl FnMut(String),
) -> Joined<Identity> {
    let Joiner { config, transport, member, .. } = *joiner;
    let join = JoinRequest { nonce, member: member.clone() };
    // A replica that rejoins after a quarantine replaces its own old member.
    let replaces = config.replace || joining_node.rejoins;
    let request = if replaces { Request::Replace(join) } else { Request::Join(join) };
    let mut poll = BootstrapPoll::new(config, &member.peer_address);
    let mut pause = JOIN_PAUSE_MIN;
    loop {
        let asked = ask_each(transport, targets, &request, joining_node, &mut poll);
        let round = match asked.await {
            Ok((cluster, id))
                if config.certificate().is_some_and(|own| !own.is_for(cluster, id)) =>
            {
                RoundResult::Wait(format!("the assigned id {id} does not match the certificate"))
            }
            Ok((cluster_id, node_id)) => {
                tracing::info!("joining cluster {cluster_id} with id {node_id}");
                let origin = identity::IdentityOrigin::Join(nonce);
                let (name, log_id) = (member.name.clone(), runtime::random_u128());
                return Joined::Member(Identity { cluster_id, node_id, name, log_id, origin });
            }
            Err(reason) => poll.end_round(reason),
        };
        let reason = match round {
            RoundResult::Create => match create_cluster(joiner, joining_node).await {
                Ok(created) => return created,
                Err(reason) => reason,
            },
            RoundResult::RetrySoon(reason) => {
                pause = JOIN_PAUSE_MIN;
                reason
            }
            RoundResult::Wait(reason) => reason,
        };
        tracing::info!("not a member yet: {reason}");
        on_wait(format!("joining: {reason}"));
        tokio::time::sleep(pause + runtime::jitter(pause)).await;
        pause = (pause * 2).min(JOIN_PAUSE_MAX);
    }
}

/// Creates the cluster that no listed replica has, or returns why not.
async fn create_cluster(
    joiner: &Joiner<'_>,
    joining_node: &JoiningNode,
) -> Result<Joined<Identity>, String> {
    const NOT_FOUND: &str = "the cluster to rejoin was not found";
    if joining_node.rejoins {
        return Err(NOT_FOUND.into());
    }

    // Until the archive allows a cluster, the others must still hear that this node has none.
    let creation = joiner.plugins.creation(joiner.config).await;
    let creation = creation.inspect_err(|reason| tracing::error!("{reason}"))?;
    if !joining_node.may_create_cluster() {
        return Err(NOT_FOUND.into());
    }

    if let Creation::Restore(archived) = creation {
        return Ok(Joined::MustRestore(archived));
    }
    let identity = first_identity(joiner.config, None);
    tracing::info!("creating cluster {}: no listed member has one", identity.cluster_id);
    Ok(Joined::Member(identity))
}

/// The addresses that a joining node asks: the configured ones, and those learned from members.
struct JoinTargets {
    configured: Vec<String>,
    /// The latest first. Retained between rounds, in case the members that sent them are gone.
    learned: VecDeque<String>,
    own_address: String,
}

impl JoinTargets {
    fn new<'a>(addresses: impl Iterator<Item = &'a String>, member: &Member) -> Self {
        let own_address = member.peer_address.clone();
        let configured = addresses.filter(|address| **address != own_address);
        Self { configured: configured.cloned().collect(), learned: VecDeque::new(), own_address }
    }

    fn add(&mut self, address: String) {
        if address == self.own_address || self.configured.contains(&address) {
            return;
        }
        self.learned.retain(|named| *named != address);
        self.learned.push_front(address);
        self.learned.truncate(LEARNED_ADDRESSES_MAX);
    }

    /// Returns the first address that is not among the `tried` ones.
    fn next(&self, tried: &[String]) -> Option<String> {
        let mut all = self.configured.iter().chain(&self.learned);
        all.find(|address| !tried.contains(address)).cloned()
    }
}

/// Sends the request to each address once, and directly to the leader after an answer that names it.
async fn ask_each(
    transport: &Arc<dyn Transport>,
    targets: &mut JoinTargets,
    request: &Request,
    joining_node: &JoiningNode,
    poll: &mut BootstrapPoll,
) -> Result<(ClusterId, NodeId), String> {
    let mut reason = String::from("no member address is known");
    // From a leader, so it is more informative than later answers.
    let mut rejection = None;
    let mut tried: Vec<String> = Vec::new();
    let mut next = targets.next(&tried);
    while let Some(address) = next.take_if(|_| tried.len() < REQUESTS_PER_ROUND_MAX) {
        let mut leader = None;
        let (denials, hello) = (joining_node.denials(), joining_node.hello());
        let asked = peers::ask_address(transport, &address, hello, request, JOIN_REQUEST_DEADLINE);
        let reply = asked.await;
        if let Ok(reply) = &reply {
            poll.record(&address, reply);
        }
        match reply {
            Ok(Reply::Joined { cluster_id, id }) if joining_node.may_accept_id(denials) => {
                return Ok((cluster_id, id));
            }
            Ok(Reply::Joined { .. }) => reason = format!("retrying the join request to {address}"),
            Ok(Reply::NoCluster { .. }) if !tried.is_empty() => {}
            Ok(Reply::NoCluster { .. }) => reason = format!("{address} has no cluster yet"),
            Ok(Reply::Elsewhere { leader: named, members }) => {
                reason = match &named {
                    Some(leader) => format!("{address} redirects to the leader at {leader}"),
                    None => format!("{address} knows no leader"),
                };
                members.into_iter().rev().for_each(|address| targets.add(address));
                leader = named.filter(|leader| *leader != address);
            }
            Ok(Reply::Refused { reason: text, .. }) => {
                rejection = Some(format!("{address}: {text}"));
            }
            Ok(Reply::Removed) => {
                rejection = Some(format!(
                    "{address}: this node's certificate was used or revoked: delete the file \
                     `credentials`, if there is one, and invite the node again"
                ));
            }
            Ok(Reply::Unavailable(text)) => reason = format!("{address}: {text}"),
            Ok(other) => reason = format!("{address}: unexpected reply: {other:?}"),
            Err(error) => reason = error.to_string(),
        }
        tried.push(address);
        leader = leader.filter(|leader| !tried.contains(leader));
        next = leader.or_else(|| targets.next(&tried));
    }
    Err(rejection.unwrap_or(reason))
}
