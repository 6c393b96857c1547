//! The archive in the status of a node.

use axon_core::Revision;
use axon_core::status;
use axon_core::wire::kv::millis;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The archive, as a node has last read it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Archive {
    /// Its location.
    pub url: String,
    /// Whether it is encrypted.
    pub encrypted: bool,
    /// What can be restored, oldest first: one window, unless there are gaps or damage.
    pub windows: Vec<Window>,
    /// The age of the oldest entry that this node has not seen in the archive; 0 if there is none.
    pub lag_ms: u64,
    /// When a test restore last succeeded, in Unix milliseconds; null if none has.
    #[schema(required = true)]
    pub verified: Option<u64>,
}

/// A span in which every moment can be restored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Window {
    /// The first revision.
    #[schema(value_type = u64)]
    pub from_revision: Revision,
    /// The first time, in Unix milliseconds.
    pub from_time: u64,
    /// The last revision.
    #[schema(value_type = u64)]
    pub to_revision: Revision,
    /// The last time, in Unix milliseconds.
    pub to_time: u64,
}

impl From<status::ArchiveStatus> for Archive {
    fn from(status: status::ArchiveStatus) -> Self {
        let window = |status::ArchiveWindow { from, to }| Window {
            from_revision: from.revision,
            from_time: millis(from.time),
            to_revision: to.revision,
            to_time: millis(to.time),
        };
        Self {
            url: status.url,
            encrypted: status.encrypted,
            windows: status.windows.into_iter().map(window).collect(),
            lag_ms: status.lag.as_millis() as u64,
            verified: status.verified.map(millis),
        }
    }
}
