//! The parts of a launcher, put together.

use crate::action_handlers;
use crate::actions::Actions;
use crate::directory::DataDir;
use crate::error::StartError;
use crate::events::EventLog;
use crate::guard::Access;
use crate::live::Live;
use crate::operations::Operations;
use crate::probe::NodeClient;
use crate::secret::{self, Shared};
use crate::supervisor::Supervisor;
use crate::{first_start, rolling_restart};
use axon_core::config::Secret;
use axon_server::Token;
use axon_server::cli::args::access;
use axon_server::cli::watched_file::WatchedFile;
use axon_server::net::tls::{Certificates, Tls};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Time between two checks whether the secret was replaced.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A launcher: its nodes, what can be done to them, and what is shown of them.
#[derive(Debug)]
pub struct Launcher {
    /// Who may use it.
    pub access: Access,
    /// The tokens that allow everything.
    pub accepted: Vec<Token>,
    /// Starts actions.
    pub actions: Actions,
    /// The live state for the stream.
    pub live: Arc<Live>,
    /// The certificate of its port.
    pub tls: Arc<Tls>,
    /// The file with the cluster's secret.
    secret: WatchedFile,
}

impl Launcher {
    /// Loads or creates the manifest and adopts nodes that run; starts nothing. Must be called within a runtime.
    ///
    /// The data directory is locked. `server` is the `axon-server` program, absolute. A new cluster gets `nodes`
    /// nodes, from `base_port` on.
    ///
    /// # Errors
    /// When the data directory cannot be used.
    pub fn open(
        data: DataDir,
        server: PathBuf,
        base_port: u16,
        nodes: u8,
        access: Access,
    ) -> Result<Self, StartError> {
        let manifest = first_start::load_or_create(&data, base_port, nodes)?;
        let watched = WatchedFile::new(data.secret());
        let Shared { secret, own } = secret::share(&data, &manifest, access.token())?;
        let accepted = access.token().into_iter().chain([&own]).map(|token| token.token.clone());
        let accepted = accepted.collect();
        let client = NodeClient::new(own);
        client.trust(&secret);
        let tls = Tls::new(&certificates(secret), None)?;
        let events = EventLog::open(&data.root().join("events"))
            .map_err(|error| format!("cannot open the events: {error}"))?;
        let has_token = access.token().is_some();
        let supervisor = Supervisor::new(data, manifest, events, server, client, has_token);
        let operations = Operations::default();
        let live = Arc::new(Live::new(supervisor.clone(), operations.clone()));
        let actions = Actions { operations, supervisor };
        Ok(Self { access, accepted, actions, live, tls: Arc::new(tls), secret: watched })
    }

    /// Creates the cluster if it does not exist, and starts the nodes that should run.
    ///
    /// # Errors
    /// When the cluster cannot be created.
    pub async fn start(&self) -> Result<(), StartError> {
        let supervisor = &self.actions.supervisor;
        rolling_restart::end_left_over(supervisor).await?;
        self.live.start();
        let (secret, client) = (self.secret.clone(), supervisor.client.clone());
        tokio::spawn(follow(secret, client, self.tls.clone()));
        if supervisor.manifest.get().formed {
            supervisor.start_desired().await;
        } else {
            let exists = first_start::init(supervisor).await?;
            tokio::spawn(first_start::start_nodes(supervisor.clone(), exists));
        }
        tokio::spawn(action_handlers::resume(supervisor.clone()));
        Ok(())
    }
}

/// Returns where the launcher's certificate comes from.
pub(crate) fn certificates(secret: Secret) -> Certificates {
    Certificates::Cluster { secret, advertised_host: None }
}

/// Takes up a new secret when its file changes, as the nodes do.
async fn follow(mut file: WatchedFile, client: NodeClient, tls: Arc<Tls>) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if !file.has_changed() {
            continue;
        }
        let renewed = access::secret(file.path()).and_then(|secret| {
            client.trust(&secret);
            tls.set(&certificates(secret), None)
        });
        if let Err(error) = renewed {
            tracing::warn!("{error}; the old secret stays in use");
        }
    }
}
