//! The example `feature_flags` as three processes, and its own tests.

#![allow(clippy::unwrap_used, reason = "tests")]

#[allow(dead_code, reason = "its `main` runs in the processes")]
#[path = "../feature_flags.rs"]
mod service;

use axon_testkit::ports;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

const DEADLINE: Duration = Duration::from_mins(1);

struct Service {
    process: Child,
    http: String,
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Service {
    fn start(number: usize, root: &Path, http: &str, members: &[String]) -> Self {
        // This test is in `target/debug/deps`, the example next to that.
        let test = std::env::current_exe().unwrap();
        let program = test.ancestors().nth(2).unwrap().join("examples/feature_flags");
        let mut command = Command::new(program);
        command.arg(number.to_string()).arg(root.join(number.to_string())).arg(http).args(members);
        Self { process: command.spawn().unwrap(), http: http.to_owned() }
    }

    /// Returns the response; `None` if there is no connection.
    fn request(&self, head: &str, body: &str) -> Option<String> {
        let mut connection = TcpStream::connect(&self.http).ok()?;
        let length = body.len();
        let request = format!(
            "{head} HTTP/1.1\r\nhost: flags\r\nconnection: close\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\n\r\n{body}"
        );
        connection.write_all(request.as_bytes()).ok()?;
        let mut response = String::new();
        connection.read_to_string(&mut response).ok()?;
        Some(response)
    }

    fn until(&self, head: &str, body: &str, expected: &str) {
        let begun = Instant::now();
        loop {
            let response = self.request(head, body);
            if response.as_ref().is_some_and(|response| response.contains(expected)) {
                return;
            }
            assert!(begun.elapsed() < DEADLINE, "{head}: {response:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Sends SIGTERM, and returns whether the process ends without an error.
    fn terminate(mut self) -> bool {
        // The built-in of the shell, because the program `kill` may not be installed.
        let kill = format!("kill -TERM {}", self.process.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        self.process.wait().unwrap().success()
    }
}

#[test]
fn three_processes_share_their_flags_and_stop_cleanly() {
    let root = tempfile::tempdir().unwrap();
    let addresses: Vec<String> = (0..6).map(|_| ports::address().to_string()).collect();

    let (http, members) = addresses.split_at(3);
    let start = |number: usize| Service::start(number, root.path(), &http[number], members);
    let [one, two, three] = [0, 1, 2].map(start);
    let creating = axon_core::serve::create_cluster(members, None, DEADLINE);
    tokio::runtime::Runtime::new().unwrap().block_on(creating).unwrap();

    one.until("PUT /flags/dark", r#"{"percent":50}"#, " 204 ");
    two.until("GET /flags/dark/49", "", "true");
    three.until("GET /flags/dark/50", "", "false");

    assert!(one.terminate(), "a clean stop");
    two.until("PUT /flags/dark", r#"{"percent":51}"#, " 204 ");
    three.until("GET /flags/dark/50", "", "true");

    let one = start(0);
    one.until("GET /flags/dark/50", "", "true");
    assert!(one.terminate() && two.terminate() && three.terminate());
}
