//! Asks the listed nodes, which run with empty directories, to create their cluster. This is the
//! sender's side; `bootstrap.rs` has that of the nodes.
//!
//! The sender chooses the id of the cluster, and repeats its request until a node's handshake shows
//! a cluster. The id tells whether this request has created it. So a lost reply does no harm, and
//! of two senders only one succeeds.

use crate::error::{Error, ErrorOutcome, TransportError};
use crate::raft::peers::message::{CreateCluster, PeerReply, PeerRequest};
use crate::runtime;
use crate::transport::rpc::{self, Hello, RpcClient};
use crate::transport::{Lane, Transport};
use crate::types::ClusterId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a node may take to answer. It first asks the other nodes, and its archive.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// The pause between two rounds of requests.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// The cluster that the listed nodes have after a request to create one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Creation {
    /// The request has created it.
    Created(ClusterId),
    /// It was there already, and nothing was changed.
    Existed(ClusterId),
}

impl Creation {
    /// Returns the id of a cluster that the request has created.
    ///
    /// # Errors
    /// [`Error::Conflict`] if it existed.
    pub fn created(self) -> Result<ClusterId, Error> {
        match self {
            Self::Created(id) => Ok(id),
            Self::Existed(id) => Err(refused(&format!("a listed node belongs to cluster {id}"))),
        }
    }
}

/// Asks the nodes at the peer addresses `members` to create their cluster, through a transport of
/// its own. One address is enough. See [`Cluster::create_cluster`](crate::Cluster::create_cluster).
///
/// Not cancel safe: if the future is dropped, the cluster may still be created.
///
/// # Errors
/// As [`Cluster::create_cluster`](crate::Cluster::create_cluster), except that an existing cluster
/// is a result.
#[cfg(all(feature = "serve", feature = "tcp"))]
#[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
pub async fn create_cluster(
    members: &[String],
    secret: Option<&crate::config::Secret>,
    timeout: Duration,
) -> Result<Creation, Error> {
    let transport = crate::transport::tcp::TcpTransport::bind("127.0.0.1:0", secret).await?;
    request(Arc::new(transport), members, timeout).await
}

/// Sends rounds of requests to `members`. Begins none after `timeout`, except to learn whether the
/// last one has created the cluster.
pub(crate) async fn request(
    transport: Arc<dyn Transport>,
    members: &[String],
    timeout: Duration,
) -> Result<Creation, Error> {
    let begun = runtime::now();
    let cluster_id = ClusterId(runtime::random_u128());
    let mut request = CreateCluster { cluster_id, members: members.iter().cloned().collect() };

    loop {
        let may_be_created = match ask_each(&transport, &request).await? {
            Round::Found(id) if id == cluster_id => return Ok(Creation::Created(id)),
            Round::Found(id) => return Ok(Creation::Existed(id)),
            Round::Listed(listed) => {
                request.members = listed;
                false
            }
            Round::NotYet(reason) if begun.elapsed() >= timeout => return Err(refused(&reason)),
            Round::NotYet(_) => false,
            Round::Unknown => true,
        };

        if begun.elapsed() >= timeout.saturating_add(ANSWER_DEADLINE) {
            let outcome =
                if may_be_created { ErrorOutcome::Unknown } else { ErrorOutcome::NotApplied };
            return Err(Error::timeout(begun.elapsed(), outcome));
        }
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// The result of one request to each node.
enum Round {
    /// A node belongs to this cluster.
    Found(ClusterId),
    /// The only node that was named has this list.
    Listed(BTreeSet<String>),
    /// No cluster was created, for this reason, which may pass.
    NotYet(String),
    /// A node is creating the cluster, or its reply was lost.
    Unknown,
}

async fn ask_each(transport: &Arc<dyn Transport>, request: &CreateCluster) -> Result<Round, Error> {
    let asking = request.members.iter().map(|address| async move {
        let hello = Hello::new(None, None, "create-cluster", Lane::Control);
        let client = RpcClient::new(transport.clone(), address, hello, None);
        let body = PeerRequest::CreateCluster(request.clone()).encode();

        let reply = client.request(body, ANSWER_DEADLINE).await;
        let cluster_id = client.peer().and_then(|peer| peer.cluster_id);
        (address, cluster_id, reply.and_then(|reply| rpc::decode(&reply)))
    });
    let mut asking: FuturesUnordered<_> = asking.collect();

    let mut refusal = None;
    let mut is_unknown = false;
    let mut reasons = BTreeMap::new();
    while let Some((address, cluster_id, reply)) = asking.next().await {
        if let Some(id) = cluster_id {
            return Ok(Round::Found(id));
        }

        match reply {
            Ok(PeerReply::Elsewhere { members, .. }) => {
                return Ok(Round::Listed(members.into_iter().collect()));
            }
            Ok(PeerReply::Unavailable(reason)) => drop(reasons.insert(address, reason)),
            Err(error @ TransportError::Unreachable { .. }) => {
                reasons.insert(address, error.to_string());
            }
            Ok(PeerReply::Refused { reason } | PeerReply::Unsupported(reason))
            | Err(TransportError::Refused { reason, .. }) => {
                refusal = Some(format!("{address}: {reason}"));
            }
            _ => is_unknown = true,
        }
    }

    match refusal {
        _ if is_unknown => Ok(Round::Unknown),
        Some(reason) => Err(refused(&reason)),
        // The node whose address sorts first creates the cluster, and so knows best.
        None => Ok(Round::NotYet(reasons.into_values().next().unwrap_or_default())),
    }
}

fn refused(reason: &str) -> Error {
    Error::conflict(format!("no cluster was created: {reason}"))
}
