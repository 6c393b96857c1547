//! `backup`.

use super::archive::{ArchiveStatus, RestorePrefix};
use crate::connection::{Axon, Options};
use crate::failure::{Exit, Result};
use crate::interrupt;
use crate::terminal::{self, NewFile, cell};
use crate::values::{escaped, size};
use axon_core::archive::{Encryptor, Key};
use axon_server::cli::archive::{decrypted, key};
use clap::Subcommand;
use futures_util::TryStreamExt;
use std::path::{Path, PathBuf};

/// Save and check backups, and restore keys from the archive
///
/// `axon-server restore` creates a cluster from a backup or from the archive.
#[derive(Subcommand)]
pub enum Backup {
    Status(ArchiveStatus),
    Restore(RestorePrefix),
    /// Save the whole store at one revision, with its users and without its history
    Save {
        /// The file, which is replaced only by a complete backup; - for standard output
        file: PathBuf,
        /// Encrypt it with this key
        #[arg(long, value_name = "FILE")]
        archive_key_file: Option<PathBuf>,
    },
    /// Verify a backup, and show what it contains
    ///
    /// Nothing is written, and no cluster is contacted.
    Inspect {
        /// The file; - for standard input
        file: PathBuf,
        /// Its key, if it is encrypted
        #[arg(long, value_name = "FILE")]
        archive_key_file: Option<PathBuf>,
    },
}

impl Backup {
    pub async fn run(self, options: &Options) -> Result {
        let read_key = |file: Option<PathBuf>| {
            file.as_deref().map(key).transpose().map_err(|line| Exit::Usage.because(line))
        };
        match self {
            Self::Status(it) => it.run(&options.connect().await?).await,
            Self::Restore(it) => it.run(&options.connect().await?).await,
            Self::Save { file, archive_key_file } => {
                let key_path = archive_key_file.as_ref().and_then(|it| it.canonicalize().ok());
                if key_path.is_some() && key_path == file.canonicalize().ok() {
                    return Err(Exit::Usage.because("the backup would replace its own key"));
                }
                save(&options.connect().await?, &file, read_key(archive_key_file)?).await
            }
            Self::Inspect { file, archive_key_file } => {
                inspect(&file, read_key(archive_key_file)?, options.json)
            }
        }
    }
}

async fn save(axon: &Axon, path: &Path, key: Option<Key>) -> Result {
    if path == "-" && terminal::is_terminal() {
        return Err(Exit::Usage.because("a backup is not for a terminal: name a file"));
    }
    let mut file = NewFile::create(path)?;
    interrupt::set_state(if path == "-" {
        "the output is incomplete"
    } else {
        "no file was written"
    });
    let bar = terminal::bar(0, "{spinner} {bytes}, {bytes_per_sec}");
    let mut parts = axon.client.download("/v1/backup").await?;
    let mut encryptor = key.map(Encryptor::new);
    while let Some(part) = parts.try_next().await? {
        let part = encryptor.as_mut().map(|it| it.encrypt(&part)).unwrap_or(part);
        file.write(&part)?;
        bar.inc(part.len() as u64);
    }
    file.finish()?;
    let bytes = bar.position();
    drop(bar);
    let encrypted = if encryptor.is_some() { "encrypted" } else { "not encrypted" };
    terminal::say(format_args!("saved {} of {}, {encrypted}", size(bytes), axon.label));
    Ok(())
}

fn inspect(path: &Path, key: Option<Key>, json: bool) -> Result {
    let found = axon_core::backup::inspect(decrypted(terminal::open(path)?, key))?;
    let (cluster, revision) = (found.cluster_id.map(|id| id.to_string()), found.revision);
    if json {
        let (keys, users) = (found.keys, found.users);
        return terminal::json(
            &serde_json::json!({ "cluster_id": cluster, "revision": revision, "keys": keys, "users": users }),
        );
    }
    let users = (!found.users.is_empty()).then(|| escaped(found.users.join(", ")));
    terminal::line(format_args!(
        "cluster   {}\nrevision  {revision}\nkeys      {}\nusers     {}",
        cell(cluster),
        found.keys,
        cell(users)
    ))?;
    terminal::say("the backup is complete and undamaged");
    Ok(())
}
