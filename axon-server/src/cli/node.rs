//! Starts a replica from its settings, and serves it: for `axon-server run`, and for a service.
//!
//! The addresses are bound before the data directory is opened, so that a second start of the same
//! node, or a typing error, changes nothing on disk.

use super::args::ServerSettings;
use super::{NodeError, reload};
use crate::auth::describe_owner;
use crate::embed::Server;
use crate::wire::{HostPort, VERSION};
use axon_core::config::Origin;
use axon_core::serve::{Names, run_flag};
use axon_core::storage::StorageError;
use axon_core::{Builder, Cluster, Config, Error};
use std::io::ErrorKind;
use std::path::Path;
use tokio::net::TcpListener;
use tokio::signal::unix::Signal;

/// Starts the node that `settings` describe, with the builder that `adjust` returns. It reloads its
/// files when they change, and at each of the `hangups`.
pub(super) async fn start(
    mut settings: ServerSettings,
    adjust: impl FnOnce(Builder) -> Builder,
    hangups: Option<Signal>,
) -> Result<Server, NodeError> {
    let listener = listen(&settings.listen, "listen").await?;
    // Core binds the peer address itself. Trying it here finds a conflict before the disk is used.
    if !settings.is_standalone() {
        drop(listen(&settings.peer_listen, "peer-listen").await?);
    }
    let api = listener.local_addr().map_err(|error| {
        NodeError::new(format!("cannot determine the port of {}: {error}", settings.listen))
    })?;

    settings.accept_invitation().await.map_err(NodeError::new)?;
    let config = settings.config(api.port());
    let directory = config.data_dir.clone().unwrap_or_default();
    if settings.is_standalone() {
        check_no_peers(&directory)?;
    }
    check_something_to_run(&config)?;

    let advertised = config.api_address.clone();
    let mut builder = Cluster::builder().config(config);
    if let Some(archive) = settings.archive.take() {
        builder = builder.archive(archive);
    }
    let replica =
        adjust(builder).start().await.map_err(|error| start_failure(error, &directory))?;

    tracing::info!(target: "axon_server", name = settings.options.name, %api, advertised, version = VERSION, "serving");
    if settings.is_standalone() {
        let path = directory.display();
        tracing::info!("standalone node: data in ./{path}, dashboard at http://{api}/ui");
    }
    if settings.options.insecure {
        let flag = run_flag("insecure");
        tracing::warn!("{flag}: any client that connects can read and change all data");
    }

    let options = settings.options.clone();
    let reloading = reload::follow(settings, replica.clone(), hangups);
    Ok(Server::spawn(replica, listener, api, options, reloading))
}

/// Describes why the replica in `directory` has not started.
fn start_failure(error: Error, directory: &Path) -> NodeError {
    let is_denied =
        matches!(error, Error::Storage(StorageError::Io { kind: ErrorKind::PermissionDenied, .. }));

    let mut failure = NodeError::from(error);
    if is_denied && let Some(advice) = advice_on_owner(directory) {
        failure.line = format!("{}; {advice}", failure.line);
    }
    failure
}

/// Names what belongs to another user in `directory`, as after a restore that root has run.
fn advice_on_owner(directory: &Path) -> Option<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = entries.map(|entry| entry.path()).chain([directory.into()]);
    let (owner, path) = paths.find_map(|path| Some((describe_owner(&path)?, path)))?;

    let user = rustix::process::geteuid().as_raw();
    Some(format!(
        "{}: {owner}. If this is the right user, run chown -R {user} {}",
        path.display(),
        directory.display()
    ))
}

/// Binds `address`, which comes from `flag`.
async fn listen(address: &HostPort, flag: &str) -> Result<TcpListener, NodeError> {
    TcpListener::bind(address.to_string()).await.map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::AddrInUse => {
                "stop the process that is using the address, or choose another one"
            }
            ErrorKind::PermissionDenied => "use a port above 1023",
            _ => "use one of this machine's addresses",
        };
        let prefix = Names::current().flag_prefix;
        let line = format!("cannot listen on {address}: {error}; {advice} (--{prefix}{flag})");
        NodeError::io(&error, line)
    })
}

/// Rejects the directory of a standalone node that has since grown into a cluster. Without a peer
/// port, the node would be cut off from the other members.
fn check_no_peers(directory: &Path) -> Result<(), NodeError> {
    if Cluster::data_dir_has_peers(directory)? {
        let path = directory.display();
        return Err(NodeError::usage(format!(
            "{path} belongs to a cluster with other members: start this node with `axon-server run \
             --name NAME --data-dir {path}` and its other settings"
        )));
    }
    Ok(())
}

/// Rejects an empty directory without members to join: `run` does not create a cluster.
fn check_something_to_run(config: &Config) -> Result<(), NodeError> {
    let (Origin::Resume, Some(directory)) = (&config.origin, &config.data_dir) else {
        return Ok(());
    };
    let path = directory.display();
    let Names { server, flag_prefix: prefix, .. } = Names::current();

    let is_empty = match std::fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        Err(error) => {
            let advice =
                advice_on_owner(directory).unwrap_or_else(|| format!("check --{prefix}data-dir"));
            return Err(NodeError::new(format!("cannot read {path}: {error}; {advice}")));
        }
    };

    if is_empty {
        return Err(NodeError::new(format!(
            "there is no replica in {path}: if this node has run before, check that its disk is \
             mounted. Join a cluster with --{prefix}join, list all replicas with --{prefix}members, or create a new \
             cluster with `{server} init`"
        )));
    }
    Ok(())
}
