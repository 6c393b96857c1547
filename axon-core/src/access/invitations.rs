//! The invitations of new nodes, as far as the cluster must remember them.
//!
//! An invitation proves itself with the cluster's secret, so one can be made without the cluster.
//! The table lists those that were made through it, and makes sure that each is used once.

use super::{Access, AppliedEdit, Item};
use crate::error::{Limit, Rejection};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// How long an invitation is remembered. None may be valid for longer.
pub const INVITATION_LIFETIME: Duration = Duration::from_hours(24);
/// The most invitations that are remembered.
pub const INVITATIONS_MAX: usize = 1_000;

/// Identifies an invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InvitationId(pub u128);

impl fmt::Display for InvitationId {
    /// Writes 32 hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// An invitation that has been neither used nor revoked. It may have expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenInvitation {
    /// The host that it is for; `None` for the address from which it is used.
    pub host: Option<String>,
    /// When it expires, in seconds since 1970.
    pub expires: u64,
}

/// What is remembered of an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationRecord {
    /// `None` once it is used or revoked.
    pub open: Option<OpenInvitation>,
    /// When it may be forgotten, in cluster time, which never runs fast.
    deadline_millis: u64,
}

impl Access {
    /// Records an invitation as `open`, or else as used. Forgets those that can no longer be valid.
    pub(super) fn record_invitation(
        &mut self,
        id: InvitationId,
        open: Option<OpenInvitation>,
        at: AppliedEdit,
    ) -> Result<Vec<Item>, Rejection> {
        let expired = self.invitations.remove_where(|known| known.deadline_millis <= at.millis);
        let mut items: Vec<Item> = expired.into_iter().map(Item::Invitation).collect();

        match self.invitations.get(&id) {
            Some(known) if known.open.is_none() => return Err(Rejection::InvitationUsed),
            Some(_) => {}
            None => Limit::Invitations.check(self.invitations.len() + 1, INVITATIONS_MAX)?,
        }

        let deadline_millis = at.millis + INVITATION_LIFETIME.as_millis() as u64;
        self.invitations.insert(id, InvitationRecord { open, deadline_millis });
        items.push(Item::Invitation(id));
        Ok(items)
    }
}
