//! The response of `/v1/undo`.

use super::text::{Encoding, Text};
use crate::store::{PlannedUndo, Restore, SkipReason, Skipped, UndoPlan};
use crate::types::Revision;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use utoipa::ToSchema;

/// What an undo would do, or has done.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Undo<'a> {
    /// The revision at which it was planned: pass it as `until` to apply this plan. After it is
    /// applied, the revision of the store.
    revision: u64,
    /// The number of keys to restore.
    restore_count: usize,
    /// How many of those were absent then, and are deleted.
    delete_count: usize,
    /// The number of keys that are not restored.
    skipped_count: usize,
    /// The number of keys that are left for another request, because of `step`.
    remaining_count: usize,
    /// The first keys to restore.
    restore: Vec<RestoredKey<'a>>,
    /// The first keys that are not restored.
    skipped: Vec<SkippedKey<'a>>,
}

/// A key that an undo restores.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct RestoredKey<'a> {
    /// The key.
    #[schema(value_type = String)]
    key: Text<'a>,
    /// The encoding of `key` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    key_encoding: Option<Encoding>,
    /// It gets the value and the lease that it had at this revision.
    to: u64,
    /// Whether it was absent then, and is deleted.
    deletes: bool,
    /// The lease that it is attached to again, if that is not the one that it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    attaches: Option<String>,
    /// Bytes of the key and the value.
    bytes: usize,
    /// Keys with the same number are restored together, or not at all.
    group: usize,
}

/// A key that an undo does not restore.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct SkippedKey<'a> {
    /// The key.
    #[schema(value_type = String)]
    key: Text<'a>,
    /// The encoding of `key` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    key_encoding: Option<Encoding>,
    /// `changed` by a later write that is not undone, `linked` to such a key by a revision, in a
    /// group that is `too_large` for one transaction, `expired`, or part of a `lock` or an
    /// election.
    reason: Cow<'a, str>,
    /// For `changed`: the revision of the last change.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    mod_revision: Option<u64>,
    /// For `changed`: the user who made it, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    user: Option<Cow<'a, str>>,
}

impl<'a> Undo<'a> {
    /// Converts a plan, with up to `limit` keys in each list.
    #[must_use]
    pub fn new(plan: &'a UndoPlan, remaining_count: usize, limit: usize) -> Self {
        Self {
            revision: plan.revision.0,
            restore_count: plan.restore.len(),
            delete_count: plan.restore.iter().filter(|restore| restore.deletes).count(),
            skipped_count: plan.skipped.len(),
            remaining_count,
            restore: plan.restore.iter().take(limit).map(RestoredKey::from).collect(),
            skipped: plan.skipped.iter().take(limit).map(SkippedKey::from).collect(),
        }
    }

    /// Converts the response back to a plan.
    pub(crate) fn into_planned(self) -> Result<PlannedUndo, String> {
        let restore = self.restore.into_iter().map(RestoredKey::into_restore);
        let skipped = self.skipped.into_iter().map(SkippedKey::into_skipped);
        Ok(PlannedUndo {
            revision: Revision(self.revision),
            restore: restore.collect::<Result<_, _>>()?,
            skipped: skipped.collect::<Result<_, _>>()?,
        })
    }
}

impl RestoredKey<'_> {
    fn into_restore(self) -> Result<Restore, String> {
        Ok(Restore {
            key: self.key.decode("key", self.key_encoding)?,
            to: Revision(self.to),
            deletes: self.deletes,
            attaches: self.attaches.map(|lease| lease.parse()).transpose()?,
            bytes: self.bytes,
            group: self.group,
        })
    }
}

impl SkippedKey<'_> {
    fn into_skipped(self) -> Result<Skipped, String> {
        let reason = match (&*self.reason, self.mod_revision.map(Revision)) {
            ("changed", Some(revision)) => {
                SkipReason::Changed { revision, user: self.user.map(Into::into) }
            }
            ("linked", _) => SkipReason::Linked,
            ("too_large", _) => SkipReason::TooLarge,
            ("expired", _) => SkipReason::Expired,
            ("lock", _) => SkipReason::Lock,
            (other, _) => return Err(format!("unknown reason `{other}`")),
        };
        Ok(Skipped { key: self.key.decode("key", self.key_encoding)?, reason })
    }
}

impl<'a> From<&'a Restore> for RestoredKey<'a> {
    fn from(restore: &'a Restore) -> Self {
        let key = Text::new(&restore.key);
        Self {
            key_encoding: key.encoding(),
            key,
            to: restore.to.0,
            deletes: restore.deletes,
            attaches: restore.attaches.map(|lease| lease.to_string()),
            bytes: restore.bytes,
            group: restore.group,
        }
    }
}

impl<'a> From<&'a Skipped> for SkippedKey<'a> {
    fn from(skipped: &'a Skipped) -> Self {
        let reason = match skipped.reason {
            SkipReason::Changed { .. } => "changed",
            SkipReason::Linked => "linked",
            SkipReason::TooLarge => "too_large",
            SkipReason::Expired => "expired",
            SkipReason::Lock => "lock",
        };
        let (mod_revision, user) = match &skipped.reason {
            SkipReason::Changed { revision, user } => {
                (Some(revision.0), user.as_deref().map(Cow::from))
            }
            _ => (None, None),
        };

        let key = Text::new(&skipped.key);
        Self { key_encoding: key.encoding(), key, reason: reason.into(), mod_revision, user }
    }
}
