//! Runs the `axon-server` binary as a child process, with a blocking HTTP client.

use super::node::clear_settings;
use super::process::{Process, wait_blocking};
use crate::server::WAIT_MAX;
use crate::within;
use rustix::process::Signal;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Returns the server program: the one in `AXON_SERVER_BIN`, or the one that was built with the test.
pub fn server() -> PathBuf {
    let given = std::env::var_os("AXON_SERVER_BIN").map(PathBuf::from);
    super::binary(given.as_deref(), "axon-server").unwrap()
}

/// Prepares the program with `arguments`.
pub fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(server());
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    clear_settings(&mut command);
    command
}

/// Runs the program to its end; returns exit code, standard output and standard error.
pub fn run_to_end(arguments: &[&str]) -> (i32, String, String) {
    let mut child = program(arguments).spawn().unwrap();
    let status = wait(&mut child);
    let (mut out, mut err) = (String::new(), String::new());
    child.stdout.unwrap().read_to_string(&mut out).unwrap();
    child.stderr.unwrap().read_to_string(&mut err).unwrap();
    (status.code().expect("not killed"), out, err)
}

/// Waits for a child to exit. Kills it and fails the test if it does not.
#[track_caller]
pub fn wait(child: &mut Child) -> ExitStatus {
    let Some(status) = wait_blocking(child, WAIT_MAX) else {
        child.kill().unwrap();
        panic!("the process did not exit in time");
    };
    status
}

/// Sends one request and returns status and body. `None` without a complete response within `limit`.
pub fn request(
    api: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
    limit: Duration,
) -> Option<(u16, String)> {
    request_with(api, method, path, "", body, limit)
}

fn request_with(
    api: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
    limit: Duration,
) -> Option<(u16, String)> {
    let deadline = Instant::now() + limit;
    let mut stream = TcpStream::connect_timeout(&api, limit).ok()?;
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\n{headers}content-length: {length}\r\nconnection: close\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = Vec::new();
    let mut part = [0; 16 << 10];
    loop {
        let left = deadline.checked_duration_since(Instant::now())?;
        stream.set_read_timeout(Some(left.max(Duration::from_millis(1)))).unwrap();
        match stream.read(&mut part).ok()? {
            0 => break,
            bytes => answer.extend_from_slice(&part[..bytes]),
        }
    }
    let answer = String::from_utf8(answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}

/// A running server. It is killed when dropped; a failing test prints its log.
pub struct Running {
    process: Process,
    pub api: SocketAddr,
}

impl Running {
    /// Starts the program with `arguments` and waits until it logs its address.
    #[track_caller]
    pub fn start(arguments: &[&str]) -> Self {
        Self::launch(program(arguments))
    }

    /// Like [`start`](Self::start), with a hard limit of `files` open files.
    #[track_caller]
    pub fn start_within(files: usize, arguments: &[&str]) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit -n {files} && exec \"$0\" \"$@\"")]);
        shell.arg(server()).args(arguments);
        clear_settings(&mut shell);
        Self::launch(shell)
    }

    #[track_caller]
    fn launch(mut command: Command) -> Self {
        let output = tempfile::NamedTempFile::new().unwrap();
        let process = Process::spawn("axon-server", &mut command, output.path()).unwrap();
        let address = |line: &String| {
            let word = line.split_whitespace().find_map(|word| word.strip_prefix("api="));
            let json = line.split_once(r#""api":""#).and_then(|(_, rest)| rest.split('"').next());
            word.or(json)?.parse().ok()
        };
        let api = within(WAIT_MAX, "the server logs its address", || {
            log(&process).iter().find_map(address)
        });
        Self { process, api }
    }

    /// Returns the process id.
    #[track_caller]
    pub fn pid(&self) -> u32 {
        self.process.id().expect("the server runs")
    }

    /// Sends a signal.
    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Waits until the log has a line with `part`; returns all lines.
    #[track_caller]
    pub fn logged(&self, part: &str) -> Vec<String> {
        within(WAIT_MAX, &format!("a log line with {part:?}"), || {
            let log = log(&self.process);
            log.iter().any(|line| line.contains(part)).then_some(log)
        })
    }

    /// Kills the process and waits until it has exited.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Waits until the process exits; returns its exit code.
    #[track_caller]
    pub fn exit_code(&mut self) -> Option<i32> {
        within(WAIT_MAX, "the server exits", || self.process.exit_status()).code()
    }

    /// Sends one request to this server, like [`request`].
    pub fn request(
        &self,
        method: &str,
        path: &str,
        body: &str,
        limit: Duration,
    ) -> Option<(u16, String)> {
        self.request_with(method, path, "", body, limit)
    }

    /// Like [`request`](Self::request), with additional header lines.
    pub fn request_with(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
        limit: Duration,
    ) -> Option<(u16, String)> {
        request_with(self.api, method, path, headers, body, limit)
    }

    /// Repeats a request until it is answered 200, since an election may be in progress; returns the body.
    #[track_caller]
    pub fn call(&self, method: &str, path: &str, body: &str) -> String {
        within(WAIT_MAX, &format!("{method} {path} answers 200"), || {
            let (status, body) = self.request(method, path, body, WAIT_MAX)?;
            (status == 200).then_some(body)
        })
    }

    /// Returns the JSON response of `GET path` if its status is 200.
    pub fn get_json(&self, path: &str) -> Option<Value> {
        let (status, body) = self.request("GET", path, "", WAIT_MAX)?;
        (status == 200).then(|| serde_json::from_str(&body).unwrap())
    }
}

/// Returns the complete lines that `process` has printed.
fn log(process: &Process) -> Vec<String> {
    let output = process.output();
    let lines = output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    lines.map(str::to_owned).collect()
}
