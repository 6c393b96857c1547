//! Reads of keys and ranges, alone or in a transaction.

use super::convert::{self, header};
use super::messages::{KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget};
use super::status::{Code, Status};
use crate::service::Call;
use axon_core::limits::PAGE_BYTES_MAX;
use axon_core::{KeyRange, Revision, Snapshot};
use bytes::Bytes;
use std::cmp::Reverse;
use std::ops::Bound;
use std::sync::Arc;

/// The most bytes of key-values in a response.
pub(super) const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The memory of a key-value besides its key and its value.
const PAIR_BYTES: usize = 128;
/// Key-values read from the store at once.
const PAGE_ITEMS_MAX: usize = 1_000;
/// Up to so many key-values are read without a switch to another thread, which would cost more.
const IN_PLACE_ITEMS_MAX: usize = 16;

/// Reads a key or a range.
pub(crate) async fn range(call: Arc<Call>, request: RangeRequest) -> Result<RangeResponse, Status> {
    request.check()?;
    if !call.is_grpc {
        // A response in JSON takes long to build, only to be refused.
        call.reserve_page().await?;
    }
    let store = if request.serializable { &call.local } else { &call.store };
    let mut snapshot = store.snapshot().await?;
    let newest = snapshot.revision();
    if let Some(revision) = convert::requested(request.revision) {
        snapshot = Box::pin(call.local.snapshot_at(revision)).await?;
    }
    let (key_values, count) = if request.range_end.is_empty() && !request.count_only {
        let found: Vec<_> = snapshot.get(&request.key)?.into_iter().collect();
        let count = found.len() as u64;
        (found, count)
    } else {
        // Boxed: reads of one key stay small.
        Box::pin(read_range(&call, &request, snapshot)).await?
    };
    Ok(request.respond(key_values, count, response_at(&call, newest)))
}

/// Reads the key-values that the response to `request` needs, and counts all keys of its range.
async fn read_range(
    call: &Call,
    request: &RangeRequest,
    mut snapshot: Snapshot,
) -> Result<(Vec<axon_core::KeyValue>, u64), Status> {
    let range = convert::range(&request.key, &request.range_end);
    let mut scan = request.scan(range.clone());
    while !scan.is_done {
        let bytes_max = scan.memory() + PAGE_BYTES_MAX;
        call.reserve(bytes_max).await?;
        if scan.items_max <= IN_PLACE_ITEMS_MAX {
            scan.read(&snapshot, bytes_max)?;
        } else {
            (snapshot, scan) = call
                .store
                .scan(move || {
                    scan.read(&snapshot, bytes_max)?;
                    Ok::<_, Status>((snapshot, scan))
                })
                .await?;
        }
    }
    let count = if scan.has_all() {
        scan.key_values.len() as u64
    } else {
        call.store.scan(move || snapshot.count(&range)).await?
    };
    Ok((scan.key_values, count))
}

fn response_at(call: &Call, revision: Revision) -> RangeResponse {
    RangeResponse { header: header(call, revision), ..RangeResponse::default() }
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

    /// Returns whether the order of keys is requested, and whether it is descending.
    fn key_order(&self) -> (bool, bool) {
        let descending = self.sort_order == SortOrder::DESCEND;
        (self.sort_target == SortTarget::KEY || self.sort_order == SortOrder::NONE, descending)
    }

    fn has_filter(&self) -> bool {
        let limits = [
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ];
        limits.iter().any(|limit| *limit != 0)
    }

    /// Returns a scan that reads what the response needs: one key-value more than its limit, or all.
    pub(super) fn scan(&self, range: KeyRange) -> Scan {
        let (by_key, descending) = self.key_order();
        let items_max = match usize::try_from(self.limit) {
            _ if self.count_only => 0,
            Ok(limit @ 1..) if by_key && !self.has_filter() => limit.saturating_add(1),
            _ => usize::MAX,
        };
        let keys_only = self.keys_only && self.sort_target != SortTarget::VALUE;
        Scan { keys_only, reverse: by_key && descending, ..Scan::new(range, items_max) }
    }

    /// Completes `response` with the requested part of `key_values`, in the requested order. `count`: the keys of the whole
    /// range.
    pub(super) fn respond(
        &self,
        key_values: Vec<axon_core::KeyValue>,
        count: u64,
        mut response: RangeResponse,
    ) -> RangeResponse {
        response.count = count.cast_signed();
        if self.count_only {
            return response;
        }
        let within =
            |revision, min, max| (min == 0 || revision >= min) && (max == 0 || revision <= max);
        let mut key_values: Vec<KeyValue> =
            key_values.into_iter().map(convert::key_value).collect();
        if self.has_filter() {
            key_values.retain(|key_value| {
                within(key_value.mod_revision, self.min_mod_revision, self.max_mod_revision)
                    && within(
                        key_value.create_revision,
                        self.min_create_revision,
                        self.max_create_revision,
                    )
            });
        }
        let limit = usize::try_from(self.limit).ok().filter(|limit| *limit > 0);
        if let Some(limit) = limit
            && self.sort_order == SortOrder::NONE
            && !self.has_filter()
        {
            // etcd then limits what it reads, and sorts only that.
            key_values.truncate(limit.saturating_add(1));
        }
        self.sort(&mut key_values);
        if let Some(limit) = limit
            && key_values.len() > limit
        {
            key_values.truncate(limit);
            response.more = true;
        }
        if self.keys_only {
            for key_value in &mut key_values {
                key_value.value = Bytes::new();
            }
        }
        response.kvs = key_values;
        response
    }

    fn sort(&self, key_values: &mut [KeyValue]) {
        let descending = self.sort_order == SortOrder::DESCEND;
        let number: fn(&KeyValue) -> i64 = match self.sort_target {
            SortTarget::VERSION => |key_value| key_value.version,
            SortTarget::CREATE => |key_value| key_value.create_revision,
            SortTarget::MOD => |key_value| key_value.mod_revision,
            SortTarget::VALUE if descending => {
                return key_values.sort_by(|one, other| other.value.cmp(&one.value));
            }
            SortTarget::VALUE => {
                return key_values.sort_by(|one, other| one.value.cmp(&other.value));
            }
            _ if descending => return key_values.sort_by(|one, other| other.key.cmp(&one.key)),
            // They were read in this order.
            _ => return,
        };
        if descending {
            key_values.sort_by_key(|key_value| Reverse(number(key_value)));
        } else {
            key_values.sort_by_key(number);
        }
    }
}

/// Reads key-values of a range in steps.
pub(super) struct Scan {
    /// The part of the range that was not read yet.
    rest: KeyRange,
    items_max: usize,
    reverse: bool,
    keys_only: bool,
    bytes: usize,
    pub(super) key_values: Vec<axon_core::KeyValue>,
    /// Whether there is no more to read.
    pub(super) is_done: bool,
}

impl Scan {
    pub(super) fn new(range: KeyRange, items_max: usize) -> Self {
        Self {
            rest: range,
            items_max,
            reverse: false,
            keys_only: false,
            bytes: 0,
            key_values: Vec::new(),
            is_done: items_max == 0,
        }
    }

    /// Reports whether the range has no more key-values than were read.
    fn has_all(&self) -> bool {
        self.key_values.len() < self.items_max
    }

    /// Returns the memory that its key-values take, in bytes.
    pub(super) fn memory(&self) -> usize {
        self.bytes + self.key_values.len() * PAIR_BYTES
    }

    /// Reads until all is done, or it takes `bytes_max` of memory. Blocks on the disk.
    pub(super) fn read(&mut self, snapshot: &Snapshot, bytes_max: usize) -> Result<(), Status> {
        while !self.is_done && self.memory() < bytes_max {
            let items = (self.items_max - self.key_values.len()).min(PAGE_ITEMS_MAX);
            let bytes = bytes_max - self.memory();
            let page = if self.reverse {
                snapshot.page_back(&self.rest, items, bytes)?
            } else {
                snapshot.page(&self.rest, items, bytes)?
            };
            let Some(last) = page.last() else {
                self.is_done = true;
                break;
            };
            let next = Bound::Excluded(last.key.clone());
            *(if self.reverse { &mut self.rest.end } else { &mut self.rest.start }) = next;
            for mut key_value in page {
                if self.keys_only {
                    key_value.value = Bytes::new();
                }
                self.bytes += key_value.key.len() + key_value.value.len();
                self.key_values.push(key_value);
            }
            self.is_done = self.key_values.len() >= self.items_max;
        }
        if self.bytes > RESPONSE_BYTES_MAX {
            let error = format!(
                "etcdserver: the response has more than {RESPONSE_BYTES_MAX} bytes: set a limit"
            );
            return Err(Status::new(Code::ResourceExhausted, error));
        }
        Ok(())
    }
}
