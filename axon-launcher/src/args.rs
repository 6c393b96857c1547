//! The command line and its environment.

use crate::data_dir::manifest::NODES_MAX;
use axon_server::cli::input::parse_path;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Parser, Subcommand};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The environment variable with the launcher's token. There is no flag for it, because command
/// lines are world-readable.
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

  axon-launcher --listen 0.0.0.0:8080 --token-file ./token --public-hosts HOST
      Serves the dashboard at https://HOST:8080, protected by a token. Browsers must trust the CA
      certificate from axon-server ca --secret-file DIR/cluster.secret. Without a token, use an
      SSH tunnel: ssh -L 8080:127.0.0.1:8080 HOST
  axon-launcher recover
      Recovers from a permanent loss of quorum; see axon-launcher recover --help

  AXON_HISTORY_BYTES=100MiB AXON_HISTORY_AGE=10m axon-launcher
      Keeps less history. Nodes inherit every AXON_ variable that is not specific to one node;
      see axon-server help run

Files in the data directory:
  cluster.json         the manifest: cluster id, nodes, ports and desired state
  cluster.secret       the shared secret that authenticates peers
  nodes/NAME/data      the data directory of a node
  logs/NAME.log        the log of a node, rotated to NAME.log.1 to .3
  dashboard/           events, incidents, alert settings and metrics

Exit codes: 0 clean shutdown, 1 startup failure, 2 usage error, 130 killed by a second Ctrl-C.";

/// Starts and supervises an Axon cluster on this machine, and serves its dashboard.
///
/// The first start creates a cluster in the data directory; later starts resume it. Crashed nodes
/// are restarted. Ctrl-C shuts all nodes down gracefully; a second Ctrl-C kills them.
#[derive(Debug, Clone, Parser)]
#[command(
    version,
    after_long_help = AFTER_HELP,
    after_help = "See --help for examples, files and exit codes."
)]
pub struct Args {
    /// Directory for the cluster's data and logs.
    #[arg(
        long,
        global = true,
        env = "AXON_LAUNCHER_DATA_DIR",
        value_name = "DIR",
        default_value = "./axon-data",
        value_parser = OsStringValueParser::new().try_map(parse_path)
    )]
    pub data_dir: PathBuf,

    /// Listen address of the dashboard and the control API. A non-loopback address requires a
    /// token.
    #[arg(
        long,
        env = "AXON_LAUNCHER_LISTEN",
        value_name = "ADDRESS",
        default_value = "127.0.0.1:8080"
    )]
    pub listen: SocketAddr,

    /// Host names that other machines use to reach the dashboard. The dashboard's certificate is
    /// valid for these names and for its listen address.
    #[arg(
        long,
        env = "AXON_LAUNCHER_PUBLIC_HOSTS",
        value_name = "HOST,...",
        value_delimiter = ',',
        value_parser = |text: &str| axon_server::wire::parse_host(text.trim())
    )]
    pub public_hosts: Vec<String>,

    /// Addresses or networks of HTTP proxies that append the client's address to `X-Forwarded-For`.
    /// Sign-in limits and logs then use that address.
    #[arg(
        long,
        env = "AXON_LAUNCHER_TRUSTED_PROXIES",
        value_name = "NETWORK,...",
        value_delimiter = ',',
        value_parser = |text: &str| axon_server::net::parse_network(text.trim())
    )]
    pub trusted_proxies: Vec<axon_server::net::IpNet>,

    /// File with the access token for the dashboard, the control API and the nodes: 16 to 1024
    /// printable ASCII characters, mode 0600. Alternatively, set `AXON_LAUNCHER_TOKEN`.
    #[arg(long, env = "AXON_LAUNCHER_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,

    /// Allows a non-loopback address without a token. Any client can then delete nodes.
    #[arg(long, env = "AXON_LAUNCHER_INSECURE")]
    pub insecure: bool,

    /// API port of the first node (first start only). Nodes are 10 ports apart; the peer port is
    /// the API port + 1.
    #[arg(long, env = "AXON_LAUNCHER_BASE_PORT", value_name = "PORT", default_value_t = 9000,
          value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub base_port: u16,

    /// Number of nodes (first start only). Later, add and delete nodes in the dashboard or with the
    /// control API.
    #[arg(long, env = "AXON_LAUNCHER_NODES", value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u8).range(1..=NODES_MAX as i64))]
    pub nodes: u8,

    /// Program that runs a node [default: axon itself, or axon-server next to this binary or in PATH].
    #[arg(long, global = true, env = "AXON_LAUNCHER_SERVER_BIN", value_name = "PATH")]
    pub server_bin: Option<PathBuf>,

    /// Serves the dashboard from this directory instead of the embedded files.
    #[arg(long, env = "AXON_LAUNCHER_UI_DIR", value_name = "DIR")]
    pub ui_dir: Option<PathBuf>,

    /// Log filter, such as `warn` or `axon_launcher=debug`.
    #[arg(long, env = "AXON_LAUNCHER_LOG", value_name = "FILTER", default_value = "info")]
    pub log: String,

    /// A command other than running a cluster.
    #[command(subcommand)]
    pub command: Option<LauncherCommand>,
}

/// Commands that need a stopped cluster.
#[derive(Debug, Clone, Subcommand)]
pub enum LauncherCommand {
    /// Recovers from a permanent loss of quorum by creating a new cluster from a surviving node.
    ///
    /// Without --yes this is a dry run: it lists the survivors and the writes that may be lost. The
    /// most up-to-date survivor becomes the first member. The other nodes' directories are moved to
    /// before-recovery-N, and those nodes rejoin at the next start. An interrupted recovery can be
    /// run again.
    Recover {
        /// Confirms the recovery with the id of the lost cluster.
        #[arg(long, value_name = "CLUSTER_ID")]
        yes: Option<String>,
    },
}

/// Returns the absolute path of the axon-server program: `configured`, or else the one next to this
/// program or in `PATH`.
pub fn find_server(configured: Option<&Path>) -> Result<PathBuf, String> {
    let found = match configured {
        Some(path) if is_executable(path) => path.to_path_buf(),
        Some(path) => {
            return Err(format!("--server-bin: {} is not an executable file", path.display()));
        }
        None => search_server().ok_or(
            "axon-server was not found next to axon-launcher or in PATH; set --server-bin PATH",
        )?,
    };
    std::path::absolute(found).map_err(|error| error.to_string())
}

fn search_server() -> Option<PathBuf> {
    let launcher = std::env::current_exe().ok();
    let own_directory = launcher.as_deref().and_then(Path::parent).map(Path::to_path_buf);
    let path = std::env::var_os("PATH").unwrap_or_default();

    let directories = own_directory.into_iter().chain(std::env::split_paths(&path));
    directories.map(|directory| directory.join("axon-server")).find(|file| is_executable(file))
}

fn is_executable(path: &Path) -> bool {
    let Ok(metadata) = path.metadata() else { return false };
    metadata.is_file() && metadata.permissions().mode() & 0o111 != 0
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
