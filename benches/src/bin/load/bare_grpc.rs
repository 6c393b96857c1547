//! The limit of one gRPC call on this machine: a server that has HTTP/2 and nothing else.
//!
//! It uses the same libraries as Axon, gives each request a task, and answers all of them with the
//! same key-value.

use crate::Check;
use axon_server::etcd::{KeyValue, RangeResponse, ResponseHeader};
use axon_testkit::harness::cluster::NODES;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{WAIT_MAX, profile_directory};
use axon_testkit::{ports, try_until};
use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use tokio::net::{TcpListener, TcpStream};

#[derive(Debug, clap::Args)]
pub struct BareServer {
    address: SocketAddr,
    value_bytes: usize,
}

/// Starts as many servers as a cluster has nodes, with their output in `directory`.
pub async fn start(directory: &Path, value_bytes: usize) -> Check<(Vec<SocketAddr>, Vec<Process>)> {
    let first_port = ports::find(NODES)?;
    let mut addresses = Vec::new();
    let mut processes = Vec::new();

    for node in 0..NODES as u16 {
        let address = SocketAddr::from(([127, 0, 0, 1], first_port + node * ports::STEP));
        let mut command = Command::new(profile_directory().join("load"));
        command.args(["bare-server", &address.to_string(), &value_bytes.to_string()]);
        processes.push(Process::spawn("bare", &mut command, &directory.join("bare.log"))?);

        let connect = async || Ok(TcpStream::connect(address).await.ok());
        try_until("the server listens", WAIT_MAX, connect).await?;
        addresses.push(address);
    }
    Ok((addresses, processes))
}

impl BareServer {
    /// Serves until the process is killed.
    pub async fn run(&self) -> Check {
        let value = vec![0; self.value_bytes].into();
        let kvs = vec![KeyValue { key: vec![0; 16].into(), value, ..KeyValue::default() }];
        let header = Some(ResponseHeader::default());
        let message = crate::grpc::encode([RangeResponse { header, kvs, more: false, count: 1 }]);

        let listener = TcpListener::bind(self.address).await.map_err(|error| error.to_string())?;
        loop {
            let (socket, _) = listener.accept().await.map_err(|error| error.to_string())?;
            socket.set_nodelay(true).map_err(|error| error.to_string())?;
            tokio::spawn(serve(socket, message.clone()));
        }
    }
}

async fn serve(socket: TcpStream, message: Bytes) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(socket).await?;
    while let Some((request, reply)) = connection.accept().await.transpose()? {
        tokio::spawn(answer(request.into_body(), reply, message.clone()));
    }
    Ok(())
}

async fn answer(
    mut body: RecvStream,
    mut reply: SendResponse<Bytes>,
    message: Bytes,
) -> Result<(), h2::Error> {
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
    }

    let mut head = Response::new(());
    head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut stream = reply.send_response(head, false)?;
    stream.send_data(message, false)?;

    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    stream.send_trailers(trailers)
}
