//! Reads a range of a live etcd in pages of one revision, without straining it.
//!
//! * etcd builds a page in its memory, and limits it only by its number of keys. Any value may have
//!   1.5 MiB, so a page has few keys.
//! * For each page, etcd counts all keys up to the end of the request. So a request covers only a
//!   window: the keys that share a prefix with its first one. The prefix grows while the window has
//!   many keys, and shrinks when it is read.

use super::etcd::{Etcd, is_compacted, prefix_request};
use axon_core::{KeyRange, KeyValue, Revision};
use axon_server::etcd::{RangeRequest, RangeResponse};
use prost::Message;
use std::collections::VecDeque;
use tonic::{Code, Status};

const PAGE_KEYS_FIRST: i64 = 8;
const PAGE_KEYS_MAX: i64 = 32;
/// The size that pages aim at.
const PAGE_BYTES: usize = 4 << 20;
/// The keys that windows aim at.
const WINDOW_KEYS: i64 = 4_096;

pub struct EtcdScan<'a> {
    etcd: &'a Etcd,
    /// `None` after the last page.
    position: Option<ScanPosition>,
    page: VecDeque<KeyValue>,
}

impl Etcd {
    /// Reads the keys with `prefix` at revision `at`.
    pub fn scan(&self, prefix: &[u8], at: Revision) -> EtcdScan<'_> {
        EtcdScan {
            etcd: self,
            position: Some(ScanPosition::new(prefix, at)),
            page: VecDeque::new(),
        }
    }
}

impl EtcdScan<'_> {
    pub async fn next(&mut self) -> Result<Option<KeyValue>, Status> {
        while self.page.is_empty()
            && let Some(position) = &mut self.position
        {
            let page = match self.etcd.range(position.request()).await {
                Err(status) if is_too_large(&status) && position.rest.limit > 1 => {
                    position.rest.limit /= 2;
                    continue;
                }
                page => page?,
            };

            self.position = self.position.take().and_then(|position| position.after(&page));
            self.page = page.kvs.into_iter().map(KeyValue::from).collect();
        }
        Ok(self.page.pop_front())
    }
}

struct ScanPosition {
    /// All that is still to be read, with the limit for the next page.
    rest: RangeRequest,
    /// The length of the prefix of the whole range.
    range_depth: usize,
    /// The length of the prefix of the window.
    depth: usize,
}

impl ScanPosition {
    fn new(prefix: &[u8], at: Revision) -> Self {
        let rest = RangeRequest { limit: PAGE_KEYS_FIRST, ..prefix_request(prefix, Some(at)) };
        Self { rest, range_depth: prefix.len(), depth: prefix.len() }
    }

    fn request(&self) -> RangeRequest {
        let range_end = prefix_request(&self.rest.key[..self.depth], None).range_end;
        RangeRequest { range_end, ..self.rest.clone() }
    }

    /// Returns the position after `page`; `None` at the end of the range.
    fn after(mut self, page: &RangeResponse) -> Option<Self> {
        let limit = self.rest.limit;
        let limit = if page.encoded_len() < PAGE_BYTES { limit * 2 } else { limit / 2 };
        self.rest.limit = limit.clamp(1, PAGE_KEYS_MAX);

        if let Some(last) = page.kvs.last().filter(|_| page.more) {
            self.rest.key = KeyRange::key_after(&last.key);
            self.depth += usize::from(page.count > WINDOW_KEYS);
        } else {
            self.rest.key =
                Some(self.request().range_end).filter(|end| *end != self.rest.range_end)?;
            self.depth -= 1;
        }
        self.depth = self.depth.clamp(self.range_depth, self.rest.key.len());
        Some(self)
    }
}

/// Reports whether a response was too large. A compacted revision has the code `OutOfRange` too.
fn is_too_large(status: &Status) -> bool {
    matches!(status.code(), Code::ResourceExhausted | Code::OutOfRange) && !is_compacted(status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axon_core::Bytes;
    use axon_server::etcd;

    /// Scans the sorted `keys` as etcd would answer. Returns those found, and how many etcd counts.
    fn scan(keys: &[Bytes], prefix: &[u8]) -> (Vec<Bytes>, i64) {
        let (mut found, mut counted) = (Vec::new(), 0);
        let mut next = Some(ScanPosition::new(prefix, Revision(1)));

        while let Some(position) = next {
            let RangeRequest { key, range_end, limit, .. } = position.request();
            assert!(limit <= 32);
            let start = keys.partition_point(|stored| *stored < key);
            let end = keys.partition_point(|stored| *stored < range_end || *range_end == [0]);

            let count = i64::try_from(end - start).expect("it is small");
            let mut page = RangeResponse { count, more: count > limit, ..RangeResponse::default() };
            for key in keys[start..end].iter().take(limit as usize) {
                page.kvs.push_mut(etcd::KeyValue::default()).key = key.clone();
                found.push(key.clone());
            }
            counted += count;
            next = position.after(&page);
        }
        (found, counted)
    }

    #[test]
    fn a_scan_finds_each_key_once_and_costs_etcd_little() {
        const KEYS: u32 = 100_000;
        let shapes: [fn(u32) -> Vec<u8>; 4] = [
            |number| format!("/registry/pods/default/pod-{number}").into(),
            |number| number.wrapping_mul(0x9e37_79b9).to_be_bytes().into(),
            |number| [&b"\xff\xff"[..], &(u32::MAX - number).to_be_bytes()].concat(),
            |number| [&b"/\xff"[..], &number.to_be_bytes()].concat(),
        ];

        for shape in shapes {
            let others = [&b"\0"[..], b"/", b"0", b"\xff"].map(Bytes::from_static);
            let mut keys: Vec<Bytes> = (0..KEYS).map(|n| shape(n).into()).chain(others).collect();
            keys.sort();

            for prefix in [&b""[..], b"/", b"\xff"] {
                let (found, counted) = scan(&keys, prefix);
                assert!(found.iter().eq(keys.iter().filter(|key| key.starts_with(prefix))));
                assert!(counted < 300 * i64::from(KEYS), "{counted}");
            }
        }
    }
}
