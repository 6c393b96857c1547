//! The TCP load balancer through which clients reach etcd or Axon.

use axon_testkit::harness::Check;
use std::net::SocketAddr;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Forwards each connection to the first target that accepts it. Without targets, connections wait.
pub struct Balancer {
    pub address: SocketAddr,
    targets: watch::Sender<Vec<SocketAddr>>,
    _listener: JoinSet<()>,
}

impl Balancer {
    pub async fn start(target: SocketAddr) -> Check<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(|error| error.to_string())?;
        let address = listener.local_addr().map_err(|error| error.to_string())?;
        let (targets, current) = watch::channel(vec![target]);

        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, current.clone()));
            }
        });
        Ok(Self { address, targets, _listener: task })
    }

    /// Closes all connections, and forwards new ones to `targets`.
    pub fn point_to(&self, targets: &[SocketAddr]) {
        self.targets.send_replace(targets.to_vec());
    }
}

async fn forward(
    mut client: TcpStream,
    mut targets: watch::Receiver<Vec<SocketAddr>>,
) -> Option<()> {
    let current = targets.wait_for(|targets| !targets.is_empty()).await.ok()?.clone();
    let mut server = TcpStream::connect(&current[..]).await.ok()?;
    client.set_nodelay(true).and(server.set_nodelay(true)).ok()?;

    tokio::select! {
        biased;
        _ = targets.changed() => None,
        _ = copy_bidirectional(&mut client, &mut server) => None,
    }
}
