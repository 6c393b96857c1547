//! Reloads the files that may change while a node runs: its secret, its tokens and its
//! certificates. An invited node also renews its [`NodeCredentials`].
//!
//! A file that cannot be used changes nothing, so what was revoked in it stays valid. Therefore it
//! is a critical finding, and is read at every check, until it can be used.

use crate::auth::credentials::NodeCredentials;
use crate::cli::archive;
use crate::cli::args::{ServerSettings, access, rename_settings};
use crate::cli::watched_file::WatchedFile;
use axon_core::Cluster;
use axon_core::serve::{Names, run_flag};
use std::collections::BTreeMap;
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

/// Names all files of the TLS settings, which are loaded together.
const CERTIFICATES: &str = "the certificates";

/// Reloads the changed files and certificates of a node until the future is dropped. Each of the
/// `hangups`, if the node handles that signal, reloads all files.
pub async fn follow(
    settings: ServerSettings,
    cluster: Cluster,
    hangups: Option<Signal>,
) -> Infallible {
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
                    let flag = run_flag("secret-file");
                    tracing::warn!(
                        "certificate renewal failed (needs a member with {flag}): {error}"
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
    refused: RefusedFiles,
}

/// The reasons why files cannot be used, by their flags.
#[derive(Default)]
struct RefusedFiles(BTreeMap<&'static str, String>);

impl RefusedFiles {
    /// Reports whether the `file` of `flag` has to be read.
    fn is_due(&self, flag: &str, file: &mut WatchedFile) -> bool {
        file.take_change() || self.0.contains_key(flag)
    }

    /// Records the result of reading the file of `flag`, and logs a new error.
    fn record<T>(&mut self, flag: &'static str, result: Result<T, String>) -> Option<T> {
        let before = self.0.remove(flag);
        let record_error = |error| {
            let reason = format!("cannot reload {flag}: {error}");
            let reason = rename_settings(&reason, &Names::current());
            if before.as_ref() != Some(&reason) {
                tracing::warn!("{reason}; the old content stays in use");
            }
            self.0.insert(flag, reason);
        };
        result.map_err(record_error).ok()
    }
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
    mut hangups: Option<Signal>,
) -> Infallible {
    let mut reloader = Reloader {
        settings,
        cluster: cluster.clone(),
        renewed: None,
        unstored: None,
        client_ca_warnings: Vec::new(),
        refused: RefusedFiles::default(),
    };
    loop {
        reloader.report_certificate_expiry();
        reloader.log_client_ca_warnings();
        cluster.set_refused_files(reloader.refused.0.values().cloned().collect());

        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            Some(credentials) = renewed.recv() => reloader.renewed = Some(credentials),
            Some(()) = async { hangups.as_mut()?.recv().await } => {
                tracing::info!("SIGHUP: reloading the secret, the tokens and the certificates");
                reloader.settings.files.mark_changed();
            }
        }

        // The disk may hang, and deriving keys takes a while.
        let check = tokio::task::spawn_blocking(move || {
            reloader.reload_secret();
            reloader.reload_tokens();
            reloader.reload_certificate_files();
            reloader.check_archive_key();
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
                tracing::warn!("{}", rename_settings(warning, &Names::current()));
            }
        }
        self.client_ca_warnings = warnings;
    }

    fn reload_secret(&mut self) {
        const FLAG: &str = "--secret-file";

        if let Some(file) = &mut self.settings.files.secret
            && self.refused.is_due(FLAG, file)
            && let Some(secret) = self.refused.record(FLAG, access::secret(file.path()))
        {
            self.cluster.set_secret(&secret);
            self.settings.set_secret(secret);
            self.renew_certificates(FLAG);
        }
    }

    fn reload_tokens(&mut self) {
        let ServerSettings { files, options, .. } = &mut self.settings;
        for (flag, file, token) in [
            ("--token-file", &mut files.token, &options.token),
            ("--launcher-token-file", &mut files.launcher_token, &options.launcher_token),
        ] {
            if let (Some(file), Some(token)) = (file, token)
                && self.refused.is_due(flag, file)
                && let Some((new, _)) =
                    self.refused.record(flag, access::token_in_file(file.path()))
            {
                token.replace_by(&new);
                tracing::info!("reloaded {flag}");
            }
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
        } else if self.refused.0.contains_key(CERTIFICATES) {
            self.renew_certificates(CERTIFICATES);
        }
    }

    /// Finds a damaged key while the running node still has the right one.
    fn check_archive_key(&mut self) {
        const FLAG: &str = "--archive-key-file";

        if let Some(file) = &mut self.settings.files.archive_key
            && self.refused.is_due(FLAG, file)
        {
            let without_flag = |error: String| error.replacen(&format!("{FLAG}: "), "", 1);
            self.refused.record(FLAG, archive::key(file.path()).map_err(without_flag));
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
    fn renew_certificates(&mut self, changed: &str) {
        if self.refused.record(CERTIFICATES, self.settings.renew_certificates()).is_some() {
            tracing::info!("reloaded {changed}");
        }
    }
}
