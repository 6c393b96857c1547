//! A server in this process, and an HTTP/1.1 client that can also send malformed requests.

use crate::fill;
use axon_core::config::{History, Limits, Origin};
use axon_core::{Cluster, Config};
use axon_server::{Options, serve};
use serde_json::Value;
use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The limit for a single response.
pub const WAIT_MAX: Duration = Duration::from_secs(20);

/// A server, by default of a single replica in a temporary directory.
pub struct Server {
    pub address: SocketAddr,
    pub cluster: Cluster,
    stop: oneshot::Sender<()>,
    task: JoinHandle<usize>,
    directory: Option<tempfile::TempDir>,
}

impl Server {
    pub async fn start() -> Self {
        Self::with(Options::default()).await
    }

    pub async fn with(options: Options) -> Self {
        Self::with_history(History::default(), options).await
    }

    pub async fn with_history(history: History, options: Options) -> Self {
        Self::with_config(fill!(Config { history }), options).await
    }

    pub async fn with_limits(limits: Limits) -> Self {
        Self::with_config(fill!(Config { limits }), Options::default()).await
    }

    async fn with_config(config: Config, options: Options) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::builder()
            .config(fill!(Config {
                data_dir: Some(directory.path().join("data")),
                origin: Origin::Init(None),
                api_address: "127.0.0.1:9000".into(),
                ..config
            }))
            .start()
            .await
            .expect("a single replica starts");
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

    pub async fn client(&self) -> Client {
        Client::to(self.address).await
    }

    /// Sends one request on a new connection.
    pub async fn call(&self, method: &str, path: &str, body: &str) -> Answer {
        self.client().await.call(method, path, body).await
    }

    /// Asks the server to stop, without waiting.
    pub fn stop(self) -> JoinHandle<usize> {
        let _ = self.stop.send(());
        self.task
    }
}

/// A connection.
pub struct Client {
    pub stream: TcpStream,
    /// How long it waits for a response, or for the next part of one.
    pub wait_max: Duration,
    pending: Vec<u8>,
}

impl Client {
    pub async fn to(address: SocketAddr) -> Self {
        Self::from(TcpStream::connect(address).await.unwrap())
    }

    pub fn from(stream: TcpStream) -> Self {
        Self { stream, wait_max: WAIT_MAX, pending: Vec::new() }
    }

    pub async fn call(&mut self, method: &str, path: &str, body: &str) -> Answer {
        self.call_with(method, path, &[("content-type", "application/json")], body.as_bytes()).await
    }

    pub async fn call_with(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        let mut request = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n");
        for (name, value) in headers {
            write!(request, "{name}: {value}\r\n").unwrap();
        }
        write!(request, "content-length: {}\r\n\r\n", body.len()).unwrap();
        let mut bytes = request.into_bytes();
        bytes.extend_from_slice(body);
        self.send(&bytes).await;
        self.answer(method == "HEAD").await.expect("an answer")
    }

    /// Sends raw bytes. Ignores errors, because the server may stop reading early.
    pub async fn send(&mut self, bytes: &[u8]) {
        let _ = timeout(WAIT_MAX, self.stream.write_all(bytes))
            .await
            .expect("the bytes are sent in time");
    }

    /// Reads one response; `None` if the connection is closed instead.
    pub async fn answer(&mut self, to_head: bool) -> Option<Answer> {
        timeout(self.wait_max, self.read_answer(to_head)).await.expect("a response in time")
    }

    /// Waits until the server closes the connection; returns the remaining bytes.
    pub async fn closed(&mut self) -> Vec<u8> {
        let mut rest = std::mem::take(&mut self.pending);
        let _ = timeout(WAIT_MAX, self.stream.read_to_end(&mut rest)).await.expect("it is closed");
        rest
    }

    /// Requests a stream: reads the head of the response and returns the body as a [`Stream`].
    pub async fn open(self, path: &str, headers: &[(&str, &str)]) -> (Answer, Stream) {
        self.open_with("GET", path, headers, "").await
    }

    /// Like [`open`](Self::open), with a body.
    pub async fn open_with(
        mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> (Answer, Stream) {
        let mut request = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n");
        for (name, value) in headers {
            write!(request, "{name}: {value}\r\n").unwrap();
        }
        write!(request, "content-length: {}\r\n\r\n{body}", body.len()).unwrap();
        self.send(request.as_bytes()).await;
        let head = timeout(self.wait_max, self.read_head()).await.expect("a head in time").unwrap();
        (head, Stream { client: self, text: String::new() })
    }

    async fn read_answer(&mut self, to_head: bool) -> Option<Answer> {
        let Answer { status, mut headers, .. } = self.read_head().await?;
        let header = |name: &str| headers.iter().find(|(known, _)| known == name);
        let length = header("content-length").map(|(_, value)| value.parse::<usize>().unwrap());
        let body = match length {
            _ if to_head || status == 304 || status == 204 => Vec::new(),
            Some(length) => self.take(length).await?,
            None => {
                let (body, trailers) = self.read_chunks().await?;
                headers.extend(trailers);
                body
            }
        };
        Some(Answer { status, headers, body })
    }

    async fn read_head(&mut self) -> Option<Answer> {
        let head_end = self.find(b"\r\n\r\n").await? + 4;
        let head = String::from_utf8(self.pending.drain(..head_end).collect()).unwrap();
        let mut lines = head.trim_end().split("\r\n");
        let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        Some(Answer { status, headers: lines.map(header).collect(), body: Vec::new() })
    }

    async fn read_chunks(&mut self) -> Option<(Vec<u8>, Vec<(String, String)>)> {
        let mut body = Vec::new();
        loop {
            let chunk = self.read_chunk().await?;
            if chunk.is_empty() {
                break;
            }
            body.extend(chunk);
        }
        let mut trailers = Vec::new();
        loop {
            let line = self.line().await?;
            if line.is_empty() {
                return Some((body, trailers));
            }
            trailers.push(header(&line));
        }
    }

    /// Reads a chunk of a body. The last one, before the trailers, is empty.
    async fn read_chunk(&mut self) -> Option<Vec<u8>> {
        let line = self.line().await?;
        let length = usize::from_str_radix(&line, 16).unwrap();
        let chunk = self.take(length).await?;
        if length > 0 {
            assert_eq!(self.line().await?, "");
        }
        Some(chunk)
    }

    async fn line(&mut self) -> Option<String> {
        let end = self.find(b"\r\n").await?;
        let line = self.take(end + 2).await?;
        Some(String::from_utf8(line[..end].to_vec()).unwrap())
    }

    async fn find(&mut self, what: &[u8]) -> Option<usize> {
        loop {
            if let Some(at) = self.pending.windows(what.len()).position(|part| part == what) {
                return Some(at);
            }
            self.more().await?;
        }
    }

    async fn take(&mut self, length: usize) -> Option<Vec<u8>> {
        while self.pending.len() < length {
            self.more().await?;
        }
        Some(self.pending.drain(..length).collect())
    }

    async fn more(&mut self) -> Option<()> {
        let read = self.stream.read_buf(&mut self.pending).await.ok()?;
        (read > 0).then_some(())
    }
}

/// The body of an endless response.
pub struct Stream {
    client: Client,
    text: String,
}

impl Stream {
    /// Reads until `end`; returns the text before it, or `None` at the end of the body.
    pub async fn until(&mut self, end: &str) -> Option<String> {
        loop {
            if let Some(at) = self.text.find(end) {
                let rest = self.text.split_off(at + end.len());
                let mut found = std::mem::replace(&mut self.text, rest);
                found.truncate(at);
                return Some(found);
            }
            let chunk = timeout(self.client.wait_max, self.client.read_chunk())
                .await
                .expect("more in time")?;
            if chunk.is_empty() {
                assert_eq!(self.text, "", "the body ends after a complete event");
                return None;
            }
            self.text.push_str(std::str::from_utf8(&chunk).unwrap());
        }
    }

    /// Reads the next event: its name, its id and its data.
    pub async fn event(&mut self) -> Option<(String, Option<u64>, Value)> {
        let text = self.until("\n\n").await?;
        let field =
            |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        let id = field("id").map(|id| id.parse().unwrap());
        let data = serde_json::from_str(field("data").expect("an event has data")).unwrap();
        Some((field("event").expect("an event has a name").to_owned(), id, data))
    }

    /// Waits until the server closes the connection; returns the number of remaining bytes.
    pub async fn closed(&mut self) -> usize {
        self.client.closed().await.len()
    }

    /// Reads the next line of NDJSON.
    pub async fn document(&mut self) -> Option<Value> {
        Some(serde_json::from_str(&self.until("\n").await?).unwrap())
    }
}

fn header(line: &str) -> (String, String) {
    let (name, value) = line.split_once(": ").unwrap();
    (name.to_lowercase(), value.to_owned())
}

/// A response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Checks that this is a valid problem document with `status` and `code`.
    #[track_caller]
    pub fn is_problem(&self, status: u16, code: &str) {
        let document = self.assert_problem();
        assert_eq!((self.status, document["code"].as_str()), (status, Some(code)), "{document}");
    }

    /// Checks that this is an error with a valid problem document.
    #[track_caller]
    pub fn assert_problem(&self) -> Value {
        assert!(self.status >= 400, "not an error: {self:?}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        let document = self.json();
        assert_eq!(document["status"], self.status);
        for text in ["type", "title", "error", "code"] {
            assert!(document[text].as_str().is_some_and(|text| !text.is_empty()), "{document}");
        }
        assert!(document["retryable"].is_boolean(), "{document}");
        assert!(["not_applied", "unknown"].contains(&document["outcome"].as_str().unwrap()));
        assert!(document["details"].is_object(), "{document}");
        document
    }
}
