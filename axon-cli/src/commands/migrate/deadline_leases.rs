//! The leases in etcd that stand for the deadlines of Axon's keys, while etcd follows Axon.
//!
//! etcd has no deadlines. A key that has one gets a lease whose id names the second in which it
//! expires. While `migrate back` runs, it keeps that lease until the key's expiry has arrived as a
//! delete. Otherwise the lease deletes the key.

use axon_core::{KeyValue, LeaseId};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The id of the lease for the first second of 1970, far from the ids that clients choose.
const FIRST_ID: u64 = 0x7a10 << 48;
/// The number of ids, which last until the year 2500.
const IDS: u64 = 1 << 34;
/// How long a lease outlasts its deadline: time enough to begin renewing it.
const GRACE: Duration = Duration::from_secs(5);

/// Returns `key_value` as etcd stores it.
pub fn attach(mut key_value: KeyValue) -> KeyValue {
    if let Some(deadline) = key_value.expires_at.take() {
        let seconds = deadline.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        key_value.lease = Some(LeaseId(FIRST_ID + seconds.min(IDS - 1)));
    }
    key_value
}

/// Returns the time to live to grant `lease` with; `None` if it stands for no deadline.
pub fn ttl(lease: LeaseId) -> Option<Duration> {
    Some(time_left(lease)? + GRACE)
}

/// Reports whether `lease` stands for a deadline in the future. It must not be renewed yet, which
/// would start its time again.
pub fn is_pending(lease: LeaseId) -> bool {
    time_left(lease).is_some_and(|left| !left.is_zero())
}

fn time_left(lease: LeaseId) -> Option<Duration> {
    let seconds = lease.0.checked_sub(FIRST_ID).filter(|seconds| *seconds < IDS)?;
    let deadline = UNIX_EPOCH + Duration::from_secs(seconds);
    Some(deadline.duration_since(SystemTime::now()).unwrap_or_default())
}
