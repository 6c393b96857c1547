//! The options of `restore` and `recover`, which work on the directories of stopped replicas.
//!
//! They do not read a settings file. The flags that they share with `run` can also come from the
//! environment.

use super::values::ArgValues;
use super::{ArgsError, Environment, args_error, missing, named_args, read_named};
use crate::cli::archive;
use axon_core::ClusterId;
use axon_core::archive::{Archive, Key, RestorePoint, RestoredUsers, Selection};
use axon_core::backup::RestoreOptions;
use clap::{ArgMatches, Args, Command as Parser, FromArgMatches};
use std::ffi::OsStr;
use std::path::PathBuf;

const RESTORE_HELP: &str = "\
The directory must be empty or missing, and is left that way if the restore
fails. If the command is interrupted, run it again. The new cluster has one
member: start it with `run`, then join other nodes with empty directories.
Replicas of the original cluster cannot join the new one.

  axon-server restore --name node1 --data-dir ./data --at latest \\
      --archive s3://backups/axon --archive-key-file archive.key
  axon-server restore --name node1 --data-dir ./data --from monday.axon
  axon-server restore --name node1 --data-dir ./data --from etcd-snapshot.db

Exit codes:
  0  success: prints the revision and time reached, the new cluster's id and
     revision, the number of keys, and the users and tokens that are valid
  1  failure: prints a one-line explanation; nothing was changed
  2  invalid command line";

const RECOVER_HELP: &str = "\
Stop every replica first, and make sure that the lost ones never start again.
Pass the directories of all surviving replicas, including damaged ones. To turn
a copy of a data directory into a separate cluster, pass only the copy.
Without --yes this is a dry run: the command shows the state of each replica,
which one is best, and what may be lost.

  axon-server recover --data-dir ./node1 --data-dir ./node3
  axon-server recover --data-dir ./node1 --data-dir ./node3 --yes CLUSTER_ID

If the directories are on different machines, do a dry run on each machine,
and compare the last entries: first by term, then by index. A damaged replica
may have acknowledged writes that the intact ones lack.

The best survivor becomes the only member of a new cluster. It keeps its name
and all of its log entries, and gets a new id. Its old files are moved to
before-recovery-N in its directory. If the command is interrupted, run it again
to finish. All other replicas must rejoin with empty directories.

Exit codes:
  0  success
  1  failure: prints a one-line explanation
  2  invalid command line";

/// The options of `restore`.
#[derive(Debug, Clone)]
pub struct RestoreCommand {
    /// The name of the new replica.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The options for the new cluster.
    pub options: RestoreOptions,
    /// What to restore.
    pub source: RestoreSource,
}

/// What `restore` reads.
#[derive(Debug, Clone)]
pub enum RestoreSource {
    /// A backup, or a snapshot of etcd.
    File {
        /// The file, or `-` for standard input.
        path: PathBuf,
        /// The key of an encrypted backup.
        key: Option<Key>,
    },
    /// A moment of an archive.
    Archive {
        /// The archive to read.
        archive: Archive,
        /// The cluster and the moment.
        selection: Selection,
        /// Which users to restore, if they have changed since.
        users: Option<RestoredUsers>,
    },
}

/// The flags of `restore` that are not settings.
#[derive(Args)]
struct RestoreArgs {
    /// Backup file or etcd snapshot, or `-` for standard input (the default without --archive)
    #[arg(long, value_name = "FILE", conflicts_with_all = ["archive", "at", "from_cluster", "ignore_fork"])]
    from: Option<PathBuf>,

    /// Point in the archive to restore: `latest`, a revision, or a time such as 10m (ago) or
    /// 2030-01-31T14:05:00Z
    #[arg(long, value_name = "REV|TIME")]
    at: Option<RestorePoint>,

    /// Cluster to restore, if the archive has several
    #[arg(long, value_name = "ID")]
    from_cluster: Option<ClusterId>,

    /// Restore --at even if two copies of the cluster have written to the archive before that point
    #[arg(long)]
    ignore_fork: bool,

    /// Users, roles and tokens to restore; required if they changed after --at, or if a file has
    /// users
    #[arg(long, value_name = "WHEN", value_parser = ["then", "latest"])]
    users: Option<String>,

    /// Drop all named and login tokens, so that revoked tokens do not become valid again
    #[arg(long)]
    drop_tokens: bool,
}

impl RestoreArgs {
    fn source(self, values: &ArgValues) -> Result<RestoreSource, String> {
        // Any flag that only makes sense for an archive selects it, unless a file is named.
        let mentions_archive =
            values.archive.is_some() || self.at.is_some() || self.from_cluster.is_some();
        if self.from.is_some() || !mentions_archive {
            if self.users.is_some_and(|when| when == "latest") {
                return Err("--users latest needs an archive: a file has only --users then".into());
            }

            let path = self.from.unwrap_or_else(|| "-".into());
            let key = values.archive_key_file.as_deref().map(archive::key).transpose()?;
            return Ok(RestoreSource::File { path, key });
        }

        let archive = values.archive()?.ok_or("--archive is missing")?;
        let at = self.at.ok_or("--at is missing: pass latest, a revision or a time")?;

        let mut selection = Selection::from(at);
        selection.cluster_id = self.from_cluster;
        selection.ignore_fork = self.ignore_fork;

        let users = self
            .users
            .map(|when| if when == "then" { RestoredUsers::Then } else { RestoredUsers::Latest });
        Ok(RestoreSource::Archive { archive, selection, users })
    }
}

/// The options of `recover`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Recover {
    /// Data directory of a surviving replica; repeat for each survivor
    #[arg(long = "data-dir", value_name = "DIR")]
    pub data_dirs: Vec<PathBuf>,

    /// Confirm the recovery with the id of the lost cluster
    #[arg(long, value_name = "CLUSTER_ID")]
    pub yes: Option<ClusterId>,

    /// Recover even if the survivors are a majority
    #[arg(long)]
    pub force: bool,

    /// Print one JSON document instead of text
    #[arg(long)]
    pub json: bool,
}

/// The settings of the new replica, and of the archive.
const RESTORE_FLAGS: &[&str] =
    &["name", "data-dir", "cluster-id", "archive", "archive-key-file", "archive-plaintext"];

impl RestoreCommand {
    pub(super) fn parser() -> Parser {
        RestoreArgs::augment_args(Parser::new("restore"))
            .about("Create a new cluster from an archive or a backup")
            .args(named_args(RESTORE_FLAGS))
            .mut_arg("archive", |arg| {
                arg.help("Archive to restore: s3://BUCKET/PATH or a directory")
            })
            .mut_arg("archive-key-file", |arg| arg.help("Encryption key for the archive or backup"))
            .after_help(RESTORE_HELP)
    }

    pub(super) fn parse(
        flags: &ArgMatches,
        environment: Environment<'_>,
    ) -> Result<Self, ArgsError> {
        let values = read_named(RESTORE_FLAGS, flags, environment)?;
        let args = RestoreArgs::from_arg_matches(flags).map_err(|error| args_error(&error))?;

        let data_dir = values.config.data_dir.clone().ok_or_else(|| missing("data-dir"))?;
        let name = values.name.clone().ok_or_else(|| missing("name"))?;

        let mut options = RestoreOptions::default();
        options.cluster_id = values.cluster_id;
        options.accept_old_users = args.users.is_some();
        options.drop_tokens = args.drop_tokens;

        let source = args.source(&values).map_err(ArgsError::Usage)?;
        Ok(Self { name, data_dir, options, source })
    }
}

impl Recover {
    pub(super) fn parser() -> Parser {
        Self::augment_args(Parser::new("recover"))
            .about("Create a new cluster from a surviving replica after permanent quorum loss")
            .after_help(RECOVER_HELP)
    }

    pub(super) fn parse(
        flags: &ArgMatches,
        environment: Environment<'_>,
    ) -> Result<Self, ArgsError> {
        let mut args = Self::from_arg_matches(flags).map_err(|error| args_error(&error))?;
        if args.data_dirs.is_empty() {
            let directory =
                environment.get(OsStr::new("AXON_DATA_DIR")).filter(|path| !path.is_empty());
            args.data_dirs.push(directory.ok_or_else(|| missing("data-dir"))?.into());
        }
        Ok(args)
    }
}
