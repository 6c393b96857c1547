//! What no command may do, asserted after each one.
//!
//! These hold for any command on any state, so that neither a client nor a peer can violate them.

use super::commands::Outcome;
use super::{Batch, Metadata};
use crate::storage::Space;

/// Asserts that a command with `outcome` may have led from `before` to `after`, and written `batch`.
pub(super) fn assert_step(before: &Metadata, after: &Metadata, batch: &Batch, outcome: &Outcome) {
    // Mostly none or one, but leases that expire together get a revision each.
    let revisions = after.revision.0.wrapping_sub(before.revision.0);
    let changes = batch.changes.iter();
    let rows = changes.filter(|change| change.space == Space::Changes && change.new.is_some());
    assert_eq!(revisions, rows.count() as u64, "not one row of changes for each revision");
    assert!(revisions == 0 || !outcome.is_rejection(), "a rejected command changes keys");

    let compacted = after.compacted_revision;
    if compacted != before.compacted_revision {
        assert!(compacted > before.compacted_revision, "the compacted revision goes back");
        assert!(compacted <= after.revision, "a future revision is compacted");
    }

    let swept = after.swept_revision;
    if swept != before.swept_revision {
        assert!(swept > before.swept_revision, "the swept revision goes back");
        assert!(swept <= compacted, "a readable revision is swept");
    }

    let same_cluster = before.cluster_id.is_none() || before.cluster_id == after.cluster_id;
    assert!(same_cluster, "the cluster id changes");
}
