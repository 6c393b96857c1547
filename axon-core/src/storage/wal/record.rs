//! The encoding of the log: records, and the groups in which they are written.
//!
//! A record is `[checksum u32][len u32][kind u8][version u8][payload]`, little endian, padded to
//! 8 bytes; `len` is the number of bytes after it, without padding. A group is a [`SyncMarker`] and
//! the records after it, written in one write.
//!
//! * The checksum (CRC32C) covers everything from `len` on, and is seeded with the ids of the log
//!   and the segment. So a record of another log, or of an earlier segment in a recycled file, is
//!   invalid here.
//! * The sync marker has a checksum over the checksums of its records. So the remains of a torn
//!   group never complete another group that was later written over them.
//! * The sync marker has the position up to which the log was durable. A group is written only when
//!   everything before it is synced, so this position is the exact end of the previous group.
//! * Decoding any bytes returns a record or [`RecordError`], and never panics. `recovery` decides
//!   whether damage is a torn write or corruption.

use super::FilePosition;

/// The version of all records that are written.
pub(super) const VERSION: u8 = 1;
/// The alignment of records.
pub(super) const ALIGN: usize = 8;
/// The size of a sync marker in a file.
pub(super) const MARKER_BYTES: usize = padded(HEADER_BYTES + MARKER_PAYLOAD_BYTES);
/// The largest payload, more than that of any command. A larger `len` is damage.
pub(super) const PAYLOAD_BYTES_MAX: usize = 64 << 20;

const HEADER_BYTES: usize = 10;
const MARKER_PAYLOAD_BYTES: usize = 36;
/// The size of a log index in a payload.
const INDEX_BYTES: usize = 8;
/// The offset of the bytes that the checksum covers.
const CHECKED_FROM: usize = 4;
/// The offset of the bytes that `len` counts.
const COUNTED_FROM: usize = 8;
/// In a sync marker: the next entry may have any index.
const ANY_INDEX: u64 = u64::MAX;

// The kinds of records.
const ENTRY: u8 = 1;
const VOTE: u8 = 2;
const COMMITTED: u8 = 3;
const TRUNCATE: u8 = 4;
const PURGE: u8 = 5;
const SYNC_MARKER: u8 = 6;

/// A record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WalRecord<'a> {
    /// An entry of the Raft log.
    Entry { index: u64, payload: &'a [u8] },
    /// The vote, which replaces the previous one.
    Vote(&'a [u8]),
    /// The committed position.
    Committed(&'a [u8]),
    /// Removes the entries after this index; all of them if `None`.
    Truncate(Option<u64>),
    /// Removes the entries up to `upto`.
    Purge { upto: u64, log_id: &'a [u8] },
    /// The header of a group.
    SyncMarker(SyncMarker),
}

/// The header of a group: the state of the log before it, and its size and checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SyncMarker {
    /// The position up to which the log was durable.
    pub durable: FilePosition,
    /// The required index of the next entry; `None` if it may have any.
    pub next: Option<u64>,
    /// The [`vote_checksum`] of the vote. It shows whether damaged groups had a newer one.
    pub vote: u32,
    /// The size of the records that follow. A sync marker without records only confirms how much
    /// was durable.
    pub group_bytes: u32,
    /// CRC32C over the checksums of those records.
    pub checksum: u32,
}

/// What [`encode`] has appended.
#[derive(Debug, Clone, Copy)]
struct Encoded {
    /// The size of the record, without padding.
    bytes: usize,
    checksum: u32,
}

/// A decoded record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Decoded<'a> {
    pub record: WalRecord<'a>,
    /// The size of the record, without padding.
    pub bytes: usize,
    pub checksum: u32,
}

/// Why bytes are not a record of this segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordError {
    /// They are torn, changed, or no record at all.
    Broken(&'static str),
    /// They are intact, but have an unknown version.
    Newer(u8),
}

/// Damage, and its offset in the segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct DamageAt {
    pub offset: usize,
    pub damage: RecordError,
}

/// Returns the seed of the checksums in a segment of a log.
pub(super) fn seed(log_id: u128, segment: u64) -> u32 {
    // CRC32C detects any difference within 32 adjacent bits. So the first 2^32 segments of a log
    // have different seeds.
    crc32c::crc32c_append(crc32c::crc32c(&log_id.to_le_bytes()), &segment.to_le_bytes())
}

/// Returns the checksum by which a sync marker names `vote`.
pub(super) fn vote_checksum(vote: Option<&[u8]>) -> u32 {
    vote.map_or(u32::MAX, crc32c::crc32c)
}

/// Returns the size in a file of a record of `bytes`.
pub(super) const fn padded(bytes: usize) -> usize {
    bytes.div_ceil(ALIGN) * ALIGN
}

/// Returns the payload size of an entry whose record has `bytes` without padding.
pub(super) const fn entry_payload_bytes(bytes: usize) -> usize {
    bytes.saturating_sub(HEADER_BYTES + INDEX_BYTES)
}

impl WalRecord<'_> {
    /// Returns its size in a file.
    pub(super) fn file_bytes(&self) -> usize {
        let payload = match self {
            Self::Entry { payload, .. } => INDEX_BYTES + payload.len(),
            Self::Vote(bytes) | Self::Committed(bytes) => bytes.len(),
            Self::Truncate(None) => 0,
            Self::Truncate(Some(_)) => INDEX_BYTES,
            Self::Purge { log_id, .. } => INDEX_BYTES + log_id.len(),
            Self::SyncMarker(_) => MARKER_PAYLOAD_BYTES,
        };
        padded(HEADER_BYTES + payload)
    }
}

/// Appends `record` to `out`.
fn encode(record: &WalRecord<'_>, seed: u32, out: &mut Vec<u8>) -> Encoded {
    match *record {
        WalRecord::Entry { index, payload } => put(ENTRY, &index.to_le_bytes(), payload, seed, out),
        WalRecord::Vote(vote) => put(VOTE, &[], vote, seed, out),
        WalRecord::Committed(committed) => put(COMMITTED, &[], committed, seed, out),
        WalRecord::Truncate(None) => put(TRUNCATE, &[], &[], seed, out),
        WalRecord::Truncate(Some(last)) => put(TRUNCATE, &last.to_le_bytes(), &[], seed, out),
        WalRecord::Purge { upto, log_id } => put(PURGE, &upto.to_le_bytes(), log_id, seed, out),
        WalRecord::SyncMarker(marker) => put(SYNC_MARKER, &marker_payload(&marker), &[], seed, out),
    }
}

/// Appends a record whose payload is `head` followed by `body`.
fn put(kind: u8, head: &[u8], body: &[u8], seed: u32, out: &mut Vec<u8>) -> Encoded {
    let start = out.len();
    let bytes = HEADER_BYTES + head.len() + body.len();
    let len = (bytes - COUNTED_FROM) as u32;

    // The checksum is filled in once the bytes that it covers are there.
    out.reserve(padded(bytes));
    out.extend_from_slice(&[0; CHECKED_FROM]);
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&[kind, VERSION]);
    out.extend_from_slice(head);
    out.extend_from_slice(body);

    let checksum = crc32c::crc32c_append(seed, &out[start + CHECKED_FROM..]);
    out[start..start + CHECKED_FROM].copy_from_slice(&checksum.to_le_bytes());

    out.resize(start + padded(bytes), 0);
    Encoded { bytes, checksum }
}

fn marker_payload(marker: &SyncMarker) -> [u8; MARKER_PAYLOAD_BYTES] {
    let mut payload = [0; MARKER_PAYLOAD_BYTES];
    payload[0..8].copy_from_slice(&marker.durable.segment.to_le_bytes());
    payload[8..16].copy_from_slice(&marker.durable.offset.to_le_bytes());
    payload[16..24].copy_from_slice(&marker.next.unwrap_or(ANY_INDEX).to_le_bytes());
    payload[24..28].copy_from_slice(&marker.group_bytes.to_le_bytes());
    payload[28..32].copy_from_slice(&marker.checksum.to_le_bytes());
    payload[32..36].copy_from_slice(&marker.vote.to_le_bytes());
    payload
}

/// Decodes the record at the start of `bytes`.
pub(super) fn decode(bytes: &[u8], seed: u32) -> Result<Decoded<'_>, RecordError> {
    const TRUNCATED: RecordError = RecordError::Broken("unexpected EOF in record");

    let checksum = u32_at(bytes, 0).ok_or(TRUNCATED)?;
    let len = u32_at(bytes, CHECKED_FROM).ok_or(TRUNCATED)? as usize;
    let len_min = HEADER_BYTES - COUNTED_FROM;
    if !(len_min..=PAYLOAD_BYTES_MAX).contains(&len) {
        return Err(RecordError::Broken("invalid record length"));
    }

    let end = COUNTED_FROM + len;
    let checked = bytes.get(CHECKED_FROM..end).ok_or(TRUNCATED)?;
    if crc32c::crc32c_append(seed, checked) != checksum {
        return Err(RecordError::Broken("checksum mismatch"));
    }

    // Only after the checksum, so that a damaged version is not taken for a newer one.
    let kind = bytes[COUNTED_FROM];
    let version = bytes[COUNTED_FROM + 1];
    if version != VERSION {
        return Err(RecordError::Newer(version));
    }

    let record = read_payload(kind, &bytes[HEADER_BYTES..end])?;
    Ok(Decoded { record, bytes: end, checksum })
}

fn read_payload(kind: u8, payload: &[u8]) -> Result<WalRecord<'_>, RecordError> {
    const TOO_SHORT: RecordError = RecordError::Broken("a record is too short for its kind");
    let leading_index = || u64_at(payload, 0).ok_or(TOO_SHORT);

    Ok(match kind {
        ENTRY => WalRecord::Entry { index: leading_index()?, payload: &payload[INDEX_BYTES..] },
        VOTE => WalRecord::Vote(payload),
        COMMITTED => WalRecord::Committed(payload),
        TRUNCATE if payload.is_empty() => WalRecord::Truncate(None),
        TRUNCATE => WalRecord::Truncate(Some(leading_index()?)),
        PURGE => WalRecord::Purge { upto: leading_index()?, log_id: &payload[INDEX_BYTES..] },
        SYNC_MARKER => WalRecord::SyncMarker(read_marker(payload).ok_or(TOO_SHORT)?),
        // The record is intact, but its kind is unknown: a newer Axon wrote it.
        _ => return Err(RecordError::Newer(VERSION.saturating_add(1))),
    })
}

fn read_marker(payload: &[u8]) -> Option<SyncMarker> {
    let next = u64_at(payload, 16)?;
    Some(SyncMarker {
        durable: FilePosition { segment: u64_at(payload, 0)?, offset: u64_at(payload, 8)? },
        next: if next == ANY_INDEX { None } else { Some(next) },
        group_bytes: u32_at(payload, 24)?,
        checksum: u32_at(payload, 28)?,
        vote: u32_at(payload, 32)?,
    })
}

/// Decodes the sync marker at `offset`, if there is an intact one. The records of its group may be
/// damaged.
pub(super) fn decode_marker(bytes: &[u8], offset: usize, seed: u32) -> Option<SyncMarker> {
    if !may_be_marker(bytes, offset) {
        return None;
    }
    match decode(&bytes[offset..], seed) {
        Ok(Decoded { record: WalRecord::SyncMarker(marker), .. }) => Some(marker),
        _ => None,
    }
}

/// Searches for all intact sync markers from the offset `from` on.
pub(super) fn markers(bytes: &[u8], from: usize, seed: u32) -> impl Iterator<Item = SyncMarker> {
    const PAGE: usize = 4096;
    const ZEROS: [u8; PAGE] = [0; PAGE];

    // Most pages of a segment that was never recycled are zeros, and no sync marker starts in
    // those.
    let starts = (padded(from)..bytes.len()).step_by(PAGE);
    let pages = starts.map(|start| start..bytes.len().min(start + PAGE));
    let used = pages.filter(|page| bytes[page.clone()] != ZEROS[..page.len()]);
    used.flat_map(|page| page.step_by(ALIGN)).filter_map(move |at| decode_marker(bytes, at, seed))
}

/// Reports whether there may be a sync marker at `offset`: a cheap check without false negatives.
fn may_be_marker(bytes: &[u8], offset: usize) -> bool {
    const LEN: u32 = (HEADER_BYTES + MARKER_PAYLOAD_BYTES - COUNTED_FROM) as u32;
    u32_at(bytes, offset + CHECKED_FROM) == Some(LEN)
        && bytes.get(offset + COUNTED_FROM) == Some(&SYNC_MARKER)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|chunk| u32::from_le_bytes(*chunk))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().map(|chunk| u64::from_le_bytes(*chunk))
}

/// Where [`GroupBuilder::push`] has put a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordLocation {
    /// The offset of the record in its group.
    pub offset: usize,
    /// The size of the record, without padding.
    pub bytes: usize,
}

/// Builds groups, and reuses one buffer for all of them.
#[derive(Debug, Default)]
pub(super) struct GroupBuilder {
    bytes: Vec<u8>,
    seed: u32,
    next: Option<u64>,
    vote: u32,
    checksum: u32,
}

impl GroupBuilder {
    /// A larger buffer, after a large group, is shrunk to this size.
    const BUFFER_BYTES: usize = 8 << 20;

    /// Starts a group in the segment with `seed`. `next` and `vote` are those before the group.
    pub(super) fn begin(&mut self, seed: u32, next: Option<u64>, vote: Option<&[u8]>) {
        self.bytes.clear();
        self.bytes.shrink_to(Self::BUFFER_BYTES);

        // The sync marker depends on the records, so `finish` fills it in.
        self.bytes.resize(MARKER_BYTES, 0);
        self.seed = seed;
        self.next = next;
        self.vote = vote_checksum(vote);
        self.checksum = 0;
    }

    /// Discards the group.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
    }

    /// Reports whether no group is started.
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the size so far, including the sync marker.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Adds a record.
    pub(super) fn push(&mut self, record: &WalRecord<'_>) -> RecordLocation {
        let offset = self.bytes.len();
        let Encoded { bytes, checksum } = encode(record, self.seed, &mut self.bytes);
        self.checksum = crc32c::crc32c_append(self.checksum, &checksum.to_le_bytes());
        RecordLocation { offset, bytes }
    }

    /// Completes the group. `durable` is the position up to which the log is durable.
    pub(super) fn finish(&mut self, durable: FilePosition) {
        let marker = SyncMarker {
            durable,
            next: self.next,
            vote: self.vote,
            group_bytes: (self.bytes.len() - MARKER_BYTES) as u32,
            checksum: self.checksum,
        };

        let mut head = Vec::with_capacity(MARKER_BYTES);
        encode(&WalRecord::SyncMarker(marker), self.seed, &mut head);
        self.bytes[..MARKER_BYTES].copy_from_slice(&head);
    }

    /// Returns the bytes of the finished group.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// A decoded group.
#[derive(Debug)]
pub(super) struct DecodedGroup<'a> {
    /// Its header.
    pub marker: SyncMarker,
    /// Each record with its offset in the segment.
    pub records: Vec<(usize, Decoded<'a>)>,
    /// The offset of its end.
    pub end: usize,
}

/// Decodes the group at `offset` of a segment's `bytes`.
pub(super) fn decode_group(
    bytes: &[u8],
    offset: usize,
    seed: u32,
) -> Result<DecodedGroup<'_>, DamageAt> {
    let broken = |offset, reason| DamageAt { offset, damage: RecordError::Broken(reason) };

    let rest = bytes.get(offset..).unwrap_or_default();
    let first = decode(rest, seed).map_err(|damage| DamageAt { offset, damage })?;
    let WalRecord::SyncMarker(marker) = first.record else {
        return Err(broken(offset, "a group does not start with a sync marker"));
    };

    let end = offset + MARKER_BYTES + marker.group_bytes as usize;
    if end > bytes.len() {
        return Err(broken(offset, "unexpected EOF in group"));
    }

    let mut records = Vec::new();
    let mut checksum = 0;
    let mut at = offset + MARKER_BYTES;
    while at < end {
        let decoded =
            decode(&bytes[at..end], seed).map_err(|damage| DamageAt { offset: at, damage })?;
        if matches!(decoded.record, WalRecord::SyncMarker(_)) {
            return Err(broken(at, "a group starts inside another one"));
        }

        checksum = crc32c::crc32c_append(checksum, &decoded.checksum.to_le_bytes());
        records.push((at, decoded));
        at += padded(decoded.bytes);
    }

    if at != end || checksum != marker.checksum {
        return Err(broken(offset, "the records of a group do not match its sync marker"));
    }
    Ok(DecodedGroup { marker, records, end })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use proptest::prelude::*;

    fn any_marker() -> impl Strategy<Value = SyncMarker> {
        let next = proptest::option::of(0..u64::MAX);
        (any::<u64>(), any::<u64>(), next, any::<u32>(), any::<u32>()).prop_map(
            |(segment, offset, next, group_bytes, checksum)| SyncMarker {
                vote: !checksum,
                durable: FilePosition { segment, offset },
                next,
                group_bytes,
                checksum,
            },
        )
    }

    fn with_record<R>(choice: u8, number: u64, body: &[u8], f: impl Fn(WalRecord<'_>) -> R) -> R {
        f(match choice % 6 {
            0 => WalRecord::Entry { index: number, payload: body },
            1 => WalRecord::Vote(body),
            2 => WalRecord::Committed(body),
            3 => WalRecord::Truncate(None),
            4 => WalRecord::Truncate(Some(number)),
            _ => WalRecord::Purge { upto: number, log_id: body },
        })
    }

    proptest! {
        #[test]
        fn a_record_survives_encoding(
            choice: u8, number: u64, body in proptest::collection::vec(any::<u8>(), 0..300), seed: u32,
        ) {
            with_record(choice, number, &body, |record| {
                let mut out = vec![];
                let Encoded { bytes, checksum } = encode(&record, seed, &mut out);
                prop_assert_eq!(out.len(), record.file_bytes());
                prop_assert_eq!(decode(&out, seed), Ok(Decoded { record, bytes, checksum }));
                prop_assert!(decode(&out, seed ^ 1).is_err());
                Ok(())
            })?;
        }

        #[test]
        fn a_marker_survives_encoding(marker in any_marker(), seed: u32) {
            let mut out = vec![];
            encode(&WalRecord::SyncMarker(marker), seed, &mut out);
            prop_assert!(may_be_marker(&out, 0));
            prop_assert_eq!(decode(&out, seed).unwrap().record, WalRecord::SyncMarker(marker));
        }

        #[test]
        fn decoding_any_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400), seed: u32) {
            let _ = decode(&bytes, seed);
            let _ = decode_group(&bytes, 0, seed);
            may_be_marker(&bytes, 0);
        }

        #[test]
        fn decoding_any_payload_with_a_valid_checksum_does_not_panic(
            kind: u8, version: u8, payload in proptest::collection::vec(any::<u8>(), 0..60), seed: u32,
        ) {
            let mut bytes = vec![0; 4];
            bytes.extend(((payload.len() + 2) as u32).to_le_bytes());
            bytes.extend([kind, version]);
            bytes.extend(payload);

            let checksum = crc32c::crc32c_append(seed, &bytes[4..]);
            bytes[..4].copy_from_slice(&checksum.to_le_bytes());
            let _ = decode(&bytes, seed);
            let _ = decode_group(&bytes, 0, seed);
        }

        #[test]
        fn a_flipped_bit_in_a_group_is_detected(at in 0..160_usize, bit in 0..8_u8, seed: u32) {
            let mut group = GroupBuilder::default();
            group.begin(seed, Some(7), None);
            group.push(&WalRecord::Entry { index: 7, payload: &[7; 38] });
            group.push(&WalRecord::Entry { index: 8, payload: &[8; 38] });
            let durable = FilePosition { segment: 1, offset: 512 };
            group.finish(durable);
            let intact = group.bytes().to_vec();
            prop_assert_eq!(intact.len(), 160);

            let mut flipped = intact.clone();
            flipped[at] ^= 1 << bit;
            // No checksum covers the padding of a record.
            let padding = (46..48).contains(&at);
            prop_assert_eq!(decode_group(&flipped, 0, seed).is_ok(), padding);
            prop_assert_eq!(decode_group(&intact, 0, seed).unwrap().records.len(), 2);
        }
    }

    #[test]
    fn records_of_one_group_do_not_complete_another() {
        let group = |payload: u8| {
            let mut group = GroupBuilder::default();
            group.begin(3, Some(1), None);
            for index in 1..=2 {
                group.push(&WalRecord::Entry { index, payload: &[payload; 600] });
            }
            group.finish(FilePosition { segment: 1, offset: 512 });
            group.bytes().to_vec()
        };
        let old = group(b'a');
        let new = group(b'b');

        let second = MARKER_BYTES + padded(HEADER_BYTES + 8 + 600);
        let mixed = [&new[..second], &old[second..]].concat();
        let damage = decode_group(&mixed, 0, 3).unwrap_err().damage;
        assert_eq!(
            damage,
            RecordError::Broken("the records of a group do not match its sync marker")
        );
    }

    #[test]
    fn rejects_a_record_of_another_segment_or_log() {
        let mut bytes = vec![];
        encode(&WalRecord::Vote(b"v"), seed(7, 1), &mut bytes);
        assert!(decode(&bytes, seed(7, 1)).is_ok());
        for other in [seed(7, 2), seed(8, 1), seed(7, 1 << 32), seed(7 << 64, 1)] {
            assert_eq!(decode(&bytes, other), Err(RecordError::Broken("checksum mismatch")));
        }
    }

    #[test]
    fn a_record_of_a_newer_version_is_reported_as_newer() {
        let mut bytes = vec![];
        encode(&WalRecord::Vote(b"v"), 9, &mut bytes);
        bytes[COUNTED_FROM + 1] = 2;
        let checksum = crc32c::crc32c_append(9, &bytes[CHECKED_FROM..=HEADER_BYTES]);
        bytes[..CHECKED_FROM].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(decode(&bytes, 9), Err(RecordError::Newer(2)));
    }
}
