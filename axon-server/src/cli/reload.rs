//! Reloads the files that may change while a node runs: its secret, its tokens and its
//! certificates. An invited node also renews its [`NodeCredentials`].
//!
//! A file that cannot be used is reported once and changes nothing.

use crate::auth::credentials::NodeCredentials;
use crate::auth::guard::BearerToken;
use crate::cli::args::{ArgsError, ServerSettings, access};
use crate::cli::watched_file::WatchedFile;
use axon_core::Cluster;
use std::convert::Infallible;
use std::time::{Duration, UNIX_EPOCH};
use tokio::signal::unix::Signal;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

/// The pause between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two requests for certificates. It bounds how fast the cluster's secret can be
/// rotated.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// Certificates that are overdue are logged this often.
const WARN_INTERVAL: Duration = Duration::from_hours(1);

/// Reloads the changed files and certificates of a node until the future is dropped. Each of the
/// `hangups` reloads all files.
pub async fn follow(settings: ServerSettings, cluster: Cluster, hangups: Signal) -> Infallible {
    let (sender, renewed) = mpsc::channel(1);
    let credentials = settings.credentials.clone();

    // Two loops, so that a member that does not answer delays no file.
    tokio::select! {
        never = renew_credentials(credentials, &cluster, sender) => never,
        never = watch_files(settings, &cluster, renewed, hangups) => never,
    }
}

/// Keeps asking for current credentials, and sends each new version to `renewed`. Does nothing on a
/// node that was not invited, and so has no `credentials`.
async fn renew_credentials(
    credentials: Option<NodeCredentials>,
    cluster: &Cluster,
    renewed: mpsc::Sender<NodeCredentials>,
) -> Infallible {
    let Some(mut credentials) = credentials else { return std::future::pending().await };
    let mut warned: Option<Instant> = None;

    loop {
        sleep(RENEW_INTERVAL).await;
        match credentials.renew(cluster).await {
            Ok(Some(new)) => {
                credentials = new.clone();
                // The receiver lives as long as this future.
                let _ = renewed.send(new).await;
            }
            Ok(None) => {}
            Err(error) => {
                let has_warned_recently = warned.is_some_and(|at| at.elapsed() < WARN_INTERVAL);
                if credentials.is_renewal_due() && !has_warned_recently {
                    warned = Some(Instant::now());
                    tracing::warn!(
                        "certificate renewal failed (needs a member with --secret-file): {error}"
                    );
                }
            }
        }
    }
}

/// What the blocking thread works on at each check.
struct Reloader {
    settings: ServerSettings,
    cluster: Cluster,
    /// Renewed credentials that are not in use yet.
    renewed: Option<NodeCredentials>,
    /// Credentials that are in use, but not stored yet.
    unstored: Option<Unstored>,
    /// The warnings about the CA bundle and the revocation lists that were logged and still apply.
    client_ca_warnings: Vec<String>,
}

struct Unstored {
    credentials: NodeCredentials,
    /// Whether a failure to store them was logged.
    has_warned: bool,
}

/// Puts changed files and `renewed` credentials into use.
async fn watch_files(
    settings: ServerSettings,
    cluster: &Cluster,
    mut renewed: mpsc::Receiver<NodeCredentials>,
    mut hangups: Signal,
) -> Infallible {
    let mut reloader = Reloader {
        settings,
        cluster: cluster.clone(),
        renewed: None,
        unstored: None,
        client_ca_warnings: Vec::new(),
    };
    loop {
        reloader.report_certificate_expiry();
        reloader.log_client_ca_warnings();

        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            Some(credentials) = renewed.recv() => reloader.renewed = Some(credentials),
            Some(()) = hangups.recv() => {
                tracing::info!("SIGHUP: reloading the secret, the tokens and the certificates");
                reloader.settings.files.mark_changed();
            }
        }

        // The disk may hang, and deriving keys takes a while.
        let check = tokio::task::spawn_blocking(move || {
            reloader.reload_secret();
            reloader.reload_tokens();
            reloader.reload_certificate_files();
            reloader.use_credentials();
            reloader.store_credentials();
            reloader
        });
        reloader = match check.await {
            Ok(reloader) => reloader,
            // The runtime is shutting down.
            Err(_) => return std::future::pending().await,
        };
    }
}

impl Reloader {
    fn report_certificate_expiry(&self) {
        let seconds = self.settings.options.tls.as_ref().and_then(|tls| tls.expires());
        let expires = seconds.map(|seconds| UNIX_EPOCH + Duration::from_secs(seconds));
        self.cluster.set_certificate_expiry(expires);
    }

    /// Logs each warning once: at the start, after a reload, or when a CA expires.
    fn log_client_ca_warnings(&mut self) {
        let Some(tls) = &self.settings.options.tls else { return };

        let warnings = tls.client_ca_warnings();
        for warning in &warnings {
            if !self.client_ca_warnings.contains(warning) {
                tracing::warn!("{warning}");
            }
        }
        self.client_ca_warnings = warnings;
    }

    fn reload_secret(&mut self) {
        let Some(file) = &mut self.settings.files.secret else { return };
        if !file.take_change() {
            return;
        }

        match access::secret(file.path()) {
            Ok(secret) => {
                self.cluster.set_secret(&secret);
                self.settings.set_secret(secret);
                self.renew_certificates("--secret-file");
            }
            Err(error) => tracing::warn!("--secret-file: {error}; the old secret stays in use"),
        }
    }

    fn reload_tokens(&mut self) {
        let ServerSettings { files, options, .. } = &mut self.settings;
        if let (Some(file), Some(token)) = (&mut files.token, &options.token) {
            reload_token("--token-file", file, token);
        }
        if let (Some(file), Some(token)) = (&mut files.launcher_token, &options.launcher_token) {
            reload_token("--launcher-token-file", file, token);
        }
    }

    fn reload_certificate_files(&mut self) {
        // Every file is checked, so that a change to several of them is reloaded only once.
        let files = &mut self.settings.files;
        let mut changed = Vec::new();
        for (flag, file) in [
            ("--tls-cert", &mut files.certificate),
            ("--tls-cert", &mut files.key),
            ("--tls-client-ca", &mut files.client_ca),
            ("--tls-client-crl", &mut files.client_crl),
        ] {
            if file.as_mut().is_some_and(WatchedFile::take_change) {
                changed.push(flag);
            }
        }

        // A certificate and its key are reported as one.
        changed.dedup();
        if !changed.is_empty() {
            self.renew_certificates(&changed.join(", "));
        }
    }

    /// Puts renewed credentials into use. That cannot wait for a full disk, because the next renewal
    /// requires this node to present their key.
    fn use_credentials(&mut self) {
        let Some(credentials) = self.renewed.take() else { return };

        match self.settings.set_credentials(credentials.clone()) {
            Ok(secret) => {
                self.cluster.set_secret(&secret);
                self.unstored = Some(Unstored { credentials, has_warned: false });
            }
            Err(error) => tracing::warn!("{error}; the old certificates stay in use"),
        }
    }

    /// Stores the credentials in use, and then serves HTTPS with them. After a failure, the next
    /// check retries.
    fn store_credentials(&mut self) {
        let Some(unstored) = &mut self.unstored else { return };

        match self.settings.store_credentials(&unstored.credentials) {
            Ok(()) => {
                self.unstored = None;
                self.renew_certificates("this node's certificate");
            }
            Err(error) => {
                if !unstored.has_warned {
                    unstored.has_warned = true;
                    tracing::warn!("{error}; this node's new certificate is not stored yet");
                }
            }
        }
    }

    /// Rebuilds the TLS settings, and logs that `changed` was reloaded.
    fn renew_certificates(&self, changed: &str) {
        match self.settings.renew_certificates() {
            Ok(()) => tracing::info!("reloaded {changed}"),
            Err(error) => tracing::warn!("{error}; the old certificates stay in use"),
        }
    }
}

/// Replaces `token` if its `file`, which `flag` names, has changed.
fn reload_token(flag: &str, file: &mut WatchedFile, token: &BearerToken) {
    if !file.take_change() {
        return;
    }

    match access::token_in_file(file.path()) {
        Ok(new) => {
            token.replace_by(&new);
            tracing::info!("reloaded {flag}");
        }
        Err(ArgsError::Usage(line) | ArgsError::Text(line)) => {
            tracing::warn!("{line}; the old token stays in use");
        }
    }
}
