//! `backup`.

use crate::connection::{Axon, Options};
use crate::failure::{Exit, Result};
use crate::interrupt;
use crate::terminal::{self, NewFile, cell};
use crate::values::{escaped, size};
use clap::Subcommand;
use futures_util::TryStreamExt;
use std::io::BufReader;
use std::path::{Path, PathBuf};

/// Save and check backups
///
/// `axon-server restore` creates a cluster from one.
#[derive(Subcommand)]
pub enum Backup {
    /// Save the whole store at one revision, with its users and without its history
    Save {
        /// The file, which is replaced only by a complete backup; - for standard output
        file: PathBuf,
    },
    /// Verify a backup, and show what it contains
    ///
    /// Nothing is written, and no cluster is contacted.
    Inspect {
        /// The file; - for standard input
        file: PathBuf,
    },
}

impl Backup {
    pub async fn run(self, options: &Options) -> Result {
        match self {
            Self::Save { file } => save(&options.connect().await?, &file).await,
            Self::Inspect { file } => inspect(&file, options.json),
        }
    }
}

async fn save(axon: &Axon, path: &Path) -> Result {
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
    while let Some(part) = parts.try_next().await? {
        file.write(&part)?;
        bar.inc(part.len() as u64);
    }
    file.finish()?;
    let bytes = bar.position();
    drop(bar);
    terminal::say(format_args!("saved {} of {}", size(bytes), axon.label));
    Ok(())
}

fn inspect(path: &Path, json: bool) -> Result {
    let found = axon_core::backup::inspect(BufReader::new(terminal::open(path)?))?;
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
