//! Conditions for a change of a user, a role, a token or a quota.
//!
//! They are checked when the change is applied, so no other change can come between.

use super::{Permission, User};
use crate::error::Rejection;
use crate::runtime::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// What must hold for a change to be applied: see [`Edit::Only`](super::Edit::Only) and
/// [`Change::CheckQuota`](crate::settings::Change::CheckQuota).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(unnameable_types, reason = "only in `Change::CheckQuota`, which is hidden")]
pub enum Precondition {
    /// The name is not in use.
    Absent,
    /// The name is in use.
    Present,
    /// The name is in use, and its content is as the caller has read it. Otherwise the change fails
    /// with [`Rejection::PreconditionFailed`].
    Unchanged(Fingerprint),
}

/// A hash of the content of a user, a role or a quota, which have no revisions.
///
/// Equal content has the same fingerprint on every replica, and after a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(unnameable_types, reason = "only in `Change::CheckQuota`, which is hidden")]
pub struct Fingerprint(pub u64);

impl Precondition {
    /// Checks the precondition against the `current` content, which is `None` if the name is not in
    /// use. Fails with one of the two rejections, or with [`Rejection::PreconditionFailed`].
    pub(crate) fn check(
        self,
        current: Option<Fingerprint>,
        if_taken: Rejection,
        if_absent: Rejection,
    ) -> Result<(), Rejection> {
        match (self, current) {
            (Self::Absent, Some(_)) => Err(if_taken),
            (Self::Present | Self::Unchanged(_), None) => Err(if_absent),
            (Self::Unchanged(read), Some(current)) if read != current => {
                Err(Rejection::PreconditionFailed)
            }
            _ => Ok(()),
        }
    }
}

impl Fingerprint {
    /// Returns the fingerprint of a role with these permissions.
    #[must_use]
    pub fn of_role(permissions: &[Permission]) -> Self {
        Self::of(&permissions)
    }

    /// Returns the fingerprint of a user's roles and password hash. Signing out does not change it.
    #[must_use]
    pub fn of_user(user: &User) -> Self {
        Self::of(&(&user.roles, &user.password))
    }

    /// Replicas compare fingerprints while they apply the log, so this is part of its format.
    pub(crate) fn of(content: &impl Serialize) -> Self {
        let mut encoded = Vec::new();
        codec::encode_into(content, &mut encoded);
        Self(xxh3_64(&encoded))
    }
}
