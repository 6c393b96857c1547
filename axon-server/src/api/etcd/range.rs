//! Reads of keys and ranges, alone or in a transaction.

use super::access::Needs;
use super::convert::{self, header};
use super::format::Format;
use super::listing::{Listing, Source};
use super::messages::{
    RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, SortOrder, SortTarget,
};
use super::reply::{Field, Lister, Reply};
use super::requests::Requests;
use super::status::{Code, Status};
use crate::service::Call;
use axon_core::{Error, KeyValue, LocalSnapshot, Revision};
use futures_util::{Stream, TryStreamExt, stream};
use prost::Message;
use std::sync::Arc;

/// Reads a key or a range.
pub(crate) async fn range(call: Arc<Call>, request: RangeRequest) -> Result<Reply, Status> {
    request.check()?;
    if request.range_end.is_empty() {
        let (snapshot, newest) = snapshot(&call, &request).await?;
        let found = call.read_key(&snapshot, &request.key).await?;
        let response = request.respond(found, header(&call, newest));
        if call.try_reserve(response.encoded_len()) {
            return Ok(Reply::of(Format::of(&call), &response));
        }
    }
    // Boxed: reads of one key stay small.
    Box::pin(async {
        check_bound(&call, request.bound_bytes())?;
        call.reserve_page().await?;
        let (snapshot, newest) = snapshot(&call, &request).await?;
        request.list(&mut Lister::new(&call, 0), snapshot.into(), header(&call, newest)).await
    })
    .await
}

/// Reads a range in parts, each when the client has accepted the one before.
pub(crate) fn stream(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<RangeStreamResponse, Status>> + Send + 'static {
    let parts = |download| {
        stream::try_unfold(download, async |download: Download| download.next_part().await)
    };
    stream::once(Download::start(call, requests)).map_ok(parts).try_flatten()
}

/// A range that is sent in parts.
struct Download {
    call: Arc<Call>,
    listing: Listing,
    /// The revision of the store when it began.
    newest: Revision,
    count_only: bool,
}

impl Download {
    async fn start(call: Arc<Call>, mut requests: Requests) -> Result<Self, Status> {
        let request: RangeRequest = requests.only().await?;
        request.check()?;

        if request.sort_target != SortTarget::KEY || request.sort_order == SortOrder::DESCEND {
            let error = "RangeStream does not support custom sort orders";
            return Err(Status::new(Code::Unimplemented, error));
        }
        if request.has_filter() {
            let error = "RangeStream does not support revision filters";
            return Err(Status::new(Code::Unimplemented, error));
        }
        check_bound(&call, request.bound_bytes())?;
        call.authorize(&request.needed()).await?;

        let (snapshot, newest) = snapshot(&call, &request).await?;
        let count_only = request.count_only;
        Ok(Self { call, listing: Listing::new(snapshot.into(), request), newest, count_only })
    }

    async fn next_part(self) -> Result<Option<(RangeStreamResponse, Self)>, Status> {
        let Self { call, mut listing, newest, count_only } = self;
        if listing.is_done {
            return Ok(None);
        }

        call.reserve_page().await?;
        let mut kvs = Vec::new();
        while kvs.is_empty() && !listing.is_done {
            let step = move || listing.step().map(|found| (listing, found));
            (listing, kvs) = call.continue_scan(step).await?;
        }

        let mut part = RangeResponse { kvs, ..RangeResponse::default() };
        if listing.is_done {
            part.header = header(&call, newest);
            part.more = listing.more && !count_only;
            part.count = listing.count.unwrap_or_default().cast_signed();
        } else {
            // The rest keeps its snapshot for as long as the client takes.
            call.start_download(part.encoded_len()).await?;
        }

        let response = RangeStreamResponse { range_response: Some(part) };
        Ok(Some((response, Self { call, listing, newest, count_only })))
    }
}

/// Rejects a range with a bound of `bytes` if that is longer than the successor of any key. Each
/// page copies it.
pub(super) fn check_bound(call: &Call, bytes: usize) -> Result<(), Error> {
    let limit = call.cluster.highest_limits().key_bytes_max + 1;
    if bytes > limit {
        return Err(Error::TooLarge { what: "bound of a range".into(), limit, got: bytes });
    }
    Ok(())
}

/// Returns the snapshot that `request` reads, and the revision of the store.
async fn snapshot(
    call: &Call,
    request: &RangeRequest,
) -> Result<(LocalSnapshot, Revision), Status> {
    let mut snapshot = if request.serializable {
        call.reported_snapshot().await?
    } else {
        call.latest_snapshot().await?
    };
    let newest = snapshot.revision();
    if let Some(revision) = convert::requested(request.revision) {
        snapshot = Box::pin(call.cluster.snapshot_at(revision)).await?;
    }
    Ok((snapshot, newest))
}

impl RangeRequest {
    pub(super) fn check(&self) -> Result<(), Status> {
        if self.key.is_empty() {
            return Err(Status::EMPTY_KEY);
        }
        let is_known = (0..=SortOrder::DESCEND).contains(&self.sort_order)
            && (0..=SortTarget::VALUE).contains(&self.sort_target);
        if is_known { Ok(()) } else { Err(Status::INVALID_SORT) }
    }

    /// Returns the length of its longer bound.
    pub(super) fn bound_bytes(&self) -> usize {
        self.key.len().max(self.range_end.len())
    }

    /// Answers a request for one key.
    pub(super) fn respond(
        &self,
        found: Option<KeyValue>,
        header: Option<ResponseHeader>,
    ) -> RangeResponse {
        let count = found.is_some().into();
        let found = found.map(convert::key_value);
        let found = found.filter(|found| !self.count_only && self.selects(found));
        let kvs = found.map(|found| self.project(found)).into_iter().collect();
        RangeResponse { header, kvs, more: false, count }
    }

    /// Answers a request for any range.
    pub(super) async fn list(
        &self,
        lister: &mut Lister<'_>,
        source: Source,
        header: Option<ResponseHeader>,
    ) -> Result<Reply, Status> {
        let respond = |done: &Listing, kvs| {
            let count = done.count.unwrap_or_default().cast_signed();
            RangeResponse { header, kvs, more: done.more && !self.count_only, count }
        };
        lister.list(Listing::new(source, self.clone()), Field(2, "kvs"), respond).await
    }
}
