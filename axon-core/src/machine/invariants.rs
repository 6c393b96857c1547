//! What no command may do, asserted after each one.
//!
//! These hold for any command on any state, so that neither a client nor a peer can violate them.

use super::commands::Outcome;
use super::{Metadata, WriteBatch};
use crate::storage::Table;

/// Asserts that a command with `outcome` may have led from `before` to `after`, and written
/// `batch`.
pub(super) fn assert_transition(
    before: &Metadata,
    after: &Metadata,
    batch: &WriteBatch,
    outcome: &Outcome,
) {
    assert_revisions(before, after, batch, outcome);
    assert_compaction(before, after);

    let same_cluster = before.cluster_id.is_none() || before.cluster_id == after.cluster_id;
    assert!(same_cluster, "the cluster id changes");
}

/// Asserts that each new revision has a row in `changes`, and that a rejected command has made
/// none.
fn assert_revisions(before: &Metadata, after: &Metadata, batch: &WriteBatch, outcome: &Outcome) {
    // A migration skips the revisions that it loads, up to the swept one.
    let is_loading = before.is_migrating() && after.swept_revision > before.revision;
    let start = if is_loading { after.swept_revision } else { before.revision };

    // Mostly none or one, but leases that expire together get a revision each. If the revision
    // went back, the difference wraps around and fails the assertion.
    let revisions = after.revision.0.wrapping_sub(start.0);
    let rows = batch.changes.iter().filter(|change| {
        let is_new_row = change.table == Table::Changes && change.new.is_some();
        let is_loaded = is_loading && change.key == start.0.to_be_bytes()[..];
        is_new_row && !is_loaded
    });

    assert_eq!(revisions, rows.count() as u64, "not one row of changes for each revision");
    assert!(revisions == 0 || !outcome.is_rejection(), "a rejected command changes keys");
}

/// Asserts that the compacted and the swept revision only grow, and stay in order.
fn assert_compaction(before: &Metadata, after: &Metadata) {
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
}
