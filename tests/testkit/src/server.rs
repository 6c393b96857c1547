//! A server in this process.

use crate::fill;
use crate::harness::http::{Answer, Client, RawConnection};
use axon_core::config::{History, Limits, Origin};
use axon_core::{Cluster, Config};
use axon_server::{Options, serve};
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

pub use crate::harness::http::WAIT_MAX;

/// A server on a free port. By default it serves a single replica in a temporary directory.
pub struct Server {
    pub address: SocketAddr,
    pub cluster: Cluster,
    stop: oneshot::Sender<()>,
    task: JoinHandle<usize>,
    directory: Option<tempfile::TempDir>,
}

impl Server {
    /// Starts a server with the default settings.
    pub async fn start() -> Self {
        Self::with(Options::default()).await
    }

    /// Starts a server with `options`.
    pub async fn with(options: Options) -> Self {
        Self::with_history(History::default(), options).await
    }

    /// Starts a server with `options`, whose replica keeps `history`.
    pub async fn with_history(history: History, options: Options) -> Self {
        Self::with_config(fill!(Config { history }), options).await
    }

    /// Starts a server whose replica has `limits`.
    pub async fn with_limits(limits: Limits) -> Self {
        Self::with_config(fill!(Config { limits }), Options::default()).await
    }

    async fn with_config(config: Config, options: Options) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = fill!(Config {
            data_dir: Some(directory.path().join("data")),
            origin: Origin::Init(None),
            // A single replica always has a quorum, so only a busy machine makes a call time out.
            request_timeout: WAIT_MAX,
            api_address: "127.0.0.1:9000".into(),
            ..config
        });
        let cluster =
            Cluster::builder().config(config).start().await.expect("a single replica starts");
        cluster.wait_ready(WAIT_MAX).await.expect("a single replica becomes ready");

        let mut server = Self::of(cluster, options).await;
        server.directory = Some(directory);
        server
    }

    /// Serves a replica that is running already.
    pub async fn of(cluster: Cluster, options: Options) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();

        let (stop, stopped) = oneshot::channel::<()>();
        let shutdown = async { drop(stopped.await) };
        let task = tokio::spawn(serve(cluster.clone(), listener, options, shutdown));
        Self { address, cluster, stop, task, directory: None }
    }

    /// Returns a new client of this server.
    pub fn client(&self) -> Client {
        Client::to(self.address)
    }

    /// Opens a bare connection to this server.
    pub async fn connect(&self) -> RawConnection {
        RawConnection::to(self.address).await
    }

    /// Sends one request on a new connection.
    pub async fn call(&self, method: &str, path: &str, body: &str) -> Answer {
        self.client().call(method, path, body).await
    }

    /// Asks the server to stop. Returns its task, which yields the number of connections that were
    /// cut off.
    pub fn stop(self) -> JoinHandle<usize> {
        let _ = self.stop.send(());

        // A replica whose directory is deleted fails the requests in flight.
        tokio::spawn(async move {
            let cut_off = self.task.await.expect("the server does not panic");
            drop(self.directory);
            cut_off
        })
    }
}
