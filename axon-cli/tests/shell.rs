//! A shell in a temporary directory, with `axon` in its path.

use axon_testkit::harness::process::clear_settings;
use axon_testkit::until;
use rustix::process::{Pid, Signal, kill_process_group};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use std::fs::File;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

pub struct Shell {
    pub directory: tempfile::TempDir,
    node: SocketAddr,
}

impl Shell {
    /// Opens a shell whose current context is the cluster of `node`.
    pub fn new(node: SocketAddr) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let contexts =
            serde_json::json!({"current": "test", "contexts": {"test": {"endpoints": [node]}}});
        std::fs::write(directory.path().join("contexts.json"), contexts.to_string()).unwrap();
        Self { directory, node }
    }

    fn command(&self, line: &str) -> Command {
        let programs = Path::new(env!("CARGO_BIN_EXE_axon")).parent().unwrap();
        let mut command = Command::new("bash");
        clear_settings(&mut command);
        command.args([
            "-o",
            "pipefail",
            "-c",
            &line.replace("127.0.0.1:9000", &self.node.to_string()),
        ]);
        command.current_dir(self.directory.path()).process_group(0);
        command.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        command
            .env("AXON_CONTEXTS_FILE", "contexts.json")
            .env("VISUAL", "echo edited >>")
            .env("NO_COLOR", "1");
        command
    }

    /// Starts `line` without a terminal. Standard error goes where standard output goes.
    pub fn start(&self, line: &str) -> ShellJob {
        let (output, writer) = std::io::pipe().unwrap();
        let child = self
            .command(line)
            .stdin(Stdio::null())
            .stdout(writer.try_clone().unwrap())
            .stderr(writer)
            .spawn();
        ShellJob::new(child.unwrap(), output, None)
    }

    /// Starts `line` in a terminal.
    pub fn start_in_terminal(&self, line: &str) -> ShellJob {
        let master = File::from(
            openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap(),
        );
        grantpt(&master).and_then(|()| unlockpt(&master)).unwrap();
        tcsetwinsize(&master, Winsize { ws_row: 40, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 })
            .unwrap();
        let flags =
            rustix::fs::OFlags::RDWR | rustix::fs::OFlags::NOCTTY | rustix::fs::OFlags::CLOEXEC;
        let name = ptsname(&master, Vec::new()).unwrap();
        let open = || rustix::fs::open(&name, flags, rustix::fs::Mode::empty()).unwrap();
        let child = self.command(line).stdin(open()).stdout(open()).stderr(open()).spawn().unwrap();
        ShellJob::new(child, master.try_clone().unwrap(), Some(master))
    }

    /// Runs `line`, and checks its exit code and that it prints `part`. Returns all that it prints.
    pub async fn expect(&self, line: &str, code: i32, part: &str) -> String {
        let (found, printed) = self.start(line).end().await;
        assert!(
            found == code && printed.contains(part),
            "{line}\nexpected {code} and {part:?}, found {found}:\n{printed}"
        );
        printed
    }
}

/// A running command. It is killed when it is dropped.
pub struct ShellJob {
    child: Child,
    printed: Arc<Mutex<Vec<u8>>>,
    reader: std::thread::JoinHandle<()>,
    keyboard: Option<File>,
}

impl ShellJob {
    fn new(child: Child, mut output: impl Read + Send + 'static, keyboard: Option<File>) -> Self {
        let printed = Arc::<Mutex<Vec<u8>>>::default();
        let (shared, mut part) = (printed.clone(), [0; 4_096]);
        let reader = std::thread::spawn(move || {
            while let Ok(bytes @ 1..) = output.read(&mut part) {
                shared.lock().unwrap().extend_from_slice(&part[..bytes]);
            }
        });
        Self { child, printed, reader, keyboard }
    }

    pub fn printed(&self) -> String {
        String::from_utf8_lossy(&self.printed.lock().unwrap()).into()
    }

    pub async fn until_printed(&self, part: &str) {
        until(&format!("{part:?} is printed"), async || {
            self.printed().contains(part).then_some(())
        })
        .await;
    }

    pub fn press(&mut self, keys: &str) {
        self.keyboard.as_ref().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    pub fn signal(&self, signal: Signal) {
        let _ = kill_process_group(Pid::from_child(&self.child), signal);
    }

    /// Reports whether all processes have closed the output.
    pub fn is_done(&self) -> bool {
        self.reader.is_finished()
    }

    /// Waits for the exit code, and for all output.
    pub async fn end(mut self) -> (i32, String) {
        let status = until("the command ends", async || {
            self.child.try_wait().unwrap().filter(|_| self.is_done())
        })
        .await;
        (status.code().unwrap_or(-1), self.printed())
    }
}

impl Drop for ShellJob {
    fn drop(&mut self) {
        if self.child.try_wait().is_ok_and(|status| status.is_none()) {
            self.signal(Signal::KILL);
            let _ = self.child.wait();
            eprintln!("{}", self.printed());
        }
    }
}
