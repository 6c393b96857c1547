//! Reloads files that change while a node runs: its secret, its token and its certificates. An invited node also
//! renews its [`Credentials`].
//!
//! A file that cannot be used is reported once and changes nothing.

use crate::auth::credentials::Credentials;
use crate::cli::args::{ArgsError, Settings, access};
use axon_core::Cluster;
use std::convert::Infallible;
use std::time::{Duration, UNIX_EPOCH};
use tokio::signal::unix::Signal;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

/// The pause between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two requests for certificates. It bounds how fast the cluster's secret can be replaced.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// Certificates that are overdue are logged this often.
const WARN_INTERVAL: Duration = Duration::from_hours(1);

/// Reloads the changed files and certificates of a node, and all files at each of the `hangups`, until the future is
/// dropped.
pub async fn follow(settings: Settings, cluster: Cluster, hangups: Signal) -> Infallible {
    let (sender, renewed) = mpsc::channel(1);
    let credentials = settings.credentials.clone();
    tokio::select! {
        never = renew(credentials, &cluster, sender) => never,
        never = check(settings, &cluster, renewed, hangups) => never,
    }
}

/// Sends each new version of the credentials. Separate, so that a member that does not answer delays no file.
async fn renew(
    credentials: Option<Credentials>,
    cluster: &Cluster,
    renewed: mpsc::Sender<Credentials>,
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
            Err(error)
                if credentials.is_due()
                    && warned.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) =>
            {
                warned = Some(Instant::now());
                tracing::warn!(
                    "certificate renewal failed (needs a member with --secret-file): {error}"
                );
            }
            _ => {}
        }
    }
}

async fn check(
    mut settings: Settings,
    cluster: &Cluster,
    mut renewed: mpsc::Receiver<Credentials>,
    mut hangups: Signal,
) -> Infallible {
    // Credentials that are not stored yet, and whether that was reported.
    let mut pending = None;
    loop {
        let expires = settings.options.tls.as_ref().and_then(|tls| tls.expires());
        cluster.set_certificate_expiry(
            expires.map(|seconds| UNIX_EPOCH + Duration::from_secs(seconds)),
        );

        tokio::select! {
            () = sleep(INTERVAL) => {}
            Some(credentials) = renewed.recv() => pending = Some((credentials, false)),
            Some(()) = hangups.recv() => {
                tracing::info!("SIGHUP: reloading the secret, the tokens and the certificates");
                settings.files.forget();
            }
        }
        let cluster = cluster.clone();
        // The disk may hang, and deriving keys takes a while.
        let check = tokio::task::spawn_blocking(move || {
            reload(&mut settings, &cluster);
            pending
                .take_if(|(new, reported)| use_credentials(&mut settings, &cluster, new, reported));
            (settings, pending)
        });
        match check.await {
            Ok(checked) => (settings, pending) = checked,
            // The runtime is shutting down.
            Err(_) => return std::future::pending().await,
        }
    }
}

/// Returns whether the credentials are stored and in use.
fn use_credentials(
    settings: &mut Settings,
    cluster: &Cluster,
    new: &Credentials,
    reported: &mut bool,
) -> bool {
    match settings.set_credentials(new.clone()) {
        Ok(secret) => {
            cluster.set_secret(&secret);
            renew_certificates(settings, "this node's certificate");
            true
        }
        Err(error) => {
            if !std::mem::replace(reported, true) {
                tracing::warn!("{error}; the old certificates stay in use");
            }
            false
        }
    }
}

fn reload(settings: &mut Settings, cluster: &Cluster) {
    if let Some(file) = &mut settings.files.secret
        && file.has_changed()
    {
        match access::secret(file.path()) {
            Ok(secret) => {
                cluster.set_secret(&secret);
                settings.set_secret(secret);
                renew_certificates(settings, "--secret-file");
            }
            Err(error) => tracing::warn!("--secret-file: {error}; the old secret stays in use"),
        }
    }
    let (files, options) = (&mut settings.files, &settings.options);
    for (option, file, current) in [
        ("--token-file", &mut files.token, &options.token),
        ("--launcher-token-file", &mut files.launcher_token, &options.launcher_token),
    ] {
        let (Some(file), Some(current)) = (file, current) else { continue };
        if !file.has_changed() {
            continue;
        }
        match access::token(Some(file.path()), access::TOKEN_VARIABLE, None) {
            Ok(Some((token, _))) => {
                current.replace_by(&token);
                tracing::info!("reloaded {option}");
            }
            Ok(None) => {}
            Err(ArgsError::Usage(line) | ArgsError::Text(line)) => {
                tracing::warn!("{line}; the old token stays in use");
            }
        }
    }
    // Every file is checked, so that one change is reloaded once.
    let files = &mut settings.files;
    let certificates = [&mut files.certificate, &mut files.key, &mut files.client_ca];
    let changed =
        certificates.into_iter().flatten().filter_map(|file| file.has_changed().then_some(()));
    if changed.count() > 0 {
        renew_certificates(settings, "--tls-cert");
    }
}

fn renew_certificates(settings: &Settings, option: &str) {
    match settings.renew_certificates() {
        Ok(()) => tracing::info!("reloaded {option}"),
        Err(error) => tracing::warn!("{error}; the old certificates stay in use"),
    }
}
