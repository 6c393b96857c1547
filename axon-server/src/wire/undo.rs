//! The response of `/v1/undo`.

use super::text::{Encoding, Text};
use axon_core::{Restore, SkipReason, Skipped, UndoPlan};
use serde::Serialize;
use utoipa::ToSchema;

/// The most keys in each list of a response.
const LISTED_MAX: usize = 1_000;

/// What an undo would do, or has done.
#[derive(Debug, Serialize, ToSchema)]
pub struct Undo<'a> {
    /// The revision at which it was planned: pass it as `until` to apply this plan. After it is applied, the revision of
    /// the store.
    revision: u64,
    /// The number of keys to restore.
    restore_count: usize,
    /// The number of keys that are not restored.
    skipped_count: usize,
    /// The first 1,000 keys to restore.
    restore: Vec<RestoredKey<'a>>,
    /// The first 1,000 keys that are not restored.
    skipped: Vec<SkippedKey<'a>>,
}

/// A key that an undo restores.
#[derive(Debug, Serialize, ToSchema)]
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
}

/// A key that an undo does not restore.
#[derive(Debug, Serialize, ToSchema)]
struct SkippedKey<'a> {
    /// The key.
    #[schema(value_type = String)]
    key: Text<'a>,
    /// The encoding of `key` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    key_encoding: Option<Encoding>,
    /// `changed` by a later write that is not undone, `lease_ended`, or part of a `lock` or an election.
    reason: &'static str,
    /// For `changed`: the revision of the last change.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    mod_revision: Option<u64>,
    /// For `changed`: the user who made it, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    user: Option<&'a str>,
}

impl<'a> From<&'a UndoPlan> for Undo<'a> {
    fn from(plan: &'a UndoPlan) -> Self {
        Self {
            revision: plan.revision.0,
            restore_count: plan.restore.len(),
            skipped_count: plan.skipped.len(),
            restore: plan.restore.iter().take(LISTED_MAX).map(RestoredKey::from).collect(),
            skipped: plan.skipped.iter().take(LISTED_MAX).map(SkippedKey::from).collect(),
        }
    }
}

impl<'a> From<&'a Restore> for RestoredKey<'a> {
    fn from(restore: &'a Restore) -> Self {
        let key = Text::new(&restore.key);
        Self { key, key_encoding: key.encoding(), to: restore.to.0, deletes: restore.deletes }
    }
}

impl<'a> From<&'a Skipped> for SkippedKey<'a> {
    fn from(skipped: &'a Skipped) -> Self {
        let (reason, mod_revision, user) = match &skipped.reason {
            SkipReason::Changed { revision, user } => {
                ("changed", Some(revision.0), user.as_deref())
            }
            SkipReason::LeaseEnded => ("lease_ended", None, None),
            SkipReason::Lock => ("lock", None, None),
        };
        let key = Text::new(&skipped.key);
        Self { key, key_encoding: key.encoding(), reason, mod_revision, user }
    }
}
