//! What no command may do, asserted after each one.
//!
//! These hold for any command on any state, so that neither a client nor a peer can violate them.

use super::commands::Outcome;
use super::{Batch, Metadata};
use crate::storage::Space;
use crate::types::{ClusterId, Revision};

/// The state before a command.
pub(super) struct Before {
    revision: Revision,
    compacted: Revision,
    swept: Revision,
    cluster_id: Option<ClusterId>,
    changes: usize,
}

impl Before {
    pub(super) fn new(state: &Metadata, batch: &Batch) -> Self {
        Self {
            revision: state.revision,
            compacted: state.compacted_revision,
            swept: state.swept_revision,
            cluster_id: state.cluster_id,
            changes: batch.changes.len(),
        }
    }

    /// Asserts that a command with `outcome` may have led to `state` and `batch`.
    pub(super) fn assert_step(self, state: &Metadata, batch: &Batch, outcome: &Outcome) {
        // Mostly none or one, but leases that expire together get a revision each.
        let revisions = state.revision.0.wrapping_sub(self.revision.0);
        let changes = batch.changes[self.changes..].iter();
        let rows = changes.filter(|change| change.space == Space::Changes && change.new.is_some());
        assert_eq!(revisions, rows.count() as u64, "not one row of changes for each revision");
        assert!(revisions == 0 || !outcome.is_rejection(), "a rejected command changes keys");

        let (compacted, swept) = (state.compacted_revision, state.swept_revision);
        if compacted != self.compacted {
            assert!(compacted > self.compacted, "the compacted revision goes back");
            assert!(compacted <= state.revision, "a future revision is compacted");
        }
        if swept != self.swept {
            assert!(swept > self.swept, "the swept revision goes back");
            assert!(swept <= compacted, "a readable revision is swept");
        }
        let same_cluster = self.cluster_id.is_none() || self.cluster_id == state.cluster_id;
        assert!(same_cluster, "the cluster id changes");
    }
}
