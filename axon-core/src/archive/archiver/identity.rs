//! Makes sure that a replica writes only to the archive that its cluster has begun.
//!
//! The first replica to use a location puts a random id there, and [records](RecordArchive) it in
//! the cluster. From then on, a location without that id is an error: its file system may only be
//! unmounted. Another URL is another location, and so is the folder of a restored cluster.
//!
//! Before that, only its file system shows that a volume is not mounted. So no archive begins on a
//! local disk, unless the configuration allows it.

use super::Archiver;
use crate::archive::error::{ArchiveError, Result};
use crate::archive::objects::ORIGIN;
use crate::machine::commands::{LoggedCommand, RecordArchive};
use crate::machine::corrupt;
use crate::runtime::{self, codec, system};
use crate::storage::Table;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_128;

/// Returns the id of the archive, which it begins if the location is new. Returns `None` if that
/// has to wait for a quorum.
pub(super) async fn establish(archiver: &Archiver) -> Result<Option<u128>> {
    let Archiver { context, folder, .. } = archiver;
    let config = &context.config;
    let is_unmounted = is_unmounted(archiver).await;
    archiver.known().is_unmounted = is_unmounted;
    if let Some(id) = recorded(archiver).await? {
        return Ok(Some(id));
    }

    // A replica that lags may not have applied the record yet.
    if archiver.client.bootstrap(config.request_timeout).await.is_err() {
        return Ok(None);
    }
    if let Some(id) = recorded(archiver).await? {
        return Ok(Some(id));
    }

    if is_unmounted {
        return Err(ArchiveError::NotMounted);
    }
    folder.put_new(ORIGIN, runtime::random_u128()).await?;
    let id = folder.get(ORIGIN).await?;
    folder.probe(id).await?;

    // Another replica may be faster, so only the state tells which id counts.
    let record = RecordArchive { location: location(archiver), id };
    let recording = async {
        archiver.client.propose(&LoggedCommand::repeatable(record), config.request_timeout).await?;
        archiver.client.linearize(config.request_timeout).await
    };
    if let Err(error) = recording.await {
        tracing::debug!("postponed recording the archive: {error}");
    }
    recorded(archiver).await
}

/// Fails unless the location has the archive `id`.
pub(super) async fn check(archiver: &Archiver, id: u128) -> Result<()> {
    match archiver.folder.get::<u128>(ORIGIN).await {
        Ok(found) if found == id => Ok(()),
        Ok(_) | Err(ArchiveError::Missing(_)) => Err(ArchiveError::Vanished),
        Err(error) => Err(error),
    }
}

/// Reports whether the archive is a directory on a local disk, which nobody has asked for.
async fn is_unmounted(archiver: &Archiver) -> bool {
    let Some(directory) = archiver.folder.archive.directory.clone() else { return false };
    if archiver.context.config.archive_local {
        return false;
    }

    let data_dir = archiver.context.config.data_dir.clone();
    runtime::blocking(move || {
        let mut local = data_dir.as_deref().into_iter().chain([Path::new("/")]);
        let archive = file_system(&directory);
        local.any(|path| file_system(path) == archive) || system::is_in_memory(&directory)
    })
    .await
}

/// Identifies the file system on which `path` is, or would be created. Blocks on the disk.
fn file_system(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|ancestor| ancestor.metadata().ok()).map(|metadata| metadata.dev())
}

/// Reads the id of the archive from this replica's state.
async fn recorded(archiver: &Archiver) -> Result<Option<u128>> {
    let view = archiver.context.state.view();
    let key = RecordArchive::row_key(location(archiver));
    let row = runtime::blocking(move || view.row(Table::System, &key)).await?;

    let id = row.map(|row| codec::decode(&row)).transpose();
    Ok(id.map_err(|error| corrupt("the archive id", error))?)
}

fn location(archiver: &Archiver) -> u128 {
    let folder = &archiver.folder;
    let url = folder.archive.bucket.url();
    xxh3_128(format!("{}/{}", url.trim_end_matches('/'), folder.cluster_id).as_bytes())
}
