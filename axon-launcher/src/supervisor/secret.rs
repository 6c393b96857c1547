//! Secrets in files: the cluster secret, which authenticates peers, and the access token.
//!
//! * A secret is never on a command line, in a log or in an error. Nodes get the names of files.
//! * A file that others may read is rejected, not repaired: somebody may have read it already.
//! * The cluster's secret is durable before the first node's directory is created, and is never replaced
//!   while a node runs.
//!
//! When the cluster's secret is missing and no node runs, the launcher creates a new one: all nodes get it
//! with their next start. While a node runs that an earlier launcher left, nodes with the new secret would
//! reject it and the cluster would lose its members one by one; so the launcher refuses to start and says
//! what to do.
//!
//! The launcher's own token is only between it and its nodes. They reload it on change.

use super::process::Process;
use crate::data_dir::DataDir;
use crate::data_dir::manifest::Manifest;
use axon_core::config::Secret;
use axon_dashboard::files::{if_exists, replace_file};
use axon_server::cli::args::access;
use axon_server::{Token, random_digits};
use axum::http::HeaderValue;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;

/// The option of `axon-server` that names the file with the cluster's secret.
pub const OPTION: &str = "--secret-file";
/// The option of `axon-server` that names the file with the launcher's own token.
pub const LAUNCHER_OPTION: &str = "--launcher-token-file";

/// A bearer token, which clients present to the launcher and the launcher to its nodes.
#[derive(Clone)]
pub struct AccessToken {
    pub(crate) token: Token,
    text: String,
}

impl AccessToken {
    /// Holds a token with its text.
    pub fn new((token, text): (Token, String)) -> Self {
        Self { token, text }
    }

    /// Creates a token that no node knows yet.
    pub fn random() -> Self {
        let text = random_digits();
        Self::new((Token::new(&text).expect("random digits are a valid token"), text))
    }

    /// Returns it as an `Authorization` header.
    pub fn bearer(&self) -> HeaderValue {
        Self::header(&self.text)
    }

    /// Returns the token `text` as an `Authorization` header.
    pub fn header(text: &str) -> HeaderValue {
        sensitive(&format!("Bearer {text}"))
    }

    /// Returns the header that passes the address of a forwarded request's client to a node.
    pub fn forwarded_for(&self, peer: IpAddr) -> HeaderValue {
        sensitive(&format!("{} {peer}", self.text))
    }
}

fn sensitive(text: &str) -> HeaderValue {
    // Valid tokens are printable ASCII, so anything else may be replaced by an empty one.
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
pub struct Shared {
    pub secret: Secret,
    pub own: AccessToken,
}

/// Writes the files that the nodes share, before any node is started: the cluster's secret, the access token
/// and the launcher's own token.
pub fn share(
    data: &DataDir,
    manifest: &Manifest,
    token: Option<&AccessToken>,
) -> Result<Shared, String> {
    let running = |path: &Path| -> Vec<RunningNode> {
        let nodes = manifest.nodes.iter().filter_map(|node| {
            let process = Process::adopt("--data-dir", &data.replica(&node.name))?;
            // An `init` that a killed launcher left does not connect to peers.
            let serves = process.was_given("run", Path::new("--name"));
            let has_secret = process.was_given(OPTION, path);
            serves.then(|| RunningNode {
                name: node.name.to_string(),
                pid: process.pid(),
                has_secret,
            })
        });
        nodes.collect()
    };
    let path = data.secret();
    provide(&path, &running(&path))?;
    let path = data.launcher_token();
    provide(&path, &[])?;
    let digits = axon_server::auth::read_private(&path, Token::BYTES_MIN, Token::BYTES_MAX)?;
    let own = String::from_utf8(digits).ok().and_then(|text| Some((Token::new(&text)?, text)));
    let own = own.ok_or_else(|| format!("{} is malformed", path.display()))?;
    let path = data.token();
    let saved = match token {
        Some(token) => replace_file(&path, token.text.as_bytes()),
        // Nodes that an earlier launcher left have read it.
        None => if_exists(std::fs::remove_file(&path)).map(drop),
    };
    saved.map_err(|error| format!("{}: {error}", path.display()))?;
    let secret = access::secret(&data.secret())?;
    Ok(Shared { secret, own: AccessToken::new(own) })
}

/// Checks the secret at `path`, which the nodes are started with, or creates it when no node runs.
fn provide(path: &Path, running: &[RunningNode]) -> Result<(), String> {
    let file = path.display();
    let exists = path.try_exists().map_err(|error| format!("{file}: {error}"))?;
    if exists {
        access::secret(path).map_err(|reason| {
            format!(
                "{reason}. Restore the file from a backup, or stop all nodes and delete the file to generate a \
                 new secret"
            )
        })?;
    }
    let without: Vec<&RunningNode> =
        running.iter().filter(|node| !exists || !node.has_secret).collect();
    if !without.is_empty() {
        let names: Vec<_> = without.iter().map(|node| node.name.as_str()).collect();
        let pids: Vec<_> = without.iter().map(|node| node.pid.to_string()).collect();
        let missing = if exists {
            String::new()
        } else {
            format!("{file} is missing: restore the file from a backup. Or ")
        };
        return Err(format!(
            "{} is running without the cluster secret, so its peers would reject it. {missing}stop the running \
             nodes (kill {}; no data is lost) and restart the launcher",
            names.join(", "),
            pids.join(" ")
        ));
    }
    if !exists {
        replace_file(path, random_digits().as_bytes())
            .map_err(|error| format!("{file}: {error}"))?;
        tracing::info!("generated the secret {file}");
    }
    Ok(())
}

/// A node that runs before the launcher has started any.
#[derive(Debug)]
struct RunningNode {
    /// Its name.
    name: String,
    /// Its process.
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
        let token = AccessToken::new((Token::new(text).unwrap(), text.to_owned()));
        let shown = format!("{token:?} {:?}", token.bearer());
        assert!(!shown.contains("horse"), "{shown}");
    }

    #[test]
    fn a_cluster_gets_a_private_secret_once_and_keeps_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        provide(&path, &[]).unwrap();
        let created = fs::read_to_string(&path).unwrap();
        assert_eq!(created.len(), 64);
        assert!(created.bytes().all(|b| b.is_ascii_hexdigit()));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        provide(&path, &running(true)).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), created);
        assert_ne!(random_digits(), random_digits());
    }

    #[test]
    fn a_missing_secret_is_not_replaced_while_a_node_runs() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        for has_secret in [true, false] {
            let error = provide(&path, &running(has_secret)).unwrap_err();
            for part in ["node1", "kill 42", "is missing"] {
                assert!(error.contains(part), "{error}");
            }
            assert!(!path.exists());
        }
        provide(&path, &[]).unwrap();
        let error = provide(&path, &running(false)).unwrap_err();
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
            let error = provide(&path, &[]).unwrap_err();
            assert_eq!(error.contains("chmod 600"), mode == 0o644, "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }
}
