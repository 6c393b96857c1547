//! What the archiver (`archive/archiver/`) reports to the rest of a replica.

use crate::status::ArchiveStatus;
use crate::types::LogIndex;

/// What the archiver reports. Empty without an archive.
#[derive(Default)]
pub(crate) struct ArchivingState {
    /// The first entry that the log should keep.
    pub(crate) needed: Option<LogIndex>,
    /// The id of the archive, while this replica can continue it.
    pub(crate) writable_id: Option<u128>,
    pub(crate) status: Option<ArchiveStatus>,
    pub(crate) problems: ArchiveProblems,
}

/// What is wrong with the archive. `health/findings/` has a kind of finding for each field.
#[derive(Default)]
pub(crate) struct ArchiveProblems {
    pub(crate) error: Option<String>,
    pub(crate) lag: Option<String>,
    pub(crate) gap: Option<String>,
    pub(crate) unverified: Option<String>,
}

impl ArchivingState {
    /// Returns the state at the start. With an archive, the whole log stays until that was read.
    pub(crate) fn new(has_archive: bool) -> Self {
        Self { needed: has_archive.then_some(LogIndex(0)), ..Self::default() }
    }
}
