//! The parts of a launcher, put together.

use crate::actions::{Actions, decommission, rolling_restart};
use crate::auth::guard::{AccessPolicy, Guard};
use crate::data_dir::LauncherDir;
use crate::error::StartError;
use crate::operations::Operations;
use crate::source::Processes;
use crate::supervisor::Supervisor;
use crate::supervisor::client::NodeClient;
use crate::supervisor::first_start;
use crate::supervisor::secret::{self, AccessToken, SharedSecrets};
use axon_core::config::Secret;
use axon_dashboard::Monitor;
use axon_server::cli::args::access;
use axon_server::cli::watched_file::WatchedFile;
use axon_server::net::tls::{Certificates, Tls, TlsVersion};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks whether the secret or a token was replaced.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Interval between attempts to finish interrupted work.
const RECONCILE_EVERY: Duration = Duration::from_secs(1);

/// A launcher: its nodes, and the actions on them.
#[derive(Debug)]
pub struct Launcher {
    pub guard: Arc<Guard>,
    pub actions: Actions,
    /// The TLS configuration of its listener.
    pub tls: Arc<Tls>,
    /// The file with the cluster's secret.
    secret_file: WatchedFile,
    /// Its own token, and the one that clients must send, if any.
    tokens: Vec<AccessToken>,
    /// The names in its certificate.
    public_hosts: Vec<String>,
}

impl Launcher {
    /// Loads or creates the manifest, and adopts the nodes that are running. Starts no node. Must
    /// be called within a runtime.
    ///
    /// `server` is the absolute path of `axon-server`. A new cluster gets `nodes` nodes, with ports
    /// from `base_port` on.
    pub fn open(
        data: LauncherDir,
        server: PathBuf,
        base_port: u16,
        nodes: u8,
        access: &AccessPolicy,
        public_hosts: Vec<String>,
    ) -> Result<Self, StartError> {
        let manifest = first_start::load_or_create(&data, base_port, nodes)?;

        // The file is watched before it is read, so that no change is missed.
        let secret_file = WatchedFile::new(data.secret_path());
        let SharedSecrets { secret, launcher_token } =
            secret::share(&data, &manifest, access.token())?;
        let client = NodeClient::new(launcher_token.clone());
        client.trust(&secret);

        let client_ca = None;
        let tls = Tls::new(&certificates(secret, &public_hosts), client_ca, TlsVersion::V1_3)?
            .without_http2();

        let directory = data.dashboard();
        let events = Monitor::open_events(Some(&directory));
        let has_token = access.token().is_some();
        let supervisor = Supervisor::new(data, manifest, events.clone(), server, client, has_token);

        let operations = Operations::default();
        let source = Processes { supervisor: supervisor.clone(), operations: operations.clone() };
        let monitor = Arc::new(Monitor::new(source, events, Some(directory)));
        let guard = Guard::new(access, &launcher_token, supervisor.clone(), monitor.clone());
        let guard = Arc::new(guard);
        let actions = Actions { operations, supervisor, monitor };
        let tokens = access.token().cloned().into_iter().chain([launcher_token]).collect();
        Ok(Self { guard, actions, tls: Arc::new(tls), secret_file, tokens, public_hosts })
    }

    /// Creates the cluster if it does not exist, and starts the nodes that should run.
    ///
    /// Also spawns the background tasks: the poll for users, the monitor, the reloads of files
    /// and `reconcile`.
    pub async fn start(&self) -> Result<(), StartError> {
        let supervisor = &self.actions.supervisor;
        tokio::spawn(self.guard.users.clone().poll_for_users());
        rolling_restart::end_interrupted(supervisor).await?;

        let monitor = self.actions.monitor.clone();
        tokio::spawn(async move { monitor.run().await });
        tokio::spawn(reload_secret(
            self.secret_file.clone(),
            supervisor.client.clone(),
            self.tls.clone(),
            self.public_hosts.clone(),
        ));
        tokio::spawn(reload_tokens(self.tokens.clone()));

        if supervisor.manifest.get().formed {
            supervisor.start_desired().await;
        } else {
            let formation = first_start::init(supervisor).await?;
            tokio::spawn(first_start::start_nodes(supervisor.clone(), formation));
        }

        tokio::spawn(reconcile(supervisor.clone()));
        Ok(())
    }
}

/// Saves the ids of new nodes, lets them vote, and continues interrupted decommissions, until the
/// launcher stops.
async fn reconcile(supervisor: Supervisor) {
    let mut ticks = tokio::time::interval(RECONCILE_EVERY);
    let mut voters_set = None;

    loop {
        ticks.tick().await;
        if supervisor.nodes.is_stopping() {
            return;
        }

        if let Err(error) = supervisor.save_ids().await {
            tracing::warn!(%error, "cannot save the node ids");
        }

        let voters = supervisor.manifest.get().voters();
        if voters_set != Some(voters) {
            match supervisor.set_voters(voters).await {
                Ok(()) => voters_set = Some(voters),
                Err(error) => tracing::debug!(%error, "cannot set the number of voters yet"),
            }
        }

        let nodes = supervisor.manifest.get().nodes;
        for node in nodes.into_iter().filter(|node| node.decommission.is_some()) {
            if let Err(error) = decommission::resume(&supervisor, &node.name).await {
                tracing::warn!(node = %node.name, %error, "decommissioning is incomplete; retrying");
            }
        }
    }
}

/// Returns where the launcher's certificate comes from.
pub(crate) fn certificates(secret: Secret, public_hosts: &[String]) -> Certificates {
    Certificates::Cluster { secret, hosts: public_hosts.to_vec() }
}

/// Reloads the secret when its file changes, as the nodes do.
async fn reload_secret(
    mut file: WatchedFile,
    client: NodeClient,
    tls: Arc<Tls>,
    public_hosts: Vec<String>,
) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if !file.take_change() {
            continue;
        }

        if let Err(error) = apply_secret(file.path(), &client, &tls, &public_hosts) {
            tracing::warn!("cannot reload the cluster secret, keeping the old one: {error}");
        }
    }
}

async fn reload_tokens(mut tokens: Vec<AccessToken>) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        tokens.iter_mut().for_each(AccessToken::reload);
    }
}

/// Reads the secret at `path`, and uses it to verify the nodes and for the launcher's certificate.
fn apply_secret(
    path: &Path,
    client: &NodeClient,
    tls: &Tls,
    public_hosts: &[String],
) -> Result<(), String> {
    let secret = access::secret(path)?;
    client.trust(&secret);

    let client_ca = None;
    tls.set(&certificates(secret, public_hosts), client_ca)
}
