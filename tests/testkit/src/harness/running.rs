//! The `axon-server` program, and a process that runs it.
//!
//! Everything here blocks the thread and panics on failure, so that a test needs no runtime.

use super::Check;
use super::http::{Answer, Call, WAIT_MAX, send_blocking};
use super::process::{Process, clear_settings, wait_blocking};
use crate::within;
use rustix::process::Signal;
use serde_json::Value;
use std::io::read_to_string;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

/// Returns the path of the server: `AXON_SERVER_BIN`, or the binary that was built with the test.
pub fn server() -> PathBuf {
    let given = std::env::var_os("AXON_SERVER_BIN").map(PathBuf::from);
    super::binary(given.as_deref(), "axon-server").unwrap()
}

/// Returns a command that runs the server with `arguments`, with its output piped.
pub fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(server());
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    clear_settings(&mut command);
    command
}

/// Runs the server until it exits. Returns its exit code, standard output and standard error.
pub fn run_to_end(arguments: &[&str]) -> (i32, String, String) {
    let mut child = program(arguments).spawn().unwrap();
    let code = wait(&mut child).code().expect("the server is not killed");

    let out = read_to_string(child.stdout.unwrap()).unwrap();
    let err = read_to_string(child.stderr.unwrap()).unwrap();
    (code, out, err)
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

/// A running `axon-server`. It is killed when dropped, and a failing test prints its log.
///
/// A test that needs a particular command line starts one directly. A
/// [`Node`](super::node::Node) starts one each time that it is started.
pub struct Running {
    process: Process,
    /// The address of its API.
    pub api: SocketAddr,
}

impl Running {
    /// Starts the server with `arguments`, and waits until it logs its address.
    #[track_caller]
    pub fn start(arguments: &[&str]) -> Self {
        Self::launch(program(arguments))
    }

    /// Creates a cluster of one node with `init` and the flags `identity`, such as `--name` and
    /// `--data-dir`. Then starts that node with the same flags and the additional `flags`.
    #[track_caller]
    pub fn create(identity: &[&str], flags: &[&str]) -> Self {
        let (code, _, err) = run_to_end(&[&["init"], identity].concat());
        assert_eq!(code, 0, "{err}");
        Self::start(&[identity, flags].concat())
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

    /// Like [`start`](Self::start), for a command that the caller has prepared.
    #[track_caller]
    pub fn launch(mut command: Command) -> Self {
        let output = tempfile::NamedTempFile::new().unwrap();
        let process = Process::spawn("axon-server", &mut command, output.path()).unwrap();
        let api = logged_address(&process);
        Self { process, api }
    }

    /// Starts a server whose address is known, and does not wait for it.
    pub(super) fn spawn(
        name: &str,
        command: &mut Command,
        output: &Path,
        api: SocketAddr,
    ) -> Check<Self> {
        let process = Process::spawn(name, command, output)?;
        Ok(Self { process, api })
    }

    /// Returns the process.
    pub fn process(&self) -> &Process {
        &self.process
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

    /// Kills the process and waits until it has exited.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Waits until the process exits. Returns its exit code, or `None` if a signal killed it.
    #[track_caller]
    pub fn exit_code(&mut self) -> Option<i32> {
        within(WAIT_MAX, "the server exits", || self.process.exit_status()).code()
    }

    /// Waits until a line of the log contains `part`, and returns all lines.
    #[track_caller]
    pub fn logged(&self, part: &str) -> Vec<String> {
        within(WAIT_MAX, &format!("a log line with {part:?}"), || {
            let lines = self.process.lines();
            let is_logged = lines.iter().any(|line| line.contains(part));
            is_logged.then_some(lines)
        })
    }

    /// Sends one request on a new connection. Returns `None` if there is no complete response.
    pub fn request(&self, method: &str, path: &str, body: &str) -> Option<Answer> {
        self.request_with(method, path, &[], body)
    }

    /// Like [`request`](Self::request), with additional headers.
    pub fn request_with(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Option<Answer> {
        send_blocking(self.api, Call::local(method, path, headers, body.as_bytes())).ok()
    }

    /// Repeats a request until its status is 200, since an election may be in progress. Returns the
    /// body.
    #[track_caller]
    pub fn call(&self, method: &str, path: &str, body: &str) -> String {
        let answer = within(WAIT_MAX, &format!("{method} {path} answers 200"), || {
            self.request(method, path, body).filter(|answer| answer.status == 200)
        });
        answer.text().to_owned()
    }

    /// Sends `GET path` once, and returns the body as JSON if the status is 200.
    pub fn get_json(&self, path: &str) -> Option<Value> {
        let answer = self.request("GET", path, "").filter(|answer| answer.status == 200)?;
        Some(answer.json())
    }
}

/// Waits until a server logs the address of its API, and returns that address.
#[track_caller]
pub(super) fn logged_address(process: &Process) -> SocketAddr {
    within(WAIT_MAX, "the server logs its address", || {
        process.lines().iter().find_map(|line| api_field(line)?.parse::<SocketAddr>().ok())
    })
}

/// Returns the field `api` of a log line, in the text format or in the JSON format.
fn api_field(line: &str) -> Option<&str> {
    if let Some(value) = line.split_whitespace().find_map(|word| word.strip_prefix("api=")) {
        return Some(value);
    }
    let (_, rest) = line.split_once(r#""api":""#)?;
    rest.split('"').next()
}
