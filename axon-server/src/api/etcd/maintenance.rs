//! The `Maintenance` service.

use super::convert::{self, header, local_header};
use super::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Empty, HashKvRequest,
    HashKvResponse, HashResponse, HeaderResponse, MoveLeaderRequest, SnapshotResponse,
    StatusResponse,
};
use super::requests::Requests;
use super::status::{GrpcCode, GrpcStatus};
use crate::net::stream_permits::StreamPermit;
use crate::service::Call;
use crate::wire::ETCD_VERSION;
use axon_core::backup::{Backup, PADDING_ALIGNMENT};
use axon_core::serve::{LocalSnapshot, PageOptions};
use axon_core::{Error, KeyRange, NodeId};
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use prost::Message;
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// Returns the status of this server.
pub(crate) async fn status(call: Arc<Call>, _: Empty) -> Result<StatusResponse, GrpcStatus> {
    let status = call.cluster.status()?;
    let metrics = call.cluster.metrics();

    let mut errors = Vec::new();
    if status.leader.is_none() {
        errors.push("etcdserver: no leader".to_owned());
    }
    errors.extend(status.integrity.corruption);

    // The quota of the whole store has the lowest prefix.
    let quotas = call.cluster.quotas().unwrap_or_default();
    let of_store = quotas.first().filter(|first| first.prefix.is_empty());
    let quota_bytes = of_store.and_then(|status| status.quota.bytes).unwrap_or_default();

    Ok(StatusResponse {
        header: header(&call, status.revision),
        version: ETCD_VERSION.to_owned(),
        db_size: metrics.state_disk_bytes.cast_signed(),
        leader: status.leader.map_or(0, |leader| leader.id.0),
        raft_index: status.committed_index.0,
        raft_term: status.term,
        raft_applied_index: status.applied_index.0,
        errors,
        db_size_in_use: metrics.state_row_bytes.cast_signed(),
        is_learner: status.membership.is_learner(),
        storage_version: ETCD_VERSION.to_owned(),
        db_size_quota: quota_bytes.try_into().unwrap_or(i64::MAX),
    })
}

/// Lists the alarms of this server. There is one while its disk is low on space, or the quota of the
/// store is full. That alarm ends by itself, so deactivating it does nothing.
pub(crate) async fn alarm(
    call: Arc<Call>,
    request: AlarmRequest,
) -> Result<AlarmResponse, GrpcStatus> {
    if request.action == AlarmAction::ACTIVATE {
        return Err(GrpcStatus::new(
            GrpcCode::Unimplemented,
            "etcdserver: alarms cannot be activated",
        ));
    }

    let status = call.cluster.status()?;
    let is_low = status.disk.is_some_and(|disk| disk.low);
    let is_full = is_low || call.cluster.view()?.is_store_full();

    let mut alarms = Vec::new();
    if request.action == AlarmAction::GET && is_full {
        alarms.push(AlarmMember { member_id: status.node_id.0, alarm: AlarmType::NOSPACE });
    }
    Ok(AlarmResponse { header: header(&call, status.revision), alarms })
}

/// Does nothing: free space is returned in the background.
pub(crate) async fn defragment(call: Arc<Call>, _: Empty) -> Result<HeaderResponse, GrpcStatus> {
    Ok(HeaderResponse { header: local_header(&call).await })
}

/// Returns the hash of the whole state.
pub(crate) async fn hash(call: Arc<Call>, _: Empty) -> Result<HashResponse, GrpcStatus> {
    let status = call.cluster.status()?;
    Ok(HashResponse { header: header(&call, status.revision), hash: status.state_hash as u32 })
}

/// Returns a hash of all key-values at a revision, which is the same on every server.
pub(crate) async fn hash_kv(
    call: Arc<Call>,
    request: HashKvRequest,
) -> Result<HashKvResponse, GrpcStatus> {
    // It reads the whole store, as a backup does.
    let _permit = call.backups.acquire(call.client())?;

    let snapshot = match convert::requested_revision(request.revision) {
        Some(revision) => call.cluster.snapshot_at(revision).await?,
        None => call.local_snapshot().await?,
    };
    let revision = snapshot.revision();
    let hash = hash_of(&call, snapshot).await?;

    Ok(HashKvResponse {
        header: local_header(&call).await,
        hash,
        compact_revision: convert::revision(call.cluster.status()?.compacted_revision),
        hash_revision: convert::revision(revision),
    })
}

/// Returns the first four bytes of the SHA-256 of all key-values.
async fn hash_of(call: &Call, snapshot: LocalSnapshot) -> Result<u32, Error> {
    let mut digest = Sha256::new();
    let mut rest = Some(KeyRange::all());

    while let Some(range) = rest {
        let snapshot = snapshot.clone();
        let hash_page = move || {
            let page = snapshot.page(&range, PageOptions::default())?;
            for key_value in page.items {
                digest.update(convert::key_value(key_value).encode_length_delimited_to_vec());
            }
            Ok::<_, Error>((digest, page.rest))
        };
        (digest, rest) = call.cluster.bulk_scan(hash_page).await?;
    }

    let digest: [u8; 32] = digest.finalize().into();
    let [a, b, c, d, ..] = digest;
    Ok(u32::from_be_bytes([a, b, c, d]))
}

/// Transfers leadership to another member.
pub(crate) async fn move_leader(
    call: Arc<Call>,
    request: MoveLeaderRequest,
) -> Result<HeaderResponse, GrpcStatus> {
    call.set_audit_object(request.target_id.to_string());
    match call.cluster.transfer_leadership(Some(NodeId(request.target_id))).await {
        Err(Error::UnknownMember { .. }) => Err(GrpcStatus::BAD_TRANSFEREE),
        Err(error) => Err(error.into()),
        Ok(_) => Ok(HeaderResponse { header: local_header(&call).await }),
    }
}

/// Streams a backup for `axon-server restore`. It is padded and ends with a digest, because etcd's
/// tools expect that of a snapshot.
pub(crate) fn snapshot(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<SnapshotResponse, GrpcStatus>> + Send + 'static {
    let responses =
        |sender: SnapshotSender| stream::try_unfold(sender, SnapshotSender::next_response);
    stream::once(SnapshotSender::start(call, requests)).map_ok(responses).try_flatten()
}

/// A backup that is being sent.
struct SnapshotSender {
    call: Arc<Call>,
    backup: Backup,
    permit: StreamPermit,
    /// The digest of everything that was sent.
    digest: Sha256,
    sent_bytes: usize,
    is_done: bool,
}

impl SnapshotSender {
    async fn start(call: Arc<Call>, mut requests: Requests) -> Result<Self, GrpcStatus> {
        requests.only::<Empty>().await?;

        let permit = call.backups.acquire(call.client())?;
        let backup = call.cluster.backup().await?;
        Ok(Self { call, backup, permit, digest: Sha256::new(), sent_bytes: 0, is_done: false })
    }

    async fn next_response(mut self) -> Result<Option<(SnapshotResponse, Self)>, GrpcStatus> {
        if self.is_done {
            return Ok(None);
        }

        let header = header(&self.call, self.backup.revision());
        let blob = if let Some(part) = self.backup.next().await? {
            self.permit.record(part.len())?;
            self.digest.update(&part);
            self.sent_bytes += part.len();
            part
        } else {
            self.is_done = true;
            self.trailer()
        };

        // The size is not known before the end, so this only says whether more follows.
        let remaining_bytes = u64::from(!self.is_done);
        let version = ETCD_VERSION.to_owned();
        Ok(Some((SnapshotResponse { header, remaining_bytes, blob, version }, self)))
    }

    /// Returns the padding, followed by the digest of everything including the padding.
    fn trailer(&mut self) -> Bytes {
        let padded_bytes = self.sent_bytes.next_multiple_of(PADDING_ALIGNMENT);
        let mut trailer = vec![0; padded_bytes - self.sent_bytes];
        self.digest.update(&trailer);

        trailer.extend(std::mem::take(&mut self.digest).finalize());
        trailer.into()
    }
}
