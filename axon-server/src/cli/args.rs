//! Parses the command line into a [`ServerCommand`].
//!
//! Every setting is declared in [`table`], and can be given as a flag (`--data-dir`), an
//! environment variable (`AXON_DATA_DIR`) or a key in a TOML file (`data_dir`). The token is the
//! exception: it comes from a file or from `AXON_TOKEN`, never from a flag. An error is one line
//! that names the setting and a remedy. This module reads only the settings file, secrets,
//! certificates and the memory limit.

pub mod access;
mod create;
mod offline;
pub(super) mod prefixed;
mod settings;
mod sources;
mod standalone;
mod syntax;
mod table;
mod values;

pub use create::CreateCluster;
pub use offline::{Recover, RestoreCommand, RestoreSource};
pub(super) use prefixed::{environment, rename_settings};
pub use settings::ServerSettings;
pub use sources::reject_typos;
pub use syntax::format_size;
pub use values::LogFormat;

use super::input::without_values;
use crate::auth::invitation::{Invitation, VALID_FOR, VALID_FOR_MAX};
use axon_core::config::Secret;
use axon_core::serve::Names;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command as Parser};
use sources::{Environment, Setting, Texts};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use syntax::{format_duration, parse_duration};
use table::SETTINGS;
use values::ArgValues;

const PROGRAM: &str = "axon-server";

// These texts are wrapped by hand: clap would break the examples.
const SHORT_HELP: &str = "\
Without arguments, runs a standalone node with its data in ./axon-standalone.
`axon-server help run` lists all settings, with examples and exit codes. Each can
also be set in the environment (AXON_DATA_DIR) or in the --config file (data_dir).";

const RUN_HELP: &str = "\
Every setting can also be given as an environment variable (AXON_DATA_DIR for
--data-dir) or as a key in the --config file (data_dir). Flags override the
environment, which overrides the file. Sizes are written 4096, 64KiB or 1GiB;
durations 500ms, 5s, 10m, 12h or 7d.

To create a cluster on three machines, generate a secret and a token, and copy
both files to each machine:

  umask 077; openssl rand -hex 32 > secret; openssl rand -hex 32 > token

Start one node on each. The same command serves for every restart:

  axon-server run --name NAME --data-dir ./data --listen ADDRESS:9000 \\
      --secret-file secret --token-file token \\
      --members 10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001

Then create the cluster, once. A start never does, because missing disks look
like a first start:

  axon-server create-cluster --secret-file secret --members 10.0.0.1:9001

Peers authenticate each other with the secret, and encrypt their traffic with
keys derived from it. Clients send the token (Authorization: Bearer TOKEN),
except to /livez and /readyz. AXON_TOKEN can replace the token file. On
127.0.0.1 neither is needed.

Clients on other machines use HTTPS. Nodes issue their own certificates, so
clients must trust the cluster's CA:

  axon-server ca --secret-file secret > ca.pem
  curl --cacert ca.pem -H \"Authorization: Bearer $(cat token)\" \\
      https://10.0.0.1:9000/v1/status

SIGHUP reloads the secret, the token and the certificates.

Exit codes:
  0  stopped by SIGTERM or SIGINT
  1  failed to start, or to stop cleanly
  2  invalid command line, environment or settings file, or the data directory
     does not belong to --expected-cluster-id
  3  the replica halted after a fault, often a disk error: read the last log
     line, then restart the node
  4  the replica was removed from its cluster: do not restart the node
  5  the disk is full: free space, then restart the node
  6  out of file descriptors, memory or threads
  7  the replica has halted for good, for example because its data directory is
     a copy: read the last log line, and do not restart the node";

const INIT_HELP: &str = "\
Writes the identity of the first replica into an empty directory, prints the
cluster id and exits. Accepts all settings of `run`, so both can share a file.";

/// `PREFIX` stands for that of the flags of `run`.
const INVITE_HELP: &str = "\
Pass the settings of the member that the new node will join through. An invited
node never gets the cluster secret, so removing the node revokes its key.

  axon-server invite --listen 10.0.0.1:9000 --secret-file secret --host 10.0.0.4
  AXON_JOIN_TOKEN=INVITATION axon-server run --PREFIXname node4 --PREFIXdata-dir ./data \\
      --PREFIXlisten 10.0.0.4:9000 --PREFIXtoken-file token";

/// The settings that `init` and `invite` use. They accept all others.
const INIT_FLAGS: &[&str] = &["name", "data-dir", "config", "cluster-id", "log", "log-format"];
const INVITE_FLAGS: &[&str] =
    &["config", "listen", "peer-listen", "advertise", "peer-advertise", "secret-file"];
/// The only settings of `ca`.
const CA_FLAGS: &[&str] = &["secret-file"];

/// The command to execute.
#[derive(Debug, Clone)]
pub enum ServerCommand {
    /// Create a cluster in an empty directory.
    Init(ServerSettings),
    /// Create the cluster of nodes that are running.
    CreateCluster(CreateCluster),
    /// Run a replica.
    Run(ServerSettings),
    /// Create a cluster from a backup.
    Restore(RestoreCommand),
    /// Create a cluster from the survivors of another one.
    Recover(Recover),
    /// Print the cluster's CA certificates.
    Ca(Secret),
    /// Print an invitation.
    Invite(Invitation),
}

/// Why there is no command to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArgsError {
    /// `--help` or `--version` was given: the text for standard output.
    Text(String),
    /// The settings are invalid: one line.
    Usage(String),
}

/// Returns the error for a required setting that no source has.
fn missing(flag: &str) -> ArgsError {
    ArgsError::Usage(format!("--{flag} is missing: pass it, or set {}", sources::variable(flag)))
}

/// Parses the command. `arguments` starts with the name of the program.
pub fn parse(
    arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    environment: &BTreeMap<OsString, OsString>,
) -> Result<ServerCommand, ArgsError> {
    let matches = parser().try_get_matches_from(arguments);
    let matches = matches.map_err(|error| args_error(&without_values(error)))?;
    let (verb, flags) = matches.subcommand().unwrap_or(("", &matches));
    let environment = &access::without_user_token(environment);
    sources::reject_typos(&variables(), environment).map_err(ArgsError::Usage)?;

    match verb {
        "restore" => RestoreCommand::parse(flags, environment).map(ServerCommand::Restore),
        "recover" => Recover::parse(flags, environment).map(ServerCommand::Recover),
        "ca" => parse_ca(flags, environment).map(ServerCommand::Ca),
        "init" => ServerSettings::for_init(&read_all(flags, environment)?).map(ServerCommand::Init),
        "create-cluster" => {
            CreateCluster::parse(flags, environment).map(ServerCommand::CreateCluster)
        }
        "invite" => parse_invite(flags, environment).map(ServerCommand::Invite),
        "run" => parse_run(flags, environment).map(ServerCommand::Run),
        _ => parse_default(flags, environment).map(ServerCommand::Run),
    }
}

/// Returns the names of all variables that a node reads.
fn variables() -> Vec<String> {
    let of_settings = SETTINGS.iter().map(|setting| sources::variable(setting.flag));
    of_settings.chain([access::TOKEN_VARIABLE.into()]).collect()
}

/// Parses a command line without a subcommand. It means `run` if it identifies a replica.
fn parse_default(
    flags: &ArgMatches,
    environment: Environment<'_>,
) -> Result<ServerSettings, ArgsError> {
    reject_cluster_id(flags)?;
    let values = read_all(flags, environment)?;

    if values.name.is_none() && values.config.data_dir.is_none() {
        return standalone::settings(values, environment);
    }
    run_settings(&values, environment)
}

fn parse_run(
    flags: &ArgMatches,
    environment: Environment<'_>,
) -> Result<ServerSettings, ArgsError> {
    reject_cluster_id(flags)?;
    run_settings(&read_all(flags, environment)?, environment)
}

fn run_settings(
    values: &ArgValues,
    environment: Environment<'_>,
) -> Result<ServerSettings, ArgsError> {
    // With a token file, an empty variable counts as unset. Without one it is kept, and then
    // rejected as an invalid token: the node must not silently run without a token.
    let token = environment.get(OsStr::new(access::TOKEN_VARIABLE));
    let token = token.filter(|text| !text.is_empty() || values.token_file.is_none()).cloned();
    ServerSettings::for_run(values, token)
}

fn parse_invite(flags: &ArgMatches, environment: Environment<'_>) -> Result<Invitation, ArgsError> {
    reject_cluster_id(flags)?;
    let values = read_all(flags, environment)?;

    let valid_for = flags.get_one("valid-for").copied().unwrap_or(VALID_FOR);
    ServerSettings::invitation(&values, flags.get_one("host"), valid_for)
}

fn parse_ca(flags: &ArgMatches, environment: Environment<'_>) -> Result<Secret, ArgsError> {
    let values = read_named(CA_FLAGS, flags, environment)?;
    let file = values.secret_file.ok_or_else(|| missing("secret-file"))?;
    access::given_secret(&file)
}

/// Rejects the flag `--cluster-id`. The environment and the file may have the setting, because
/// `init` shares them.
fn reject_cluster_id(flags: &ArgMatches) -> Result<(), ArgsError> {
    if flags.contains_id("cluster-id") {
        return Err(ArgsError::Usage(
            "--cluster-id is an option of `init`: did you mean --expected-cluster-id?".into(),
        ));
    }
    Ok(())
}

/// Reads the settings of a command that takes all of them.
fn read_all(flags: &ArgMatches, environment: Environment<'_>) -> Result<ArgValues, ArgsError> {
    let settings: Vec<_> = SETTINGS.iter().collect();
    read(&settings, flags, environment)
}

/// Reads the settings of a command that takes only `names`.
fn read_named(
    names: &[&str],
    flags: &ArgMatches,
    environment: Environment<'_>,
) -> Result<ArgValues, ArgsError> {
    let settings: Vec<_> =
        SETTINGS.iter().filter(|setting| names.contains(&setting.flag)).collect();
    read(&settings, flags, environment)
}

fn read(
    settings: &[&Setting],
    flags: &ArgMatches,
    environment: Environment<'_>,
) -> Result<ArgValues, ArgsError> {
    let flags = sources::texts_of(settings, flags, "");
    sources::read(settings, &flags, environment, &Texts::new()).map_err(ArgsError::Usage)
}

/// Returns the flags of a command that takes all settings, but lists only `names` in its help.
fn all_args_showing(names: &[&str]) -> impl Iterator<Item = Arg> {
    SETTINGS.iter().map(|setting| {
        let is_shown = names.contains(&setting.flag);
        setting.arg().help_heading(None).hide(!is_shown)
    })
}

/// Returns the flags of a command that takes only the settings `names`.
fn named_args(names: &[&str]) -> impl Iterator<Item = Arg> {
    all_args_showing(names).filter(|arg| !arg.is_hide_set())
}

fn parser() -> Parser {
    let run = Parser::new("run")
        .about("Run a replica")
        .args(SETTINGS.iter().map(Setting::arg))
        .after_help(RUN_HELP);
    let init = Parser::new("init")
        .about("Create a cluster in an empty directory")
        .args(all_args_showing(INIT_FLAGS))
        .after_help(INIT_HELP);
    let ca = Parser::new("ca")
        .about("Print the cluster's CA certificate, which HTTPS clients must trust")
        .args(named_args(CA_FLAGS));

    Parser::new(PROGRAM)
        .version(crate::wire::VERSION)
        .about("One replica of an Axon cluster: a strongly consistent key-value store")
        .args(SETTINGS.iter().map(Setting::short_arg))
        .after_help(SHORT_HELP)
        .max_term_width(100)
        .args_conflicts_with_subcommands(true)
        .subcommands([run, CreateCluster::parser(), init, invite_parser(), ca])
        .subcommands([RestoreCommand::parser(), Recover::parser()])
}

fn invite_parser() -> Parser {
    let default = format_duration(VALID_FOR);
    let max = format_duration(VALID_FOR_MAX);
    let valid_for = Arg::new("valid-for")
        .long("valid-for")
        .value_name("DURATION")
        .value_parser(parse_duration)
        .help(format!("How long the invitation is valid, at most {max} [default: {default}]"));

    let host = Arg::new("host").long("host").value_name("HOST").help(
        "Host name or address that the new node advertises and gets a certificate for; by default the address it \
         connects from",
    );

    Parser::new("invite")
        .about("Print a single-use invitation, which a new node takes in AXON_JOIN_TOKEN")
        .args([host, valid_for])
        .args(all_args_showing(INVITE_FLAGS))
        .after_help(INVITE_HELP.replace("PREFIX", Names::current().flag_prefix))
}

fn args_error(error: &clap::Error) -> ArgsError {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => ArgsError::Text(error.to_string()),
        _ => ArgsError::Usage(format!("{}; see `{PROGRAM} --help`", one_line(error))),
    }
}

/// Returns the first line of clap's message, with its best suggestion.
fn one_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let first = text.lines().next().unwrap_or_default();
    let line = first.strip_prefix("error: ").unwrap_or(first);

    let suggestion = best_suggestion(error, ContextKind::SuggestedArg)
        .or_else(|| best_suggestion(error, ContextKind::SuggestedSubcommand));
    match suggestion {
        Some(similar) => format!("{line} (did you mean {similar}?)"),
        None => line.to_owned(),
    }
}

fn best_suggestion(error: &clap::Error, kind: ContextKind) -> Option<&String> {
    match error.get(kind)? {
        ContextValue::String(similar) => Some(similar),
        // clap lists the best one last.
        ContextValue::Strings(similar) => similar.last(),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
