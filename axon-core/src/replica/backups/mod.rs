//! What a running replica provides for backups and for the archive: snapshots ([`export`]), and the
//! entries that the archive lacks ([`unarchived`]). Their formats, and the tasks that upload them,
//! are in `backup.rs` and `archive/`.

pub(crate) mod export;
mod inherited;
pub(crate) mod unarchived;
