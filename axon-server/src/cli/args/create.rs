//! The arguments of `create-cluster`.

use super::sources::Environment;
use super::syntax::{format_duration, parse_duration};
use super::{ArgsError, access, all_args_showing, missing, read_all, reject_cluster_id};
use crate::wire::HostPort;
use axon_core::config::Secret;
use clap::{Arg, ArgAction, ArgMatches, Command as Parser};
use std::time::Duration;

const HELP: &str = "\
Run it once, after the nodes were started with --members and empty directories.
It works from any machine that reaches them, also for a service that embeds Axon.
It prints the cluster id. It changes nothing if a listed node has a cluster or
does not answer, or if the archive holds a cluster.

Never run it at each start: with missing disks, it would create an empty cluster.
Accepts all settings of `run`, so both can share a file.";

/// The settings that it uses.
const FLAGS: &[&str] = &["members", "secret-file", "config"];
/// How long it waits for the nodes by default.
const WAIT: Duration = Duration::from_secs(10);

/// The request to create the cluster of nodes that are running.
#[derive(Debug, Clone)]
pub struct CreateCluster {
    /// The peer addresses of all listed nodes, or of one.
    pub members: Vec<String>,
    /// The secret of the nodes.
    pub secret: Option<Secret>,
    /// How long to wait for the nodes.
    pub wait: Duration,
    /// Whether a cluster that exists counts as success.
    pub if_not_exists: bool,
}

impl CreateCluster {
    pub(super) fn parser() -> Parser {
        let default = format_duration(WAIT);
        let wait = Arg::new("wait")
            .long("wait")
            .value_name("DURATION")
            .value_parser(parse_duration)
            .help(format!("How long to wait for all nodes to answer [default: {default}]"));
        let if_not_exists = Arg::new("if-not-exists")
            .long("if-not-exists")
            .action(ArgAction::SetTrue)
            .help("If the nodes have a cluster, print its id and succeed");

        let members_help = "Peer addresses of the nodes, as they list them; one is enough";
        Parser::new("create-cluster")
            .about("Create the cluster of nodes that were started with --members")
            .args(all_args_showing(FLAGS))
            .mut_arg("members", |members| members.help(members_help).long_help(None))
            .args([wait, if_not_exists])
            .after_help(HELP)
    }

    pub(super) fn parse(
        flags: &ArgMatches,
        environment: Environment<'_>,
    ) -> Result<Self, ArgsError> {
        reject_cluster_id(flags)?;
        let values = read_all(flags, environment)?;
        if values.members.is_empty() {
            return Err(missing("members"));
        }

        Ok(Self {
            members: values.members.iter().map(HostPort::to_string).collect(),
            secret: values.secret_file.as_deref().map(access::given_secret).transpose()?,
            wait: flags.get_one("wait").copied().unwrap_or(WAIT),
            if_not_exists: flags.get_flag("if-not-exists"),
        })
    }
}
