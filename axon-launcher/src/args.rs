//! The command line and its environment.

use crate::data_dir::manifest::NODES_MAX;
use clap::{Parser, Subcommand};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The variable that may hold the launcher's token. Every user of the machine could read a flag.
pub const TOKEN_VARIABLE: &str = "AXON_LAUNCHER_TOKEN";

const AFTER_HELP: &str = "\
Examples:
  axon-launcher
      Three nodes at 127.0.0.1:9000, 9010 and 9020; the dashboard at http://127.0.0.1:8080
  axon-launcher --nodes 5 --data-dir /tmp/axon-five --base-port 9500
      Five nodes in another directory, on other ports
  curl http://127.0.0.1:8080/api/control/nodes
      Lists the nodes, in JSON
  curl -X POST http://127.0.0.1:8080/api/control/add -d '{\"node_id\":\"node4\"}'
      Adds a node

  axon-launcher --listen 0.0.0.0:8080 --token-file ./token
      A dashboard for other machines at https://HOST:8080, protected by a token. Browsers have to trust
      the output of axon-server ca --secret-file DIR/cluster.secret. Without a token, connect through an
      SSH tunnel:
      ssh -L 8080:127.0.0.1:8080 HOST
  axon-launcher recover
      Recovers a cluster that lost its majority permanently; see axon-launcher recover --help

  AXON_HISTORY_BYTES=104857600 AXON_HISTORY_AGE=10m axon-launcher
      Nodes with less history. Every option of axon-server that is the same for all nodes can be set
      this way; see axon-server --help

Files, all below the data directory:
  cluster.json         the cluster: its id, its nodes, their ports and whether they should run
  cluster.secret       the secret that the nodes prove to each other
  nodes/NAME/data      the replica's own directory
  logs/NAME.log        the output of the node; NAME.log.1 to .3 are older
  events/              what happened, in lines of JSON; 20 MiB at most

Exit codes: 0 stopped cleanly, 1 could not start, 2 usage, 130 killed by a second Ctrl-C.";

/// Starts and supervises an Axon cluster on this machine, and serves its dashboard.
///
/// The first start creates a cluster in the data directory. Every later start continues that cluster, with its
/// nodes, ports and data. A node that crashes is restarted. Ctrl-C stops all nodes cleanly; a second Ctrl-C kills
/// them.
#[derive(Debug, Clone, Parser)]
#[command(
    version,
    after_long_help = AFTER_HELP,
    after_help = "See --help for examples, files and exit codes."
)]
pub struct Args {
    /// The data directory of the cluster; created if it does not exist.
    #[arg(
        long,
        global = true,
        env = "AXON_LAUNCHER_DATA_DIR",
        value_name = "DIR",
        default_value = "./axon-data"
    )]
    pub data_dir: PathBuf,

    /// The address of the dashboard and the control API. An address that other machines reach needs a token.
    #[arg(
        long,
        env = "AXON_LAUNCHER_LISTEN",
        value_name = "ADDRESS",
        default_value = "127.0.0.1:8080"
    )]
    pub listen: SocketAddr,

    /// A file with the token that the dashboard, the control API and the nodes then require: 16 to 1024
    /// letters, digits and signs. Only its owner may read the file. The variable `AXON_LAUNCHER_TOKEN` may hold
    /// the token instead.
    #[arg(long, env = "AXON_LAUNCHER_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,

    /// Serves an address that other machines reach without a token: every client that connects can delete
    /// nodes.
    #[arg(long, env = "AXON_LAUNCHER_INSECURE")]
    pub insecure: bool,

    /// The API port of the first node. The next node's is 10 higher, and a node's peer port is 1 higher than its
    /// API port. Only matters at the first start.
    #[arg(long, env = "AXON_LAUNCHER_BASE_PORT", value_name = "PORT", default_value_t = 9000,
          value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub base_port: u16,

    /// The number of nodes of a new cluster. Only matters at the first start; later, add and delete nodes in the
    /// dashboard or with the control API.
    #[arg(long, env = "AXON_LAUNCHER_NODES", value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u8).range(1..=NODES_MAX as i64))]
    pub nodes: u8,

    /// The axon-server program [default: beside this program, then in PATH].
    #[arg(long, global = true, env = "AXON_LAUNCHER_SERVER_BIN", value_name = "PATH")]
    pub server_bin: Option<PathBuf>,

    /// Serves the dashboard from this directory instead of the one built in.
    #[arg(long, env = "AXON_LAUNCHER_UI_DIR", value_name = "DIR")]
    pub ui_dir: Option<PathBuf>,

    /// The filter of the log on standard error, such as `warn` or `axon_launcher=debug`.
    #[arg(long, env = "AXON_LAUNCHER_LOG", value_name = "FILTER", default_value = "info")]
    pub log: String,

    /// A command other than running a cluster.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Commands that need a stopped cluster.
#[derive(Debug, Clone, Subcommand)]
pub enum Command {
    /// Creates a new cluster from what is left of one that lost its majority permanently.
    ///
    /// Without --yes it only shows what is left, and what may be lost. The best survivor becomes the first
    /// member of a new cluster. The directories of the other nodes are moved to before-recovery-N, and the nodes
    /// join again at the next start. If it is interrupted, run the same command again.
    Recover {
        /// Consent: the id of the lost cluster.
        #[arg(long, value_name = "CLUSTER_ID")]
        yes: Option<String>,
    },
}

/// Finds the axon-server program: the one that is `asked` for, or else beside this program or in `PATH`.
pub fn find_server(asked: Option<&Path>) -> Result<PathBuf, String> {
    let is_program = |path: &PathBuf| {
        let found = path.metadata();
        found.is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    };
    let found = if let Some(asked) = asked {
        let missing = || format!("--server-bin: {} is not an executable program", asked.display());
        Some(asked.to_path_buf()).filter(is_program).ok_or_else(missing)?
    } else {
        let beside = std::env::current_exe().ok().and_then(|own| Some(own.parent()?.to_path_buf()));
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut directories = beside.into_iter().chain(std::env::split_paths(&path));
        let found = directories.find_map(|d| Some(d.join("axon-server")).filter(is_program));
        found.ok_or(
            "axon-server is neither beside axon-launcher nor in PATH; set --server-bin PATH",
        )?
    };
    // Absolute, whatever the working directory of the launcher.
    std::path::absolute(found).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn defaults_are_a_cluster_of_three_on_this_machine() {
        let args = Args::try_parse_from(["axon-launcher"]).unwrap();
        assert_eq!((args.nodes, args.base_port), (3, 9000));
        assert_eq!(args.listen, "127.0.0.1:8080".parse().unwrap());
    }

    #[test]
    fn the_dashboard_has_an_address_and_a_port() {
        for address in ["example.org:80", "8080", "127.0.0.1"] {
            assert!(Args::try_parse_from(["axon-launcher", "--listen", address]).is_err());
        }
        for address in ["[::1]:8080", "0.0.0.0:8080"] {
            assert!(Args::try_parse_from(["axon-launcher", "--listen", address]).is_ok());
        }
    }

    #[test]
    fn there_is_no_flag_for_the_token() {
        assert!(Args::try_parse_from(["axon-launcher", "--token", "0123456789abcdef"]).is_err());
    }

    #[test]
    fn the_error_of_a_missing_server_has_its_path() {
        let error = find_server(Some(Path::new("/nowhere/axon-server"))).unwrap_err();
        assert!(error.contains("/nowhere/axon-server"), "{error}");
    }
}
