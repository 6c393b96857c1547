//! gRPC calls, directly on HTTP/2 streams. The load generator shares its cores with the servers, and a general client
//! takes more of them for a call than a server does.

use crate::Check;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::header::{CONTENT_TYPE, HeaderValue, TE};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::{HeaderMap, Request, Uri};
use prost::Message;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::OnceCell;

/// The bytes before a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
const WINDOW_BYTES: u32 = 4 << 20;
/// The number of loopback addresses from which clients connect.
const SOURCE_ADDRESSES: u8 = 16;

/// A connection, opened by the first call. Clones share it.
#[derive(Clone)]
pub struct GrpcChannel {
    address: SocketAddr,
    authority: Authority,
    connection: Arc<OnceCell<SendRequest<Bytes>>>,
}

impl GrpcChannel {
    pub fn new(address: SocketAddr) -> Self {
        let authority = address.to_string().parse().expect("an address is a valid authority");
        Self { address, authority, connection: Arc::default() }
    }

    /// Sends one message and returns the one that answers it.
    pub async fn unary<A: Message + Default>(
        &self,
        path: PathAndQuery,
        message: impl Message,
    ) -> Check<A> {
        let (response, mut requests) = self.open(path).await?;
        requests.send_data(encode([message]), true).map_err(broken)?;
        let mut responses = ResponseReceiver::new(response).await?;
        let answer = responses.next().await?;
        responses.end().await?;
        Ok(answer)
    }

    /// Like [`unary`](Self::unary), but only counts the bytes of the answer.
    pub async fn unary_len(&self, path: PathAndQuery, message: impl Message) -> Check<usize> {
        let (response, mut requests) = self.open(path).await?;
        requests.send_data(encode([message]), true).map_err(broken)?;
        let mut responses = ResponseReceiver::new(response).await?;
        let mut bytes = 0;
        while let Some(data) = responses.data().await? {
            bytes += data.len();
        }
        responses.end().await.map(|()| bytes)
    }

    /// Opens a stream in both directions, with its first message.
    pub async fn stream(
        &self,
        path: PathAndQuery,
        first: impl Message,
    ) -> Check<(RequestSender, ResponseReceiver)> {
        let (response, requests) = self.open(path).await?;
        let mut requests = RequestSender(requests);
        requests.send([first])?;
        Ok((requests, ResponseReceiver::new(response).await?))
    }

    async fn open(&self, path: PathAndQuery) -> Check<(ResponseFuture, SendStream<Bytes>)> {
        let connection = self.connection.get_or_try_init(|| Box::pin(self.connect())).await?;
        let uri = Uri::builder()
            .scheme(Scheme::HTTP)
            .authority(self.authority.clone())
            .path_and_query(path);
        let request = Request::post(uri.build().expect("all parts are valid"))
            .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(TE, HeaderValue::from_static("trailers"));
        let request = request.body(()).expect("all parts are valid");
        connection.clone().send_request(request, false).map_err(broken)
    }

    async fn connect(&self) -> Check<SendRequest<Bytes>> {
        let socket = open_socket(self.address).await.map_err(broken)?;
        socket.set_nodelay(true).map_err(broken)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(socket).await.map_err(broken)?;
        // Ends with its last user; the calls return the errors.
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// Connects to `address`. On loopback, each call uses the next source address, because Axon treats
/// all connections from one address as one client.
async fn open_socket(address: SocketAddr) -> io::Result<TcpStream> {
    static CONNECTIONS: AtomicU8 = AtomicU8::new(0);

    let has_many_sources = cfg!(target_os = "linux") && address.is_ipv4();
    if !has_many_sources || !address.ip().is_loopback() {
        return TcpStream::connect(address).await;
    }

    let host = 1 + CONNECTIONS.fetch_add(1, Ordering::Relaxed) % SOURCE_ADDRESSES;
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 1, host], 0).into())?;
    socket.connect(address).await
}

/// The client's half of a stream.
pub struct RequestSender(SendStream<Bytes>);

impl RequestSender {
    pub fn send(&mut self, messages: impl IntoIterator<Item: Message>) -> Check {
        self.0.send_data(encode(messages), false).map_err(broken)
    }
}

/// The server's half of a stream.
pub struct ResponseReceiver {
    body: RecvStream,
    buffer: BytesMut,
}

impl ResponseReceiver {
    async fn new(response: ResponseFuture) -> Check<Self> {
        let (head, body) = response.await.map_err(broken)?.into_parts();
        if head.headers.contains_key("grpc-status") {
            check_status(&head.headers)?;
        }
        Ok(Self { body, buffer: BytesMut::new() })
    }

    /// Waits for the next message; the end of the stream is an error. Cancel safe.
    pub async fn next<A: Message + Default>(&mut self) -> Check<A> {
        loop {
            let end = self
                .buffer
                .get(1..PREFIX_BYTES)
                .map(|mut length| PREFIX_BYTES + length.get_u32() as usize);
            if let Some(end) = end.filter(|end| *end <= self.buffer.len()) {
                return A::decode(self.buffer.split_to(end).freeze().slice(PREFIX_BYTES..))
                    .map_err(broken);
            }
            let Some(data) = self.data().await? else {
                return self.end().await.and(Err("a stream ended".into()));
            };
            self.buffer.extend_from_slice(&data);
        }
    }

    async fn data(&mut self) -> Check<Option<Bytes>> {
        let data = self.body.data().await.transpose().map_err(broken)?;
        let bytes = data.as_ref().map_or(0, Bytes::len);
        self.body.flow_control().release_capacity(bytes).map_err(broken).map(|()| data)
    }

    async fn end(&mut self) -> Check {
        check_status(&self.body.trailers().await.map_err(broken)?.unwrap_or_default())
    }
}

/// Frames `messages` for gRPC.
pub fn encode(messages: impl IntoIterator<Item: Message>) -> Bytes {
    let mut out = Vec::new();
    for message in messages {
        let bytes = message.encoded_len();
        out.reserve(PREFIX_BYTES + bytes);
        out.put_u8(0);
        out.put_u32(bytes as u32);
        message.encode(&mut out).expect("a vector grows");
    }
    out.into()
}

/// Returns the kind of an error: gRPC's code and the server's message.
fn check_status(headers: &HeaderMap) -> Check {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("none");
    match text("grpc-status") {
        "0" => Ok(()),
        code => Err(format!("status {code}: {:.60}", text("grpc-message"))),
    }
}

fn broken(error: impl std::fmt::Display) -> String {
    format!("connection broken: {error}")
}
