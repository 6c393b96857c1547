//! Downloads a snapshot of etcd. Only that has the hashes of the passwords, and no compaction
//! changes it while it is read.

use super::etcd::Etcd;
use crate::failure::{Failure, FailureCode, Result};
use crate::terminal;
use axon_server::etcd_snapshot::{EtcdSnapshot, SnapshotError};
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// Downloads a snapshot into an empty `file`, and verifies it. Errors name `path`.
pub async fn download(etcd: &Etcd, mut file: File, path: &Path) -> Result<EtcdSnapshot> {
    let (first, mut others) = etcd.snapshot().await?;
    let bytes = first.remaining_bytes + first.blob.len() as u64;
    let bar = terminal::bar(bytes, "etcd's snapshot {wide_bar} {bytes}/{total_bytes}, {eta} left");

    let mut next = Some(first);
    while let Some(part) = next {
        file.write_all(&part.blob).map_err(Failure::of_file(path))?;
        bar.inc(part.blob.len() as u64);
        next = others.next().await?;
    }
    Ok(EtcdSnapshot::open(file)?)
}

/// Downloads a snapshot into a file without a name, which no interruption leaves behind.
pub async fn download_temporary(etcd: &Etcd, directory: &Path) -> Result<EtcdSnapshot> {
    let file = tempfile::tempfile_in(directory).map_err(Failure::of_file(directory))?;
    download(etcd, file, directory).await
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Self {
        FailureCode::Failed.because(error.to_string())
    }
}
