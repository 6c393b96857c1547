//! Runs the `axon-server` binary as a child process, with a blocking HTTP client.

use crate::server::PATIENCE;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls `condition` until it returns a value. Fails the test after `limit`.
#[track_caller]
pub fn within<T>(limit: Duration, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        let found = condition();
        // A value that comes too late does not count.
        assert!(Instant::now() < deadline, "not within {limit:?}: {what}");
        if let Some(value) = found {
            return value;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn server() -> std::path::PathBuf {
    super::binary(None, "axon-server").unwrap()
}

/// Prepares the program with `arguments`.
pub fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(server());
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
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
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status;
        }
        if Instant::now() > deadline {
            child.kill().unwrap();
            panic!("the process did not exit in time");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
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
    pub child: Child,
    pub api: SocketAddr,
    log: Arc<Mutex<Vec<String>>>,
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
        shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self::launch(shell)
    }

    #[track_caller]
    fn launch(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (found, api) = mpsc::channel();
        let log = Arc::new(Mutex::new(Vec::new()));
        let lines = log.clone();
        // Reads to the end, so that the server never blocks on its log.
        std::thread::spawn(move || {
            for line in stderr.lines().map_while(Result::ok) {
                let word = line.split_whitespace().find_map(|word| word.strip_prefix("api="));
                let json =
                    line.split_once(r#""api":""#).and_then(|(_, rest)| rest.split('"').next());
                if let Some(address) = word.or(json).and_then(|word| word.parse().ok()) {
                    let _ = found.send(address);
                }
                lines.lock().unwrap().push(line);
            }
        });
        let Ok(api) = api.recv_timeout(PATIENCE) else {
            let _ = child.kill();
            panic!("the server does not log its address: {:#?}", log.lock().unwrap());
        };
        Self { child, api, log }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits until the log has a line with `part`; returns all lines.
    #[track_caller]
    pub fn logged(&self, part: &str) -> Vec<String> {
        within(PATIENCE, &format!("a log line with {part:?}"), || {
            let log = self.log.lock().unwrap();
            log.iter().any(|line| line.contains(part)).then(|| log.clone())
        })
    }

    /// Kills the process and waits until it has exited.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Waits until the process exits; returns its exit code.
    #[track_caller]
    pub fn exit_code(&mut self) -> Option<i32> {
        wait(&mut self.child).code()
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
        within(PATIENCE, &format!("{method} {path} answers 200"), || {
            let (status, body) = self.request(method, path, body, PATIENCE)?;
            (status == 200).then_some(body)
        })
    }

    /// Returns the JSON response of `GET path` if its status is 200.
    pub fn get_json(&self, path: &str) -> Option<Value> {
        let (status, body) = self.request("GET", path, "", PATIENCE)?;
        (status == 200).then(|| serde_json::from_str(&body).unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- the log of the server at {}:", self.api);
            self.log.lock().unwrap().iter().for_each(|line| eprintln!("{line}"));
        }
    }
}
