//! `backup`.

use super::archive::{ArchiveStatusArgs, RestorePrefix};
use crate::connection::{Axon, ConsistencyArgs, GlobalArgs};
use crate::failure::{Failure, FailureCode, Result};
use crate::interrupt;
use crate::terminal::{self, NewFile, cell};
use crate::values::{escaped, size};
use axon_core::archive::{Encryptor, Key};
use axon_core::backup::Contents;
use axon_server::cli::archive::key;
use axon_server::cli::restore::decrypted;
use clap::Subcommand;
use futures_util::TryStreamExt;
use serde_json::json;
use std::path::{Path, PathBuf};

/// Save and verify backups, and restore keys from the archive
///
/// To create a new cluster from a backup or from the archive, use `axon-server restore`.
#[derive(Subcommand)]
pub enum BackupCommand {
    Status(ArchiveStatusArgs),
    Restore(RestorePrefix),
    /// Save a consistent snapshot of the store, including users but not history
    Save {
        /// The output file, or - for standard output. An existing file is only replaced once the
        /// backup is complete
        file: PathBuf,
        /// Encrypt the backup with the key in this file
        #[arg(long, value_name = "FILE")]
        archive_key_file: Option<PathBuf>,
        #[command(flatten)]
        consistency: ConsistencyArgs,
    },
    /// Verify a backup and show what it contains
    ///
    /// This command doesn't write anything or connect to a cluster.
    Inspect {
        /// The file to read, or - for standard input
        file: PathBuf,
        /// The file containing the encryption key, if the backup is encrypted
        #[arg(long, value_name = "FILE")]
        archive_key_file: Option<PathBuf>,
    },
}

impl BackupCommand {
    pub async fn run(self, options: &GlobalArgs) -> Result {
        match self {
            Self::Status(status) => status.run(&options.connect().await?).await,
            Self::Restore(restore) => restore.run(&options.connect().await?).await,
            Self::Save { file, archive_key_file, consistency } => {
                let key_file = archive_key_file.as_deref();
                if key_file.is_some_and(|key_file| is_same_file(key_file, &file)) {
                    return Err(
                        FailureCode::Usage.because("the backup would overwrite its own key file")
                    );
                }
                save(&options.connect_to_read(&consistency).await?, &file, read_key(key_file)?)
                    .await
            }
            Self::Inspect { file, archive_key_file } => {
                inspect(options, &file, read_key(archive_key_file.as_deref())?)
            }
        }
    }
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let (Ok(one), Ok(other)) = (one.canonicalize(), other.canonicalize()) else { return false };
    one == other
}

fn read_key(file: Option<&Path>) -> Result<Option<Key>> {
    file.map(key).transpose().map_err(|line| FailureCode::Usage.because(line))
}

async fn save(axon: &Axon, path: &Path, key: Option<Key>) -> Result {
    if terminal::is_standard_output(path) && terminal::is_terminal() {
        return Err(
            FailureCode::Usage.because("cannot write a backup to a terminal; specify a file")
        );
    }
    let mut file = NewFile::create(path)?;
    interrupt::set_state(file.state_if_interrupted());

    let unknown_length = 0;
    let bar = terminal::bar(unknown_length, "{spinner} {bytes}, {bytes_per_sec}");
    let mut parts = axon.client.download(&format!("/v1/backup?{}", axon.consistency())).await?;
    let mut encryptor = key.map(Encryptor::new);
    while let Some(mut part) = parts.try_next().await? {
        if let Some(encryptor) = &mut encryptor {
            part = encryptor.encrypt(&part);
        }
        file.write(&part)?;
        bar.inc(part.len() as u64);
    }
    file.finish()?;

    let bytes = bar.position();
    drop(bar);
    let encrypted = if encryptor.is_some() { "encrypted" } else { "not encrypted" };
    terminal::say(format_args!("saved {} from {}, {encrypted}", size(bytes), axon.label));
    Ok(())
}

fn inspect(options: &GlobalArgs, path: &Path, key: Option<Key>) -> Result {
    let backup = decrypted(terminal::open(path)?, key).map_err(Failure::of_file(path))?;
    let contents = axon_core::backup::inspect(backup)?;
    let Contents { cluster_id, revision, keys, users, .. } = contents;
    let cluster_id = cluster_id.map(|id| id.to_string());

    if options.wants_json() {
        return terminal::json(
            &json!({ "cluster_id": cluster_id, "revision": revision, "keys": keys, "users": users }),
        );
    }

    let users = if users.is_empty() { None } else { Some(escaped(users.join(", "))) };
    terminal::line(format_args!("cluster   {}", cell(cluster_id)))?;
    terminal::line(format_args!("revision  {revision}"))?;
    terminal::line(format_args!("keys      {keys}"))?;
    terminal::line(format_args!("users     {}", cell(users)))?;
    terminal::say("the backup is complete and undamaged");
    Ok(())
}
