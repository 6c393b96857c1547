//! What no command may do, asserted after each one.
//!
//! These hold for any command on any state, so that neither a client nor a peer can violate them.
//!
//! A failed assertion halts every replica at the same entry. So those that take time, or that only
//! concern counters, are checked in tests and in the simulation alone.

use super::commands::Outcome;
use super::{Metadata, WriteBatch, leases};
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

    if cfg!(debug_assertions) {
        assert_nothing_goes_back(before, after);
        assert_lease_counts(before, after, batch);
    }
}

/// Asserts that no id is handed out twice, and that the cluster's time and version only grow.
fn assert_nothing_goes_back(before: &Metadata, after: &Metadata) {
    assert!(after.last_node_id >= before.last_node_id, "the last node id goes back");
    assert!(after.next_value_id >= before.next_value_id, "the next value id goes back");
    assert!(after.clock.millis() >= before.clock.millis(), "the cluster's time goes back");

    let is_lowered = after.service_versions.minimum < before.service_versions.minimum;
    assert!(!is_lowered, "the minimum version of the service goes back");

    // The command that creates the cluster also sets its first version.
    let is_created = before.cluster_id.is_some();
    let goes_back = is_created && after.cluster_version < before.cluster_version;
    assert!(!goes_back, "the cluster version goes back");
}

/// Asserts that the numbers of leases and of leased keys have changed as their rows have.
fn assert_lease_counts(before: &Metadata, after: &Metadata, batch: &WriteBatch) {
    let count_after = |kind: u8, mut count: u64| {
        for change in &batch.changes {
            if change.table == Table::System && change.key.starts_with(&[kind]) {
                count += u64::from(change.new.is_some());
                count -= u64::from(change.old.is_some());
            }
        }
        count
    };

    let leases = count_after(leases::LEASE, before.leases);
    assert_eq!(after.leases, leases, "the leases are miscounted");
    let leased_keys = count_after(leases::LEASED_KEY, before.leased_keys);
    assert_eq!(after.leased_keys, leased_keys, "the leased keys are miscounted");
    assert!(after.lock_keys <= after.leased_keys, "a lock key has no lease");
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
