//! `RangeStream`: a range as a stream of messages.
//!
//! The range is read only once. For `Range`, a large one is read twice, because its one message
//! begins with its length ([`reply`](super::reply)).

use super::access::Needs;
use super::convert::{self, header};
use super::listing::RangeListing;
use super::messages::{
    KeyValue, RangeRequest, RangeResponse, RangeStreamResponse, SortOrder, SortTarget,
};
use super::range::{RangeSnapshot, snapshot};
use super::requests::Requests;
use super::status::{GrpcCode, GrpcStatus};
use crate::service::Call;
use axon_core::{Error, Revision};
use futures_util::{Stream, TryStreamExt, stream};
use std::sync::Arc;

/// Reads a range in parts, each when the client has accepted the one before.
pub(crate) fn range(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<RangeStreamResponse, GrpcStatus>> + Send + 'static {
    let parts = |download: RangeDownload| stream::try_unfold(download, RangeDownload::next_part);
    stream::once(RangeDownload::start(call, requests)).map_ok(parts).try_flatten()
}

/// A range that is sent in parts.
struct RangeDownload {
    call: Arc<Call>,
    listing: RangeListing,
    /// The revision of the store at the start.
    newest: Revision,
    count_only: bool,
    /// Whether it has the permit of a [download](Call::start_download). A range of one part needs
    /// none.
    has_permit: bool,
}

impl RangeDownload {
    async fn start(call: Arc<Call>, mut requests: Requests) -> Result<Self, GrpcStatus> {
        let request: RangeRequest = requests.only().await?;
        request.check()?;

        // As in etcd, a target without an order is accepted, and sorts in ascending order.
        let is_by_key =
            request.sort_target == SortTarget::KEY && request.sort_order == SortOrder::ASCEND;
        if request.sort_order != SortOrder::NONE && !is_by_key {
            let error = "RangeStream does not support custom sort orders";
            return Err(GrpcStatus::new(GrpcCode::Unimplemented, error));
        }
        if request.has_filter() {
            let error = "RangeStream does not support revision filters";
            return Err(GrpcStatus::new(GrpcCode::Unimplemented, error));
        }

        call.cluster.check_bound_len(request.bound_bytes())?;
        call.authorize(&request.needed()).await?;

        let RangeSnapshot { snapshot, newest } = snapshot(&call, &request).await?;
        let count_only = request.count_only;
        let listing = RangeListing::new(snapshot.into(), request);
        Ok(Self { call, listing, newest, count_only, has_permit: false })
    }

    async fn next_part(mut self) -> Result<Option<(RangeStreamResponse, Self)>, GrpcStatus> {
        if self.listing.is_done {
            return Ok(None);
        }

        let start = if self.has_permit { None } else { Some(self.listing.clone()) };
        let (mut listing, mut kvs) = read(&self.call, self.listing).await?;
        if let Some(start) = start
            && !listing.is_done
        {
            // It must hold no memory while it waits for the permit: the running downloads need that
            // memory to finish. So the part is dropped, and read again.
            drop((listing, kvs));
            let held_bytes = 0;
            self.call.start_download(held_bytes).await?;
            self.has_permit = true;
            (listing, kvs) = read(&self.call, start).await?;
        }

        let mut part = RangeResponse { kvs, ..RangeResponse::default() };
        if listing.is_done {
            part.header = header(&self.call, self.newest);
            part.more = listing.more && !self.count_only;
            part.count = listing.count.unwrap_or_default().cast_signed();
        }

        self.listing = listing;
        Ok(Some((RangeStreamResponse { range_response: Some(part) }, self)))
    }
}

/// Returns the next key-values of `listing`, and the listing after them.
async fn read(
    call: &Call,
    mut listing: RangeListing,
) -> Result<(RangeListing, Vec<KeyValue>), GrpcStatus> {
    call.reserve_page().await?;

    let mut kvs = Vec::new();
    while kvs.is_empty() && !listing.is_done {
        let read = move || {
            listing.next_chunk(&mut |found| {
                kvs.push(convert::key_value(found.read()?));
                Ok(())
            })?;
            Ok::<_, Error>((listing, kvs))
        };
        (listing, kvs) = call.cluster.bulk_scan(read).await?;
    }
    Ok((listing, kvs))
}
