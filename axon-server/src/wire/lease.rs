//! The types of leases, locks and elections. Times are in whole seconds.

pub use axon_core::wire::lease::{Lease, LeasedKey, Leases};

use super::parse_object;
use super::text::{Encoding, Text, decode};
use axon_core::{KeyValue, LeaseId, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// The longest time to live: a year.
pub const TTL_SECONDS_MAX: u64 = 365 * 24 * 60 * 60;
/// The longest wait for a lock or an election. The schema omits this limit, because the fuzzer
/// would try it on locks that are held.
const WAIT_SECONDS_MAX: u64 = 60;
const TTL_SECONDS_DEFAULT: u64 = 10;

fn checked_ttl(seconds: u64) -> Result<Duration, String> {
    if (1..=TTL_SECONDS_MAX).contains(&seconds) {
        return Ok(Duration::from_secs(seconds));
    }
    Err(format!("`ttl` must be a number of seconds from 1 to {TTL_SECONDS_MAX}"))
}

/// The body of `POST /v1/leases`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GrantRequest {
    /// The TTL in seconds: the lease expires unless it is renewed within this time.
    #[schema(minimum = 1, maximum = 31_536_000)]
    ttl: u64,
    /// The id, in hexadecimal digits. By default the cluster chooses one.
    #[schema(pattern = "^[0-9a-f]{1,16}$")]
    id: Option<String>,
    /// Whether this begins a lock call: the first key `NAME/LEASE` that is stored with the lease
    /// enters the queue of `NAME`, and the lease ends when that lock is released.
    #[serde(default)]
    for_lock: bool,
}

/// A valid [`GrantRequest`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RequestedLease {
    pub(crate) id: Option<LeaseId>,
    pub(crate) ttl: Duration,
    pub(crate) for_lock: bool,
}

impl GrantRequest {
    pub(crate) fn parse(body: &[u8]) -> Result<RequestedLease, String> {
        let expected = r#"{"ttl":SECONDS}"#;
        let Self { ttl, id, for_lock } = parse_object(body, expected)?;
        let id = id.map(|id| id.parse()).transpose()?;
        Ok(RequestedLease { id, ttl: checked_ttl(ttl)?, for_lock })
    }
}

/// The response to `POST /v1/leases`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Granted {
    /// The id of the lease, in hexadecimal digits.
    pub id: String,
    /// The TTL in seconds.
    pub ttl: u64,
}

/// The response to a keepalive.
#[derive(Debug, Serialize, ToSchema)]
pub struct KeptAlive {
    /// The renewed TTL in seconds.
    pub ttl: u64,
}

/// The body of `POST /v1/locks/{name}`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LockRequest {
    /// The TTL of the lock's lease, in seconds. Default 10.
    #[schema(minimum = 1, maximum = 31_536_000)]
    ttl: Option<u64>,
    /// How long to wait for the lock, in seconds: up to 60, default 0.
    wait: Option<u64>,
}

/// The times of a request for a lock or a leadership.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Times {
    pub(crate) ttl: Duration,
    pub(crate) wait: Duration,
}

impl Times {
    fn new(ttl: Option<u64>, wait: Option<u64>) -> Result<Self, String> {
        let wait = wait.unwrap_or(0);
        if wait > WAIT_SECONDS_MAX {
            return Err(format!("`wait` must be at most {WAIT_SECONDS_MAX} seconds"));
        }
        let ttl = checked_ttl(ttl.unwrap_or(TTL_SECONDS_DEFAULT))?;
        Ok(Self { ttl, wait: Duration::from_secs(wait) })
    }
}

impl LockRequest {
    pub(crate) fn parse(body: &[u8]) -> Result<Times, String> {
        let expected = r#"{"ttl":SECONDS,"wait":SECONDS}"#;
        let Self { ttl, wait } = parse_object(body, expected)?;
        Times::new(ttl, wait)
    }
}

/// The body of `POST /v1/elections/{name}`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CampaignRequest {
    /// The value that observers of the election see, such as an address.
    value: String,
    /// The encoding of `value`.
    encoding: Option<Encoding>,
    /// The TTL of the candidate's lease, in seconds. Default 10.
    #[schema(minimum = 1, maximum = 31_536_000)]
    ttl: Option<u64>,
    /// How long to wait to become the leader, in seconds: up to 60, default 0.
    wait: Option<u64>,
}

impl CampaignRequest {
    pub(crate) fn parse(body: &[u8]) -> Result<(Bytes, Times), String> {
        let expected = r#"{"value":"...","ttl":SECONDS,"wait":SECONDS}"#;
        let Self { value, encoding, ttl, wait } = parse_object(body, expected)?;
        let value = decode("value", value.into(), encoding)?;
        Ok((value, Times::new(ttl, wait)?))
    }
}

/// The body of `PUT /v1/elections/{name}`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProclaimRequest {
    /// The new value.
    value: String,
    /// The encoding of `value`.
    encoding: Option<Encoding>,
}

impl ProclaimRequest {
    pub(crate) fn parse(body: &[u8]) -> Result<Bytes, String> {
        let expected = r#"{"value":"..."}"#;
        let Self { value, encoding } = parse_object(body, expected)?;
        decode("value", value.into(), encoding)
    }
}

/// An acquired lock or leadership.
#[derive(Debug, Serialize, ToSchema)]
pub struct Acquired {
    /// The fencing token: increases with each holder.
    #[schema(value_type = u64)]
    pub token: Revision,
    /// The lease to keep alive, in hexadecimal digits.
    pub lease: String,
}

/// A client that holds or is waiting for a lock, or a candidate in an election.
#[derive(Debug, Serialize, ToSchema)]
pub struct QueueEntry<'a> {
    /// The fencing token.
    token: u64,
    /// The lease, in hexadecimal digits.
    lease: String,
    /// The value of a candidate.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    value: Option<Text<'a>>,
    /// The encoding of `value` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    encoding: Option<Encoding>,
}

impl<'a> QueueEntry<'a> {
    /// Converts a key in the queue of a lock.
    #[must_use]
    pub fn of_lock(key_value: &KeyValue) -> Self {
        let lease = key_value.lease.map_or_else(String::new, |lease| lease.to_string());
        Self { token: key_value.create_revision.0, lease, value: None, encoding: None }
    }

    /// Converts a candidate of an election.
    #[must_use]
    pub fn of_election(key_value: &'a KeyValue) -> Self {
        let value = Text::new(&key_value.value);
        Self { encoding: value.encoding(), value: Some(value), ..Self::of_lock(key_value) }
    }
}

/// The response to `GET /v1/locks/{name}`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Lock<'a> {
    /// The holder; null if the lock is free.
    #[schema(required = true)]
    pub holder: Option<QueueEntry<'a>>,
    /// The waiters, in queue order.
    pub queue: Vec<QueueEntry<'a>>,
}

/// The response to `GET /v1/elections/{name}`, and the data of each event in its stream.
#[derive(Debug, Serialize, ToSchema)]
pub struct Election<'a> {
    /// The leader; null if there is none.
    #[schema(required = true)]
    pub leader: Option<QueueEntry<'a>>,
    /// The other candidates, in queue order. Not included in events.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub candidates: Option<Vec<QueueEntry<'a>>>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn parses_times_strictly() {
        let times =
            |ttl, wait| Times { ttl: Duration::from_secs(ttl), wait: Duration::from_secs(wait) };
        assert_eq!(LockRequest::parse(b"{}"), Ok(times(10, 0)));
        assert_eq!(LockRequest::parse(br#"{"ttl":5,"wait":60}"#), Ok(times(5, 60)));

        for wrong in [
            r#"{"ttl":0}"#,
            r#"{"ttl":-1}"#,
            r#"{"ttl":31536001}"#,
            r#"{"wait":61}"#,
            r#"{"x":1}"#,
            "",
        ] {
            assert!(LockRequest::parse(wrong.as_bytes()).is_err(), "{wrong}");
        }

        for wrong in [r"{}", r#"{"ttl":1.5}"#, r#"{"ttl":5,"id":"0"}"#, r#"{"ttl":5,"id":"+1"}"#] {
            assert!(GrantRequest::parse(wrong.as_bytes()).is_err(), "{wrong}");
        }
        let granted = GrantRequest::parse(br#"{"ttl":5,"id":"ff"}"#).unwrap();
        assert_eq!((granted.id, granted.ttl), (Some(LeaseId(255)), Duration::from_secs(5)));
    }
}
