//! Secrets in files: the cluster secret, which authenticates peers, and the access token.
//!
//! * A secret is never on a command line, in a log or in an error. Nodes get the names of files.
//! * A file that others may read is rejected, not repaired: somebody may have read it already.
//! * The cluster's secret is durable before the first node's directory is created. The launcher
//!   never replaces it while a node runs.
//!
//! If the cluster's secret is missing and no node runs, the launcher creates a new one, which all
//! nodes get at their next start. If a node of an earlier launcher is still running, nodes with a
//! new secret would reject it, and the cluster would lose its members one by one. So the launcher
//! then refuses to start, and says what to do.
//!
//! The launcher presents its own token to its nodes. Both reload it on change.

use super::process::Process;
use crate::data_dir::LauncherDir;
use crate::data_dir::manifest::Manifest;
use axon_core::config::Secret;
use axon_dashboard::files::{if_exists, replace_file};
use axon_server::cli::args::access;
use axon_server::cli::watched_file::WatchedFile;
use axon_server::{BearerToken, random_digits};
use axum::http::HeaderValue;
use std::net::IpAddr;
use std::path::Path;
use std::{fmt, io};
use tokio::sync::watch;

/// The option of `axon-server` that names the file with the cluster's secret.
pub const SECRET_OPTION: &str = "--secret-file";
/// The option of `axon-server` that names the file with the launcher's own token.
pub const LAUNCHER_TOKEN_OPTION: &str = "--launcher-token-file";

/// A bearer token, which clients present to the launcher and the launcher to its nodes.
#[derive(Clone)]
pub struct AccessToken {
    pub(crate) token: BearerToken,
    /// Clones share it, like `token`.
    text: watch::Sender<String>,
    /// The file that it comes from, if that can be read again.
    file: Option<WatchedFile>,
}

impl AccessToken {
    /// Holds a token with its text.
    pub fn new(token: BearerToken, text: String) -> Self {
        Self { token, text: watch::Sender::new(text), file: None }
    }

    /// Returns the token as one that follows `file`.
    pub fn in_file(self, file: Option<WatchedFile>) -> Self {
        Self { file, ..self }
    }

    /// Reloads the token and its clones if its file has changed, as the nodes do.
    pub fn reload(&mut self) {
        let Some(file) = &mut self.file else { return };
        if !file.take_change() {
            return;
        }

        match access::token_in_file(file.path()) {
            Ok((token, text)) => {
                self.token.replace_by(&token);
                self.text.send_replace(text);
            }
            Err(error) => tracing::warn!("cannot reload a token, keeping the old one: {error}"),
        }
    }

    /// Creates a token that no node knows.
    #[cfg(test)]
    pub fn random() -> Self {
        let text = random_digits();
        let token = BearerToken::new(&text).expect("random digits are a valid token");
        Self::new(token, text)
    }

    /// Returns the token as an `Authorization` header.
    pub fn bearer(&self) -> HeaderValue {
        Self::header(&self.text.borrow())
    }

    /// Returns the token `text` as an `Authorization` header.
    pub fn header(text: &str) -> HeaderValue {
        sensitive(&format!("Bearer {text}"))
    }

    /// Returns the header that passes the address of a forwarded request's client to a node.
    pub fn forwarded_for(&self, address: IpAddr) -> HeaderValue {
        sensitive(&format!("{} {address}", *self.text.borrow()))
    }
}

fn sensitive(text: &str) -> HeaderValue {
    // Valid tokens are printable ASCII. Other text is invalid anyway, and so is an empty header.
    let mut value = HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(""));
    value.set_sensitive(true);
    value
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.token.fmt(f)
    }
}

/// What the launcher and its nodes share.
#[derive(Debug)]
pub struct SharedSecrets {
    pub secret: Secret,
    /// The token with which the launcher authenticates to its nodes.
    pub launcher_token: AccessToken,
}

/// Writes the files that the nodes share: the cluster's secret, the launcher's own token and the
/// access token. Must be called before any node is started.
pub fn share(
    data: &LauncherDir,
    manifest: &Manifest,
    token: Option<&AccessToken>,
) -> Result<SharedSecrets, String> {
    check_or_generate(&data.secret_path(), &running_nodes(data, manifest))?;

    // Running nodes are no obstacle to a new token of the launcher, because they reload it.
    check_or_generate(&data.launcher_token_path(), &[])?;
    let file = WatchedFile::new(data.launcher_token_path());
    let (own, text) = access::token_in_file(file.path())?;
    let launcher_token = AccessToken::new(own, text).in_file(Some(file));

    let path = data.node_token_path();
    let saved = match token {
        // Through the link, the nodes reload the user's file, and report it if it is invalid.
        Some(AccessToken { file: Some(file), .. }) => replace_by_link(&path, file.path()),
        Some(token) => replace_file(&path, token.text.borrow().as_bytes()),
        // Nodes of an earlier launcher have already read the file.
        None => if_exists(std::fs::remove_file(&path)).map(drop),
    };
    saved.map_err(|error| format!("{}: {error}", path.display()))?;

    let secret = access::secret(&data.secret_path())?;
    Ok(SharedSecrets { secret, launcher_token })
}

/// Returns the nodes of `manifest` that an earlier launcher left running.
fn running_nodes(data: &LauncherDir, manifest: &Manifest) -> Vec<RunningNode> {
    let mut running = Vec::new();
    for node in &manifest.nodes {
        // This only looks the process up: dropping a `Process` leaves it running.
        let Some(process) = Process::adopt("--data-dir", &data.replica(&node.name)) else {
            continue;
        };

        // Only `axon-server run --name ..` counts. A leftover `init` does not connect to peers.
        if process.was_given("run", Path::new("--name")) {
            let has_secret = process.was_given(SECRET_OPTION, &data.secret_path());
            running.push(RunningNode {
                name: node.name.to_string(),
                pid: process.pid(),
                has_secret,
            });
        }
    }
    running
}

/// Makes `path` a symbolic link to `target`, in one step.
fn replace_by_link(path: &Path, target: &Path) -> io::Result<()> {
    // The user may have named this very file, and a link to itself would destroy the token.
    if path.canonicalize().ok() == Some(target.canonicalize()?) {
        return Ok(());
    }

    let temporary = path.with_added_extension("link");
    if_exists(std::fs::remove_file(&temporary))?;
    std::os::unix::fs::symlink(std::path::absolute(target)?, &temporary)?;
    std::fs::rename(temporary, path)
}

/// Checks the secret at `path`, or creates it if it is missing.
///
/// # Errors
/// If the file is invalid, or one of the `running` nodes does not have this secret.
fn check_or_generate(path: &Path, running: &[RunningNode]) -> Result<(), String> {
    let file = path.display();
    let exists = path.try_exists().map_err(|error| format!("{file}: {error}"))?;

    if !exists {
        // No running node can have a secret that is yet to be generated.
        let advice = format!("{file} is missing: restore the file from a backup. Or ");
        refuse_running(running.iter(), &advice)?;

        replace_file(path, random_digits().as_bytes())
            .map_err(|error| format!("{file}: {error}"))?;
        tracing::info!("generated the secret {file}");
        return Ok(());
    }

    if let Err(reason) = access::secret(path) {
        return Err(format!(
            "{reason}. Only if the secret is lost, stop all nodes and delete the file: the new \
             secret has another CA, which clients must trust"
        ));
    }
    refuse_running(running.iter().filter(|node| !node.has_secret), "")
}

/// Fails if there are any `nodes`, which run without the secret. In the error, `advice` comes
/// before the advice to stop them.
fn refuse_running<'a>(
    nodes: impl Iterator<Item = &'a RunningNode>,
    advice: &str,
) -> Result<(), String> {
    let (names, pids): (Vec<_>, Vec<_>) =
        nodes.map(|node| (node.name.as_str(), node.pid.to_string())).unzip();
    if names.is_empty() {
        return Ok(());
    }

    Err(format!(
        "{} is running without the cluster secret, so its peers would reject it. {advice}stop the \
         running nodes (kill {}; no data is lost) and restart the launcher",
        names.join(", "),
        pids.join(" ")
    ))
}

/// A node that runs before the launcher has started any.
#[derive(Debug)]
struct RunningNode {
    name: String,
    pid: u32,
    /// Whether it was started with the secret's file.
    has_secret: bool,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    fn running(has_secret: bool) -> Vec<RunningNode> {
        vec![RunningNode { name: "node1".to_owned(), pid: 42, has_secret }]
    }

    #[test]
    fn a_token_is_never_shown() {
        let text = "correct-horse-battery";
        let token = AccessToken::new(BearerToken::new(text).unwrap(), text.to_owned());
        let shown = format!("{token:?} {:?}", token.bearer());
        assert!(!shown.contains("horse"), "{shown}");
    }

    #[test]
    fn a_cluster_gets_a_private_secret_once_and_keeps_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        check_or_generate(&path, &[]).unwrap();
        let created = fs::read_to_string(&path).unwrap();
        assert_eq!(created.len(), 64);
        assert!(created.bytes().all(|b| b.is_ascii_hexdigit()));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        check_or_generate(&path, &running(true)).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), created);
        assert_ne!(random_digits(), random_digits());
    }

    #[test]
    fn a_missing_secret_is_not_replaced_while_a_node_runs() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        for has_secret in [true, false] {
            let error = check_or_generate(&path, &running(has_secret)).unwrap_err();
            for part in ["node1", "kill 42", "is missing"] {
                assert!(error.contains(part), "{error}");
            }
            assert!(!path.exists());
        }
        check_or_generate(&path, &[]).unwrap();
        let error = check_or_generate(&path, &running(false)).unwrap_err();
        assert!(error.contains("kill 42") && !error.contains("missing"), "{error}");
    }

    #[test]
    fn a_secret_that_others_may_read_or_that_is_malformed_is_rejected_and_left() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        for (text, mode) in
            [(random_digits(), 0o644), ("x".repeat(64), 0o600), (String::new(), 0o600)]
        {
            fs::write(&path, &text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let error = check_or_generate(&path, &[]).unwrap_err();
            assert_eq!(error.contains("chmod 600"), mode == 0o644, "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }
}
