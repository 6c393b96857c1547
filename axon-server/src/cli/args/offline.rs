//! The options of `restore` and `recover`, which work on the directories of stopped replicas.
//!
//! They do not read a settings file. `--data-dir`, `--name` and `--cluster-id` can also come from the
//! environment, as for `run`.

use super::{ArgsError, Environment, args_error, missing, only, read_only};
use axon_core::ClusterId;
use axon_core::backup::RestoreOptions;
use clap::{Arg, ArgAction, ArgMatches, Args, Command as Parser, FromArgMatches, value_parser};
use std::path::PathBuf;

const RESTORE_HELP: &str = "\
The directory must be empty or missing. It is written only after the whole
backup has been read and verified. The new cluster has one member: start it with
`run`, then join others with empty directories. Replicas of the original cluster
cannot join it.

  curl -fsS http://10.0.0.1:9000/v1/backup -o monday.axon
  axon-server restore --name node1 --data-dir ./data --from monday.axon

Exit codes:
  0  success: prints the new cluster's id, its revision, the number of keys,
     and the users and tokens that are valid again
  1  failed with one line of explanation; nothing was changed
  2  invalid command line";

const RECOVER_HELP: &str = "\
Stop every replica first, and make sure that the lost ones never start again.
Pass the directories of all surviving replicas. Without --yes this is a dry
run: the command shows the state of each replica, which one is best, and
what may be lost.

  axon-server recover --data-dir ./node1 --data-dir ./node3
  axon-server recover --data-dir ./node1 --data-dir ./node3 --yes CLUSTER_ID

The best survivor becomes the only member of a new cluster. It keeps its name
and all entries of its log, and gets a new id. Its old files are moved to
before-recovery-N in its directory. If the command is interrupted, run it again
to finish. All other replicas join again with empty directories.

Exit codes:
  0  success
  1  failed with one line of explanation
  2  invalid command line";

/// The options of `restore`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restore {
    /// The new replica.
    pub options: RestoreOptions,
    /// The backup file; `None` for standard input.
    pub from: Option<PathBuf>,
}

/// The options of `recover`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Recover {
    /// Data directory of a surviving replica; repeat for each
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

/// The settings of the new replica.
const RESTORE_FLAGS: &[&str] = &["name", "data-dir", "cluster-id"];

impl Restore {
    pub(super) fn parser() -> Parser {
        let from = Arg::new("from")
            .long("from")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .default_value("-")
            .help("Backup file, or `-` for standard input");
        let drop_tokens =
            Arg::new("drop-tokens").long("drop-tokens").action(ArgAction::SetTrue).help(
                "Drop all tokens and sessions, so that none that was revoked since is valid again",
            );
        Parser::new("restore")
            .about("Create a new cluster from a backup")
            .args([from, drop_tokens])
            .args(only(RESTORE_FLAGS))
            .after_help(RESTORE_HELP)
    }

    pub(super) fn from(
        flags: &ArgMatches,
        environment: Environment<'_>,
    ) -> Result<Self, ArgsError> {
        let values = read_only(RESTORE_FLAGS, flags, environment)?;
        let options = RestoreOptions {
            data_dir: values.config.data_dir.ok_or_else(|| missing("data-dir"))?,
            name: values.name.ok_or_else(|| missing("name"))?,
            cluster_id: values.cluster_id,
            drop_tokens: flags.get_flag("drop-tokens"),
        };
        let from = flags.get_one::<PathBuf>("from").filter(|from| from.as_os_str() != "-");
        Ok(Self { options, from: from.cloned() })
    }
}

impl Recover {
    pub(super) fn parser() -> Parser {
        Self::augment_args(Parser::new("recover"))
            .about("Create a new cluster from a surviving replica after permanent quorum loss")
            .after_help(RECOVER_HELP)
    }

    pub(super) fn from(
        flags: &ArgMatches,
        environment: Environment<'_>,
    ) -> Result<Self, ArgsError> {
        let mut args = Self::from_arg_matches(flags).map_err(|error| args_error(&error))?;
        if args.data_dirs.is_empty() {
            let directory = environment("AXON_DATA_DIR").filter(|path| !path.is_empty());
            args.data_dirs.push(directory.ok_or_else(|| missing("data-dir"))?.into());
        }
        Ok(args)
    }
}
