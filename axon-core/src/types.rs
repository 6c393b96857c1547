//! Identifiers, members, keys with their versions, ranges, and limits.
//!
//! Identifiers are newtypes, so that a log index cannot be passed where a revision is expected.
//!
//! A [`Revision`] counts the commands that changed something, however many keys each one changed.
//! It is the same number in every API, and counts as etcd's revision does.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Declares a newtype of `u64` that is displayed and serialized as the bare number.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
        #[serde(transparent)]
        #[allow(clippy::exhaustive_structs, reason = "it is just a number")]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next number.
            #[must_use]
            #[allow(dead_code, reason = "not every kind of number is incremented")]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<u64> for $name {
            fn from(number: u64) -> Self {
                Self(number)
            }
        }
    };
}

number! {
    /// Identifies a replica. Allocated by the cluster, never reused.
    NodeId
}
number! {
    /// A position in the Raft log.
    LogIndex
}
number! {
    /// The store's version: 1 when empty, +1 for each committed command that changed something.
    /// 0 stands for none.
    Revision
}
number! {
    /// Identifies a session. A replica's session has the index of the log entry that opened it.
    SessionId
}

impl SessionId {
    /// How many sequence numbers a replica's session may have in flight.
    pub const WINDOW: u64 = 4_096;

    /// How many sequence numbers a client's session may have in flight. A client's transaction
    /// takes one for each of its operations.
    ///
    /// The window is smaller because a client is not trusted to acknowledge outcomes. Each of its
    /// writes may rewrite the row that has them all, which must cost no more than a small write.
    pub const CLIENT_WINDOW: u64 = 1_024;

    /// Returns the id of a client's session, made from the upper 62 of the `bits`. No session of a
    /// replica has such an id.
    #[must_use]
    pub const fn of_client(bits: u64) -> Self {
        Self((bits >> 2) | (1 << 62))
    }

    /// Reports whether [`of_client`](Self::of_client) has made this id: its top bits are `01`.
    #[cfg(feature = "replica")]
    pub(crate) const fn is_of_client(self) -> bool {
        self.0 >> 62 == 1
    }
}

impl Revision {
    /// The revision of an empty store, as in etcd, whose clients take 0 for none. This revision has
    /// no changes: the first write makes revision 2.
    pub const INITIAL: Self = Self(1);
}

/// Identifies a lease: any number but 0, shown in hexadecimal digits, as etcd's clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
#[allow(clippy::exhaustive_structs, reason = "it is just a number")]
pub struct LeaseId(pub u64);

impl LeaseId {
    /// Returns this lease's key in the queue of the lock or the election `name`: `NAME/LEASE`, as
    /// etcd's clients write it. A `suffix` distinguishes several lock keys of one lease.
    pub(crate) fn lock_key(self, name: &[u8], suffix: Option<u64>) -> Bytes {
        let last_segment = match suffix {
            Some(suffix) => format!("{self}-{suffix:016x}"),
            None => self.to_string(),
        };
        [name, b"/", last_segment.as_bytes()].concat().into()
    }

    /// The inverse of [`lock_key`](Self::lock_key): returns the name of the queue in which `key` is
    /// a lock key if a lock has created it with this lease, or `None` if it is always data.
    #[doc(hidden)]
    #[must_use]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn queue_of(self, key: &[u8]) -> Option<&[u8]> {
        let slash = key.iter().rposition(|byte| *byte == b'/')?;
        let name = &key[..slash];
        let last_segment = str::from_utf8(&key[slash + 1..]).ok()?;

        // Match strictly: `jobs/007` and `jobs/7-web` are data, even with the lease 7.
        let is_suffix = |text: &str| text.len() == 16 && u64::from_str_radix(text, 16).is_ok();
        let digits = match last_segment.split_once('-') {
            Some((digits, suffix)) if is_suffix(suffix) => digits,
            _ => last_segment,
        };
        let names_this_lease = !digits.starts_with('0') && digits.parse() == Ok(self);

        if names_this_lease && !name.is_empty() { Some(name) } else { None }
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

impl std::str::FromStr for LeaseId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        // `from_str_radix` alone accepts a sign.
        let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u64::from_str_radix(text, 16) {
            Ok(number) if is_hex && number > 0 => Ok(Self(number)),
            _ => Err(ParseError::new(
                "a lease id must be a nonzero number of up to 16 hexadecimal digits",
            )),
        }
    }
}

/// Why a text is not a valid id or restore point.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

impl ParseError {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }
}

impl From<ParseError> for String {
    fn from(error: ParseError) -> Self {
        error.0
    }
}

/// Identifies a cluster: 128 random bits, shown as 32 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
#[allow(clippy::exhaustive_structs, reason = "it is just a number")]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::str::FromStr for ClusterId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u128::from_str_radix(text, 16) {
            Ok(number) if is_hex && text.len() == 32 => Ok(Self(number)),
            _ => Err(ParseError::new(format!(
                "a cluster id must be 32 hexadecimal digits, not {text:?}"
            ))),
        }
    }
}

#[cfg(feature = "replica")]
impl NodeId {
    /// The id of the replica that creates an empty cluster.
    pub(crate) const FIRST: Self = Self(1);
}

/// A replica listed in the membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg(feature = "replica")]
pub struct Member {
    /// Its name, such as `node3`.
    pub name: String,
    /// The address of its API (`host:port`); empty if it has none, as in an embedded replica.
    pub address: String,
    /// The address for its peers, in the transport's notation.
    pub peer_address: String,
    /// The newest cluster version that it supports.
    pub cluster_version: u16,
    /// Its failure domain ([`Config::zone`](crate::Config::zone)); may be empty.
    pub zone: String,
    /// Who may give it a vote.
    pub promotion: Promotion,
    /// Whether it has a certificate in place of the cluster's secret.
    pub is_invited: bool,
}

/// Who may give a replica a vote.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg(feature = "replica")]
pub enum Promotion {
    /// The cluster, whenever it needs a voter. Without a vote, the replica is a standby.
    #[default]
    Auto,
    /// Only an operator, as with a learner in etcd.
    Manual,
    /// Nobody: it is a read replica. It serves reads and watches, and forwards writes.
    Never,
}

/// A key with its value and its versions. [`Typed`](crate::Typed) returns both decoded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyValue<V = Bytes, K = Bytes> {
    /// The key.
    pub key: K,
    /// The value.
    pub value: V,
    /// The revision at which the key was created.
    pub create_revision: Revision,
    /// The revision of its last change.
    pub mod_revision: Revision,
    /// 1 at creation, +1 with each change. Starts over after a delete.
    pub version: u64,
    /// The lease that removes the key when it ends.
    pub lease: Option<LeaseId>,
    /// When the key is deleted, if it has a [time to live](crate::PutRequest::ttl).
    pub expires_at: Option<SystemTime>,
    /// Whether the key is data, although it is named after its lease like a lock key.
    #[serde(skip)]
    pub(crate) is_data: bool,
    /// Whether it is a lock key, although a namespace has removed the name of its queue.
    #[serde(skip)]
    pub(crate) is_outer_lock_key: bool,
}

impl<V, K> KeyValue<V, K> {
    /// Creates a key as it is after `revision` has created it, for example in a test.
    pub fn new(key: K, value: V, revision: Revision) -> Self {
        Self {
            key,
            value,
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: None,
            expires_at: None,
            is_data: false,
            is_outer_lock_key: false,
        }
    }

    /// Returns the same version with another `key` and `value`, such as the decoded ones.
    pub(crate) fn with<W, L>(&self, key: L, value: W) -> KeyValue<W, L> {
        let Self { create_revision, mod_revision, version, lease, expires_at, is_data, .. } = *self;
        KeyValue {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
            expires_at,
            is_data,
            is_outer_lock_key: self.is_outer_lock_key,
        }
    }
}

impl KeyValue {
    /// Returns the bytes of the key and the value.
    #[must_use]
    pub fn size(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

impl<V, K: AsRef<[u8]>> KeyValue<V, K> {
    /// Reports whether the key is in the queue of a lock or an election, rather than data.
    #[must_use]
    pub fn is_lock_key(&self) -> bool {
        self.is_outer_lock_key || self.queue().is_some()
    }

    /// Returns the name of the lock or the election whose queue the key is in.
    #[must_use]
    pub fn queue(&self) -> Option<&[u8]> {
        if self.is_data { None } else { self.lease?.queue_of(self.key.as_ref()) }
    }
}

/// Returns the milliseconds from 1970 to `time`.
pub fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Returns the time `millis` after 1970.
#[must_use]
pub fn time(millis: u64) -> SystemTime {
    UNIX_EPOCH.checked_add(Duration::from_millis(millis)).unwrap_or(UNIX_EPOCH)
}

/// Identifies a request, so that its write is applied once however often it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId {
    /// The client's session.
    pub session: SessionId,
    /// Its number in the session, from 1. Never reused.
    pub sequence: u64,
    /// The client has received every outcome below this number: they may be deleted.
    pub lowest_unacknowledged: u64,
}

/// A range of keys. Calls that take one also take `"a".."b"` and the other ranges of Rust.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_structs, reason = "a range has two ends")]
pub struct KeyRange {
    /// The start.
    pub start: Bound<Bytes>,
    /// The end.
    pub end: Bound<Bytes>,
}

impl KeyRange {
    /// Returns the range of all keys.
    #[must_use]
    pub const fn all() -> Self {
        Self { start: Bound::Unbounded, end: Bound::Unbounded }
    }

    /// Returns the range of this key only.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        let key = key_bytes(key);
        Self { start: Bound::Included(key.clone()), end: Bound::Included(key) }
    }

    /// Returns the range of all keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let prefix = key_bytes(prefix);
        let end = prefix_end(&prefix).map_or(Bound::Unbounded, Bound::Excluded);
        Self { start: Bound::Included(prefix), end }
    }

    /// Returns the key of a range that [`key`](Self::key) has made.
    pub(crate) fn as_key(&self) -> Option<&Bytes> {
        match (&self.start, &self.end) {
            (Bound::Included(start), Bound::Included(end)) if start == end => Some(start),
            _ => None,
        }
    }

    /// Returns the prefix whose keys are exactly those of the range, if there is one.
    pub(crate) fn as_prefix(&self) -> Option<Bytes> {
        match &self.start {
            Bound::Unbounded if *self == Self::all() => Some(Bytes::new()),
            Bound::Included(prefix) if *self == Self::prefix(prefix) => Some(prefix.clone()),
            _ => None,
        }
    }

    /// Reports whether `key` lies in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        let bounds = (self.start.as_ref(), self.end.as_ref());
        RangeBounds::<Bytes>::contains(&bounds, key)
    }

    /// Reports whether some key lies in both ranges.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        // They do if there is a key between each start and each end.
        let starts = [&self.start, &other.start];
        let ends = [&self.end, &other.end];
        starts.iter().all(|start| ends.iter().all(|end| has_key_between(start, end)))
    }

    /// Reports whether no key can lie in the range.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !has_key_between(&self.start, &self.end)
    }

    /// Returns the lowest key that is greater than `key`: the same key with a zero byte appended.
    #[must_use]
    pub fn key_after(key: &[u8]) -> Bytes {
        [key, &[0]].concat().into()
    }
}

fn has_key_between(start: &Bound<Bytes>, end: &Bound<Bytes>) -> bool {
    match (start, end) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => true,
        (Bound::Included(start), Bound::Included(end)) => start <= end,
        // No key lies between a key and its successor, which is that key followed by a zero byte.
        (Bound::Excluded(start), Bound::Excluded(end)) => {
            start < end && end.strip_suffix(&[0]) != Some(start)
        }
        (
            Bound::Included(start) | Bound::Excluded(start),
            Bound::Included(end) | Bound::Excluded(end),
        ) => start < end,
    }
}

macro_rules! key_range_from {
    ($($range:ident)*) => {$(
        impl<K: AsRef<[u8]>> From<std::ops::$range<K>> for KeyRange {
            fn from(range: std::ops::$range<K>) -> Self {
                let start = range.start_bound().map(key_bytes);
                let end = range.end_bound().map(key_bytes);
                Self { start, end }
            }
        }
    )*};
}

key_range_from!(Range RangeInclusive RangeFrom RangeTo RangeToInclusive);

impl From<std::ops::RangeFull> for KeyRange {
    fn from(_: std::ops::RangeFull) -> Self {
        Self::all()
    }
}

/// Copies a key of the caller. Keys are short.
pub(crate) fn key_bytes(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

/// Returns the smallest byte string above all that begin with `prefix`; `None` if there is none.
fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    // Drop the trailing bytes that cannot be incremented, and increment the one before them.
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(Bytes::from(end))
}

/// Size limits of keys and values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Limits {
    /// The longest key in bytes; the shortest is 1. Default 4 KiB, at most 1 MiB.
    pub key_bytes_max: usize,
    /// The longest value in bytes. Default 1.5 MiB, etcd's limit for a request.
    pub value_bytes_max: usize,
}

impl Limits {
    /// The largest command in bytes, whatever the settings are.
    pub const COMMAND_BYTES_MAX: usize = 16 << 20;
}

impl Default for Limits {
    fn default() -> Self {
        Self { key_bytes_max: 4 << 10, value_bytes_max: 1536 << 10 }
    }
}
