//! Builds [`Settings`] from the command line, the environment and a TOML file.
//!
//! Every option is available in all three: as `--data-dir`, `AXON_DATA_DIR` and `data_dir`. A flag takes
//! precedence over the environment, which takes precedence over the file. All three use the same parsers. An
//! error is one line that names the option and a remedy. The token is the exception: it comes from a file or
//! from `AXON_TOKEN`, never from a flag. This module accesses no files except those of `--config`,
//! those with secrets and certificates, and those that tell the size of the memory.

pub mod access;
mod import;
mod memory;
mod offline;
mod settings;
mod values;

pub use import::Import;
pub use offline::{Recover, Restore};
pub use settings::Settings;
pub use values::{LogFormat, Promotion, Span};

use crate::auth::invitation::{Invitation, VALID_FOR};
use crate::wire::{Advertise, HostPort};
use axon_core::ClusterId;
use axon_core::config::Secret;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Args, Command as Parser};
use serde::Deserialize;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const PROGRAM: &str = "axon-server";

// Wrapped by hand: clap would wrap at the width of the terminal and break the examples.
const AFTER_HELP: &str = "\
Every option can also be set by an environment variable (AXON_DATA_DIR for
--data-dir) or by a key of the --config file (data_dir). A flag takes precedence
over the environment, which takes precedence over the file.

To create a cluster of three nodes on three machines, first create two files and
copy them to each machine:
  umask 077; openssl rand -hex 32 > secret; openssl rand -hex 32 > token
Then create the cluster on the first machine and start one node on each:
  axon-server init --name node1 --data-dir ./data
  axon-server run --name node1 --data-dir ./data --listen 10.0.0.1:9000 \\
      --secret-file secret --token-file token
  axon-server run --name node2 --data-dir ./data --listen 10.0.0.2:9000 \\
      --secret-file secret --token-file token --join 10.0.0.1:9001
  axon-server run --name node3 --data-dir ./data --listen 10.0.0.3:9000 \\
      --secret-file secret --token-file token --join 10.0.0.1:9001

The same command line works for the first start and for every restart. `run`
creates a cluster only if all replicas are listed with --members and none of
them has one. Then `init` is not needed, and all nodes use the same line:
  axon-server run --name NAME --data-dir ./data --listen ADDRESS:9000 \\
      --members 10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001

An invited node never gets the secret, so removing it revokes its key. With the
options of a member, `invite` prints a token for one node and one hour:
  axon-server invite --listen 10.0.0.1:9000 --secret-file secret --host 10.0.0.4
  axon-server run --name node4 --data-dir ./data --listen 10.0.0.4:9000 \\
      --token-file token --join-token TOKEN

To back up a cluster, use `curl -f http://HOST:PORT/v1/snapshot -o FILE`;
`restore` creates a new cluster from the file. If a cluster has permanently lost
its majority, `recover` creates a new one from a surviving replica: see
`axon-server recover --help`.

Replicas authenticate each other with the secret, and encrypt their traffic with
keys that follow from it. Every request except /livez and /readyz must carry the
token (Authorization: Bearer TOKEN). AXON_TOKEN can replace the token file. On
127.0.0.1 neither is needed.

Other machines use the API with HTTPS. The nodes make their certificates
themselves; clients need that of the cluster's authority:
  axon-server ca --secret-file secret > ca.pem
  curl --cacert ca.pem -H \"Authorization: Bearer $(cat token)\" \\
      https://10.0.0.1:9000/v1/status

Exit codes:
  0  stopped by SIGTERM or SIGINT, or completed
  1  failed to start, or to stop cleanly
  2  invalid command line, environment or configuration file
  3  the replica halted after a fault, often of its disk: read the last log
     line, then start it again
  4  the replica was removed from its cluster: do not start it again
  5  the disk is full: free space, then start it again
  6  out of file descriptors, memory or threads";

/// The command to execute.
#[derive(Debug, Clone)]
pub enum Command {
    /// Create a cluster.
    Init(Settings),
    /// Run a replica.
    Run(Settings),
    /// Create a cluster from a backup.
    Restore(Restore),
    /// Create a cluster from the survivors of another one.
    Recover(Recover),
    /// Print the certificates of the cluster's authority.
    Ca(Secret),
    /// Print an invitation.
    Invite(Invitation),
    /// Copy the keys of an etcd cluster.
    Import(Import),
}

/// Why there is no command to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArgsError {
    /// `--help` or `--version` was given: the text for standard output.
    Text(String),
    /// The options are invalid: one line.
    Usage(String),
}

/// The options from one source.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Layer {
    /// The replica's name: 1 to 32 characters of a-z, 0-9 and '-'. It cannot change later
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// The directory for the replica's identity, log and state. Each replica needs its own
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// The id of the new cluster, 32 hexadecimal digits [default: random]
    #[arg(long, value_name = "ID", hide = true)]
    #[serde(deserialize_with = "values::optional")]
    cluster_id: Option<ClusterId>,

    /// The listen address of the HTTP API [default: 127.0.0.1:9000]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<HostPort>,

    /// The listen address for other replicas [default: the host of --listen, its port + 1]
    #[arg(long, value_name = "HOST:PORT")]
    peer_listen: Option<HostPort>,

    /// The address at which clients and replicas reach this node, if it differs from --listen (a wildcard
    /// such as 0.0.0.0, a container, NAT). HOST alone keeps the ports. With PORT, the API is at HOST:PORT and
    /// replicas connect to HOST and PORT + 1 [default: the listen addresses]
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<Advertise>,

    /// The address at which replicas reach this node, if it does not follow from --advertise
    #[arg(long, value_name = "HOST:PORT")]
    peer_advertise: Option<HostPort>,

    /// Peer addresses of members to join through, if the directory is empty. The node sends join requests
    /// until it is accepted. Ignored once the replica is a member
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    join: Option<Vec<HostPort>>,

    /// Peer addresses of all replicas, this one included; the same list for each of them. Replaces --join and
    /// `init`. With an empty directory, the replica joins an existing cluster. If all replicas report that
    /// there is none, the first of them in alphabetical order creates it
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', conflicts_with = "join")]
    members: Option<Vec<HostPort>>,

    /// An invitation, the output of `axon-server invite` on a member. With it, a node with an empty directory gets
    /// certificates for a key of its own, and joins. Ignored once it has them
    #[arg(long, value_name = "TOKEN", conflicts_with_all = ["join", "members", "secret_file"])]
    join_token: Option<Invitation>,

    /// When joining, replace an unreachable member that has this --name but another peer address. That member
    /// must never return. Not needed if only the directory was lost
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true)]
    replace: Option<bool>,

    /// When a new replica is promoted to voter: `auto` (once it has caught up), `manual` or `never`
    /// [default: auto]
    #[arg(long, value_name = "WHEN", hide_possible_values = true)]
    promotion: Option<Promotion>,

    /// How long a request may wait for the cluster before it fails with 503 or 504 (500ms, 5s, 1m)
    /// [default: 5s]
    #[arg(long, value_name = "DURATION")]
    request_timeout: Option<Span>,

    /// The interval of gossip between nodes (100ms to 60s) [default: 500ms]
    #[arg(long, value_name = "DURATION")]
    gossip_interval: Option<Span>,

    /// Maximum number of open HTTP connections; further ones are answered 503 [default: 10000, or fewer with
    /// little --client-memory-bytes]
    #[arg(long, value_name = "N")]
    connections_max: Option<usize>,

    /// Memory that clients can make the node hold, for connections, requests, responses and watches; at least
    /// 67108864 [default: half of the machine's or the container's, at most 2147483648]
    #[arg(long, value_name = "BYTES")]
    client_memory_bytes: Option<usize>,

    /// Maximum size of a value; must be the same on every replica [default: 1048576]
    #[arg(long, value_name = "BYTES")]
    value_bytes_max: Option<usize>,

    /// Maximum size of a key; must be the same on every replica [default: 4096]
    #[arg(long, value_name = "BYTES")]
    key_bytes_max: Option<usize>,

    /// Size of the log that is kept on disk for lagging replicas [default: 1073741824]
    #[arg(long, value_name = "BYTES")]
    log_retention_bytes: Option<u64>,

    /// Size of the memory cache for the state on disk [default: 8388608]
    #[arg(long, value_name = "BYTES")]
    state_cache_bytes: Option<usize>,

    /// Maximum size of the history: previous values and change records, for reads at older revisions and for
    /// watches. The oldest are deleted first. The leader's setting applies: use the same on every replica
    /// [default: 1073741824]
    #[arg(long, value_name = "BYTES")]
    history_bytes: Option<u64>,

    /// Maximum age of the history (10m, 24h) [default: 1h]
    #[arg(long, value_name = "DURATION")]
    history_age: Option<Span>,

    /// Keep only the latest value of each key, and delete history as soon as possible
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true)]
    history_latest_only: Option<bool>,

    /// Number of revisions between comparisons of the members' state hashes; 0 disables them. The leader's
    /// setting applies [default: 10000]
    #[arg(long, value_name = "N")]
    compare_revisions: Option<u64>,

    /// A state on disk below this size is verified completely before the node starts, a larger one soon after;
    /// a row counts as at least 1 KiB [default: 67108864]
    #[arg(long, value_name = "BYTES")]
    scrub_bytes_max: Option<u64>,

    /// Pause between two scrubs, which read the complete state on disk to detect corruption [default: 24h]
    #[arg(long, value_name = "DURATION")]
    scrub_interval: Option<Span>,

    /// Maximum read rate of a scrub [default: 8388608]
    #[arg(long, value_name = "BYTES")]
    scrub_bytes_per_second: Option<u64>,

    /// The file with the cluster's secret, with which replicas authenticate each other and encrypt their traffic:
    /// 16 to 1024 random characters, the same for every member, readable only by this user. A second line is
    /// accepted as well, to replace the secret of a running cluster. Required with a token or users, and if other machines
    /// can connect to --peer-listen
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,

    /// The file with the token that every request must carry (Authorization: Bearer TOKEN): 16 to 1024
    /// visible ASCII characters, readable only by this user. Required if other machines can connect to
    /// --listen. A second line is accepted as well, while the token is replaced
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// The file with the token of the launcher that manages this node
    #[arg(long, value_name = "FILE", hide = true)]
    launcher_token_file: Option<PathBuf>,

    /// The certificate of the API in PEM, with those between it and its authority. Taken up again when it changes
    /// [default: issued by the cluster's own authority, see `axon-server ca`]
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,

    /// The private key of --tls-cert, in PEM
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,

    /// Authorities in PEM. Clients that show a certificate of theirs need no token
    #[arg(long, value_name = "FILE")]
    tls_client_ca: Option<PathBuf>,

    /// Allow requests from other machines without --token-file
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true)]
    insecure: Option<bool>,

    /// Disk space reserved in advance and released when the disk is full; at most a tenth of the disk
    /// [default: 33554432]
    #[arg(long, value_name = "BYTES")]
    disk_reserve_bytes: Option<u64>,

    /// Free disk space below which the replica accepts no writes; at most a twentieth of the disk
    /// [default: 536870912]
    #[arg(long, value_name = "BYTES")]
    disk_low_bytes: Option<u64>,

    /// A leader transfers leadership if the 99th percentile of its log syncs exceeds this for 5 s and another
    /// voter's is at most half as long [default: 500ms]
    #[arg(long, value_name = "DURATION")]
    sync_p99_max: Option<Span>,

    /// The log level (error, warn, info, debug, trace), or a filter such as `info,axon_core=debug`. The log
    /// goes to standard error. openraft and h2 log only if the filter names them: `info,openraft=debug`
    /// [default: info]
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,

    /// A request that takes longer is logged with its user, route and key prefix [default: 1s]
    #[arg(long, value_name = "DURATION")]
    slow_request: Option<Span>,

    /// Log every request
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true)]
    access_log: Option<bool>,

    /// The format of the log: `text` or `json` [default: text]
    #[arg(long, value_name = "FORMAT", hide_possible_values = true)]
    log_format: Option<LogFormat>,

    /// A TOML file with any of these options
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    config: Option<PathBuf>,
}

impl Layer {
    fn from_file(path: &Path) -> Result<Self, ArgsError> {
        let text = std::fs::read_to_string(path);
        Self::from_text(path, &text.map_err(|error| bad_file(path, &error.to_string()))?)
    }

    /// Parses `text`, the content of the file at `path`.
    fn from_text(path: &Path, text: &str) -> Result<Self, ArgsError> {
        toml::from_str(text).map_err(|error| {
            let line = error.span().map_or(1, |span| 1 + text[..span.start].matches('\n').count());
            bad_file(path, &format!("line {line}: {}", error.message().replace('\n', " ")))
        })
    }
}

fn bad_file(path: &Path, reason: &str) -> ArgsError {
    let path = path.display();
    ArgsError::Usage(format!("cannot use the configuration file {path}: {reason}"))
}

/// Looks up an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// Returns the variable that sets `option`.
fn variable(option: &str) -> String {
    format!("AXON_{}", option.replace('-', "_").to_uppercase())
}

fn missing(option: &str) -> ArgsError {
    ArgsError::Usage(format!("--{option} is missing: use it, or set {}", variable(option)))
}

/// Overrides `options` with those from the environment, and these with `flags`. An empty variable counts as
/// missing.
fn override_with<T: Args>(
    mut options: T,
    environment: Environment<'_>,
    flags: &ArgMatches,
) -> Result<T, ArgsError> {
    let parser = T::augment_args(Parser::new(PROGRAM));
    for option in parser.get_arguments().filter_map(clap::Arg::get_long) {
        let variable = variable(option);
        let Some(value) = environment(&variable).filter(|value| !value.is_empty()) else {
            continue;
        };
        let mut flag = OsString::from(format!("--{option}="));
        flag.push(value);
        let matches = parser.clone().try_get_matches_from([OsString::from(PROGRAM), flag]);
        matches
            .and_then(|matches| options.update_from_arg_matches(&matches))
            .map_err(|error| ArgsError::Usage(format!("{variable}: {}", one_line(&error))))?;
    }
    options.update_from_arg_matches(flags).map_err(|error| args_error(&error))?;
    Ok(options)
}

/// Parses the command. `arguments` starts with the name of the program.
pub fn parse(
    arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    environment: &dyn Fn(&str) -> Option<OsString>,
) -> Result<Command, ArgsError> {
    let matches = parser().try_get_matches_from(arguments).map_err(|error| args_error(&error))?;
    let (verb, flags) = matches.subcommand().unwrap_or(("run", &matches));
    match verb {
        "restore" => return Restore::from(flags, environment).map(Command::Restore),
        "recover" => return Recover::from(flags, environment).map(Command::Recover),
        "ca" => return ca(flags, environment),
        "import-etcd" => return Import::from(flags, environment).map(Command::Import),
        _ => {}
    }
    let init = verb == "init";
    if !init && flags.contains_id("cluster_id") {
        return Err(ArgsError::Usage(
            "--cluster-id is an option of `init`: `run` does not create a cluster".into(),
        ));
    }
    let mut layer = override_with(Layer::default(), environment, flags)?;
    if let Some(path) = &layer.config {
        layer = override_with(Layer::from_file(path)?, environment, flags)?;
    }
    if verb == "invite" {
        let valid_for = flags.get_one::<Span>("valid_for").map_or(VALID_FOR, |span| span.0);
        return Settings::invitation(&layer, flags.get_one("host"), valid_for).map(Command::Invite);
    }
    let token = environment(access::TOKEN_VARIABLE).filter(|text| !text.is_empty());
    let settings = Settings::from_layer(layer, token, init)?;
    Ok(if init { Command::Init(settings) } else { Command::Run(settings) })
}

/// Reads the secret for `ca`.
fn ca(flags: &ArgMatches, environment: Environment<'_>) -> Result<Command, ArgsError> {
    let layer = override_with(CaArgs::default(), environment, flags)?;
    let file = layer.secret_file.ok_or_else(|| missing("secret-file"))?;
    access::given_secret(&file).map(Command::Ca)
}

#[derive(Debug, Default, Args)]
struct CaArgs {
    /// The file with the cluster's secret
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

fn parser() -> Parser {
    // The options that its help shows. `init` accepts the others, too, but does not use them.
    const INIT_OPTIONS: [&str; 6] =
        ["name", "data_dir", "cluster_id", "log", "log_format", "config"];
    const INVITE_OPTIONS: [&str; 6] =
        ["listen", "peer_listen", "advertise", "peer_advertise", "secret_file", "config"];
    let init = Layer::augment_args(Parser::new("init"))
        .about(
            "Creates a cluster: writes the identity of its first replica into an empty directory, prints the \
             cluster id and exits. Also accepts the options of `run`, so that both can use the same file",
        )
        .mut_args(|option| {
            let is_used = INIT_OPTIONS.contains(&option.get_id().as_str());
            option.hide(!is_used)
        });
    Layer::augment_args(Parser::new(PROGRAM))
        .version(crate::wire::VERSION)
        .about("One replica of an Axon cluster: a strongly consistent key-value store, behind HTTP")
        .after_help(AFTER_HELP)
        .max_term_width(100)
        .args_conflicts_with_subcommands(true)
        .subcommand(Layer::augment_args(Parser::new("run")).about("Runs a replica (the default)"))
        .subcommand(init)
        .subcommand(
            Layer::augment_args(Parser::new("invite"))
                .about(
                    "Prints an invitation for one new node, for `run --join-token`, and exits. Takes the options with \
                     which a member runs, through which the new node joins",
                )
                .mut_args(|option| {
                    let is_used = INVITE_OPTIONS.contains(&option.get_id().as_str());
                    option.hide(!is_used)
                })
                .arg(
                    clap::Arg::new("valid_for")
                        .long("valid-for")
                        .value_name("DURATION")
                        .value_parser(clap::value_parser!(Span))
                        .help("How long the invitation is valid, at most 24h [default: 1h]"),
                )
                .arg(clap::Arg::new("host").long("host").value_name("HOST").help(
                    "The name or address that the new node advertises, and gets a certificate for [default: the \
                     address from which it connects]",
                )),
        )
        .subcommand(Restore::parser())
        .subcommand(Recover::parser())
        .subcommand(Import::parser())
        .subcommand(CaArgs::augment_args(Parser::new("ca")).about(
            "Prints the certificate of the cluster's authority, which clients need to trust, and exits",
        ))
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
    let mut line = first.strip_prefix("error: ").unwrap_or(first).to_owned();
    let similar = [ContextKind::SuggestedArg, ContextKind::SuggestedSubcommand]
        .into_iter()
        .find_map(|kind| match error.get(kind)? {
            ContextValue::String(similar) => Some(similar.clone()),
            // The best one is the last.
            ContextValue::Strings(similar) => similar.last().cloned(),
            _ => None,
        });
    if let Some(similar) = similar {
        line = format!("{line} (did you mean {similar}?)");
    }
    line
}

#[cfg(test)]
mod tests;
