//! The layout of rows and their keys.
//!
//! | table | key | row |
//! |---|---|---|
//! | kv | the key | a version |
//! | history | escaped key, mod revision (big endian) | a version, or only `1` for a tombstone |
//! | changes | revision (big endian) | a header, then one change for each key |
//! | values | id (big endian) | the value |
//! | system | session id (big endian) | see [`session`](super::session) |
//! | system | `f6`, deadline (big endian), key | see [`deadlines`](super::deadlines) |
//! | system | `f7`, location | see [`RecordArchive`](super::commands::RecordArchive) |
//! | system | `f8`, escaped name, rest of the key | see [`lock_keys`](super::lock_keys) |
//! | system | `f9`, prefix | see [`quotas`](super::quotas) |
//! | system | `fa` | see [`settings`](super::settings) |
//! | system | `fb`, kind, name | see [`access`](super::access) |
//! | system | `fc`, lease; `fd`, lease (big endian), key | see [`leases`](super::leases) |
//! | system | `fe`, user, number (big endian) | see [`key_queues`](super::key_queues) |
//! | system | `ff`, idempotency key | see [`idempotency`](super::commands::idempotency) |
//!
//! In these parts of a row, numbers are varints unless they have a size:
//!
//! ```text
//! version    1 | create revision | mod - create revision | version | lease or 0 | value
//!            2 | the same four numbers | reference
//!            with the flag 4 in its first byte, a deadline follows the four numbers
//!            the flag 8 marks data that is named like a lock key
//! deadline   expiry clock | milliseconds since 1970
//! reference  value id | length | digest (u64, big endian)
//! header     1 | milliseconds since 1970 | length of the user's name, 0 if unknown | name
//! change     tag (u8) | previous revision or 0 | length of the key | key
//!            if the tag has the flag 8: the reference that the change released
//!            if the tag has the flag 4: length | the version that the change superseded
//! ```
//!
//! * A version moves from `kv` to `history` or `changes` unchanged.
//! * Encoded keys sort like the keys that they encode. In a composite key, a part is escaped (`00`
//!   becomes `00 FF`) and terminated by `00 00`, so that no part is a prefix of another.
//! * A new layout gets a new version byte, because backups have the old ones.

use super::corrupt;
use crate::storage::Result;
use crate::types::{KeyValue, LeaseId, Revision, time};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::ops::Deref;
use std::sync::Arc;
use std::time::SystemTime;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const FORMAT: u8 = 1;
/// The format of a version whose value is stored separately.
const FORMAT_SEPARATE: u8 = 2;
/// A flag in the format of a version.
const HAS_DEADLINE: u8 = 4;
/// The flag of [`VersionRow::is_data`].
const IS_DATA: u8 = 8;

/// Flags in the tag of a change, for the fields that follow its key. The other bits are its kind.
const HAS_SUPERSEDED: u8 = 4;
const HAS_RELEASED: u8 = 8;

/// The longest varint.
const VARINT_BYTES_MAX: usize = 10;

/// Appends a number as LEB128: seven bits a byte, low bits first.
pub fn put_varint(out: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// The bytes of a row: either shared, or borrowed from the engine.
pub trait RowBytes: Buf + Deref<Target = [u8]> + Clone {}

impl RowBytes for Bytes {}
impl RowBytes for &[u8] {}

/// Reads the fields of a row. Its errors name the row.
pub struct RowReader<B = Bytes> {
    what: &'static str,
    rest: B,
}

impl<B: RowBytes> RowReader<B> {
    /// Starts after the version byte, which must be `format`.
    pub fn new(what: &'static str, row: &B, format: u8) -> Result<Self> {
        let mut rest = row.clone();
        match rest.try_get_u8() {
            Ok(found) if found == format => Ok(Self { what, rest }),
            Ok(found) => Err(corrupt(what, format_args!("layout {found}, not {format}"))),
            Err(_) => Err(corrupt(what, "an empty row")),
        }
    }

    /// Returns the number of bytes left.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Reads a number.
    #[inline]
    pub fn varint(&mut self) -> Result<u64> {
        let mut number = 0_u64;
        for (index, byte) in self.rest.iter().take(VARINT_BYTES_MAX).enumerate() {
            let bits = u64::from(byte & 0x7f);
            let overflows = index == VARINT_BYTES_MAX - 1 && bits > 1;
            if overflows {
                break;
            }

            number |= bits << (7 * index);
            if byte & 0x80 == 0 {
                self.rest.advance(index + 1);
                return Ok(number);
            }
        }
        Err(corrupt(self.what, "an unterminated number"))
    }

    /// Reads a number for which 0 stands for `None`.
    pub(super) fn nonzero_varint(&mut self) -> Result<Option<u64>> {
        let number = self.varint()?;
        Ok(if number > 0 { Some(number) } else { None })
    }

    /// Reads `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let Some(array) = self.rest.first_chunk::<N>().copied() else {
            return Err(corrupt(self.what, "truncated"));
        };
        self.rest.advance(N);
        Ok(array)
    }

    /// Returns the bytes left.
    pub fn rest(self) -> B {
        self.rest
    }

    /// Checks that no bytes are left.
    pub fn end(self) -> Result<()> {
        if self.rest.is_empty() { Ok(()) } else { Err(corrupt(self.what, "trailing bytes")) }
    }
}

impl RowReader {
    /// Reads `len` bytes, which share the row's memory.
    pub fn bytes(&mut self, len: u64) -> Result<Bytes> {
        if len > self.rest.len() as u64 {
            return Err(corrupt(self.what, "truncated"));
        }
        Ok(self.rest.split_to(len as usize))
    }
}

/// Refers to a value that is [stored separately](super::values).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueRef {
    /// The key of its row.
    pub id: u64,
    /// Its length in bytes.
    pub len: u64,
    /// Its share of the hash of the state, so that it can be removed without being read.
    pub digest: u64,
}

impl ValueRef {
    /// Returns the reference to `value` under `id`.
    pub fn new(id: u64, value: &[u8]) -> Self {
        Self { id, len: value.len() as u64, digest: xxh3_64_with_seed(value, id) }
    }

    fn encode(self, out: &mut BytesMut) {
        put_varint(out, self.id);
        put_varint(out, self.len);
        out.put_u64(self.digest);
    }

    fn decode(reader: &mut RowReader<impl RowBytes>) -> Result<Self> {
        let id = reader.varint()?;
        let len = reader.varint()?;
        let digest = u64::from_be_bytes(reader.array()?);
        Ok(Self { id, len, digest })
    }
}

/// The value of a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value<B = Bytes> {
    /// The value is in the row of the version.
    Inline(B),
    /// The value is a row of `values`.
    Separate(ValueRef),
}

impl<B: RowBytes> Value<B> {
    /// Returns its length in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Separate(reference) => reference.len as usize,
        }
    }
}

/// A version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionRow<B = Bytes> {
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision that stored this version.
    pub mod_revision: Revision,
    /// 1 at creation, +1 each change.
    pub version: u64,
    /// The value.
    pub value: Value<B>,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
    /// When the key expires. A key with a lease has no deadline.
    pub deadline: Option<KeyDeadline>,
    /// Whether the key is data, although it is named after its lease like a lock key.
    pub is_data: bool,
}

/// When a key with a time to live expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyDeadline {
    /// By the [expiry clock](super::deadlines), which decides.
    pub due_millis: u64,
    /// In milliseconds since 1970, by the wall clock of the write. This is what callers see.
    pub wall_millis: u64,
}

impl<B> VersionRow<B> {
    /// Reports whether this version of `key` is in the queue of a lock or an election.
    #[must_use]
    pub fn is_lock_key(&self, key: &[u8]) -> bool {
        !self.is_data && self.lease.is_some_and(|lease| lease.queue_of(key).is_some())
    }

    /// Reports whether the key has a deadline, and the expiry clock reaches it at `millis`.
    #[must_use]
    pub fn is_due(&self, millis: u64) -> bool {
        self.deadline.is_some_and(|deadline| deadline.due_millis <= millis)
    }

    /// Returns the version together with its key, and with `value` in place of its own.
    pub fn key_value<V, K>(&self, key: K, value: V) -> KeyValue<V, K> {
        let Self { create_revision, mod_revision, version, lease, is_data, .. } = *self;
        let expires_at = self.deadline.map(|deadline| time(deadline.wall_millis));
        KeyValue {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
            expires_at,
            is_data,
            is_outer_lock_key: false,
        }
    }
}

impl VersionRow {
    /// Returns the same version with a borrowed value.
    pub fn borrowed(&self) -> VersionRow<&[u8]> {
        let Self { create_revision, mod_revision, version, lease, deadline, is_data, .. } = *self;
        let value = match &self.value {
            Value::Inline(bytes) => Value::Inline(&bytes[..]),
            Value::Separate(reference) => Value::Separate(*reference),
        };
        VersionRow { create_revision, mod_revision, version, value, lease, deadline, is_data }
    }
}

/// Encodes a version row. It gets an allocation of its own, so that the memory is freed when the
/// version is superseded.
pub fn encode_version(version: &VersionRow) -> Bytes {
    let (format, value_bytes) = match &version.value {
        Value::Inline(bytes) => (FORMAT, bytes.len()),
        Value::Separate(_) => (FORMAT_SEPARATE, size_of::<ValueRef>()),
    };

    let mut row = BytesMut::with_capacity(1 + 4 * VARINT_BYTES_MAX + value_bytes);
    let deadline_flag = if version.deadline.is_some() { HAS_DEADLINE } else { 0 };
    let data_flag = if version.is_data { IS_DATA } else { 0 };
    row.put_u8(format | deadline_flag | data_flag);
    put_varint(&mut row, version.create_revision.0);
    put_varint(&mut row, version.mod_revision.0 - version.create_revision.0);
    put_varint(&mut row, version.version);
    put_varint(&mut row, version.lease.map_or(0, |lease| lease.0));
    if let Some(deadline) = version.deadline {
        put_varint(&mut row, deadline.due_millis);
        put_varint(&mut row, deadline.wall_millis);
    }

    match &version.value {
        Value::Inline(bytes) => row.extend_from_slice(bytes),
        Value::Separate(reference) => reference.encode(&mut row),
    }
    row.freeze()
}

/// Decodes a version row; an inline value shares its bytes.
pub fn decode_version<B: RowBytes>(row: &B) -> Result<VersionRow<B>> {
    let first = row.first().copied().unwrap_or_default();
    let flags = first & (HAS_DEADLINE | IS_DATA);
    let is_separate = first == FORMAT_SEPARATE | flags;
    let format = if is_separate { FORMAT_SEPARATE } else { FORMAT };
    let mut reader = RowReader::new("a version", row, format | flags)?;

    let create_revision = reader.varint()?;
    let mod_revision = create_revision
        .checked_add(reader.varint()?)
        .ok_or_else(|| corrupt("a version", "a revision out of range"))?;
    let version = reader.varint()?;
    let lease = reader.nonzero_varint()?.map(LeaseId);
    let deadline = if flags & HAS_DEADLINE != 0 {
        Some(KeyDeadline { due_millis: reader.varint()?, wall_millis: reader.varint()? })
    } else {
        None
    };

    let value = if is_separate {
        Value::Separate(ValueRef::decode(&mut reader)?)
    } else {
        Value::Inline(reader.rest())
    };

    Ok(VersionRow {
        create_revision: Revision(create_revision),
        mod_revision: Revision(mod_revision),
        version,
        value,
        lease,
        deadline,
        is_data: flags & IS_DATA != 0,
    })
}

/// Returns the row of a tombstone: the key was removed at this revision.
pub fn tombstone() -> Bytes {
    Bytes::from_static(&[FORMAT])
}

/// Decodes a history row; `None` is a tombstone.
pub fn decode_history(row: &Bytes) -> Result<Option<VersionRow>> {
    if row.as_ref() == [FORMAT] { Ok(None) } else { decode_version(row).map(Some) }
}

/// Appends the history key of a version.
pub fn put_history_key(out: &mut BytesMut, key: &[u8], mod_revision: Revision) {
    put_escaped(out, key);
    out.put_u64(mod_revision.0);
}

/// Returns the history key of a version.
pub fn encode_history_key(key: &[u8], mod_revision: Revision) -> Bytes {
    // The terminator takes 2 bytes, and the revision 8.
    let mut out = BytesMut::with_capacity(key.len() + 10);
    put_history_key(&mut out, key, mod_revision);
    out.freeze()
}

/// Returns the longest prefix that two keys have in common.
pub(super) fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    let len = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    &one[..len]
}

/// Appends one part of a composite key.
pub fn put_escaped(out: &mut BytesMut, part: &[u8]) {
    let mut pieces = part.split(|byte| *byte == 0);
    out.extend_from_slice(pieces.next().unwrap_or_default());
    for piece in pieces {
        out.extend_from_slice(&[0, 0xff]);
        out.extend_from_slice(piece);
    }
    out.extend_from_slice(&[0, 0]);
}

/// The inverse of [`put_escaped`]: returns the part at the start of `encoded`, and the bytes that
/// follow it. Returns `None` if the encoding is invalid.
pub(super) fn take_escaped(encoded: &[u8]) -> Option<(BytesMut, &[u8])> {
    let mut part = BytesMut::with_capacity(encoded.len());
    let mut rest = encoded;

    loop {
        let zero = rest.iter().position(|byte| *byte == 0)?;
        part.extend_from_slice(&rest[..zero]);

        // A zero begins either the terminator or an escaped zero.
        let marker = *rest.get(zero + 1)?;
        rest = &rest[zero + 2..];
        match marker {
            0 => return Some((part, rest)),
            0xff => part.put_u8(0),
            _ => return None,
        }
    }
}

/// Splits a history key into its escaped key, which sorts like the key, and its revision.
pub fn split_history_key(encoded: &[u8]) -> Result<(&[u8], Revision)> {
    let (escaped, revision) = encoded
        .split_last_chunk::<8>()
        .ok_or_else(|| corrupt("a history key", "invalid encoding"))?;
    Ok((escaped, Revision(u64::from_be_bytes(*revision))))
}

/// Decodes a history key.
pub fn decode_history_key(encoded: &[u8]) -> Result<(Bytes, Revision)> {
    let (escaped, revision) = split_history_key(encoded)?;
    match take_escaped(escaped) {
        Some((key, [])) => Ok((key.freeze(), revision)),
        _ => Err(corrupt("a history key", "invalid encoding")),
    }
}

/// What a revision did to a key. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionKind {
    /// The key was stored.
    Put = 1,
    /// The key was removed.
    Delete = 2,
}

/// A key that a revision changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange {
    /// What happened to it.
    pub kind: VersionKind,
    /// The revision of the version that it superseded; `None` when the key was absent.
    pub previous: Option<Revision>,
    /// The key.
    pub key: Bytes,
    /// The row of the version that it superseded, if that is stored here and not in `history`.
    pub superseded: Option<Bytes>,
    /// The separate value of the version that it superseded, unless the new version shares it.
    pub released: Option<ValueRef>,
}

/// Starts a changes row with the time of its revision, and the user, if known.
pub fn put_header(out: &mut BytesMut, millis: u64, author: Option<&[u8]>) {
    let author = author.unwrap_or_default();
    out.put_u8(FORMAT);
    put_varint(out, millis);
    put_varint(out, author.len() as u64);
    out.extend_from_slice(author);
}

/// Appends `change` to a changes row. The row that it superseded comes last.
pub fn put_change(out: &mut BytesMut, change: &KeyChange) {
    let mut tag = change.kind as u8;
    if change.superseded.is_some() {
        tag |= HAS_SUPERSEDED;
    }
    if change.released.is_some() {
        tag |= HAS_RELEASED;
    }

    out.put_u8(tag);
    put_varint(out, change.previous.map_or(0, |revision| revision.0));
    put_varint(out, change.key.len() as u64);
    out.extend_from_slice(&change.key);

    if let Some(reference) = change.released {
        reference.encode(out);
    }
    if let Some(row) = &change.superseded {
        put_varint(out, row.len() as u64);
        out.extend_from_slice(row);
    }
}

/// When and by whom a revision was made.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevisionHeader {
    /// Milliseconds since 1970.
    pub millis: u64,
    /// The user, if known.
    pub author: Option<Arc<str>>,
}

impl RevisionHeader {
    /// Returns the time of the revision.
    pub fn time(&self) -> SystemTime {
        time(self.millis)
    }
}

/// A changes row of which only the header is decoded.
struct SplitChanges {
    millis: u64,
    /// Empty if the user is unknown.
    author: Bytes,
    changes: RowReader,
}

fn split_header(row: &Bytes) -> Result<SplitChanges> {
    let mut reader = RowReader::new("a changes row", row, FORMAT)?;
    let millis = reader.varint()?;
    let author_len = reader.varint()?;
    let author = reader.bytes(author_len)?;
    Ok(SplitChanges { millis, author, changes: reader })
}

/// Decodes the header of a changes row.
pub fn decode_header(row: &Bytes) -> Result<RevisionHeader> {
    let SplitChanges { millis, author, .. } = split_header(row)?;
    let name = str::from_utf8(&author).map_err(|error| corrupt("a changes row", error))?;
    let author = if name.is_empty() { None } else { Some(name.into()) };
    Ok(RevisionHeader { millis, author })
}

/// Decodes the changes of a changes row.
pub fn decode_changes(row: &Bytes) -> Result<Vec<KeyChange>> {
    let mut reader = split_header(row)?.changes;
    let mut changes = Vec::with_capacity(1);
    while reader.remaining() > 0 {
        changes.push(take_change(&mut reader)?);
    }
    Ok(changes)
}

/// Reads what [`put_change`] appended.
fn take_change(reader: &mut RowReader) -> Result<KeyChange> {
    let [tag] = reader.array()?;
    let kind = match tag & !(HAS_SUPERSEDED | HAS_RELEASED) {
        1 => VersionKind::Put,
        2 => VersionKind::Delete,
        other => return Err(corrupt("a changes row", format_args!("kind {other}"))),
    };

    let previous = reader.nonzero_varint()?.map(Revision);
    let key_len = reader.varint()?;
    let key = reader.bytes(key_len)?;
    let mut change = KeyChange { kind, previous, key, superseded: None, released: None };

    if tag & HAS_RELEASED != 0 {
        change.released = Some(ValueRef::decode(reader)?);
    }
    if tag & HAS_SUPERSEDED != 0 {
        let row_len = reader.varint()?;
        change.superseded = Some(reader.bytes(row_len)?);
    }
    Ok(change)
}

/// Encodes the number of a revision, a session or a value as a key. It is big endian, so that keys
/// sort like their numbers.
pub fn number_key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// Decodes a key made by [`number_key`].
pub fn decode_number(key: &[u8]) -> Result<u64> {
    let bytes = key.try_into().map_err(|_| corrupt("a number's key", "not eight bytes"))?;
    Ok(u64::from_be_bytes(bytes))
}
