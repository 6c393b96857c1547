//! The line after a write that says how to take it back.

use crate::connection::Axon;
use crate::failure::Result;
use axon_core::wire::kv::RevisionTime;
use std::fmt::Display;

/// Whether a write can be undone afterwards.
pub struct UndoOffer<'a> {
    axon: &'a Axon,
    pub is_possible: bool,
}

impl<'a> UndoOffer<'a> {
    /// Asks the cluster. Do so before the write, because a delete frees space only by dropping the
    /// history that an undo needs.
    pub async fn ask(axon: &'a Axon) -> Result<Self> {
        let latest: RevisionTime = axon.get("/v1/revision?consistency=local").await?;
        Ok(Self { axon, is_possible: !latest.drops_history })
    }

    /// Returns the line that offers `axon undo` with `arguments`, or says why there is no offer.
    pub fn line(&self, arguments: impl Display) -> String {
        if self.is_possible {
            format!("to undo: {} undo {arguments}", self.axon.command)
        } else {
            "an undo may fail, because the disks are nearly full or the history is off".into()
        }
    }
}
