//! `migrate`: moves a running etcd to Axon and back, with its revisions.
//!
//! A migration goes through these phases, which Axon records:
//!
//! 1. `Copying`: Axon loads etcd's snapshot up to the start revision, at which etcd was
//!    compacted.
//! 2. `Following`: Axon replays etcd's revisions, while the clients still write to etcd.
//! 3. `Switched`: the clients write to Axon. `migrate back` replays its revisions in etcd, so that
//!    `switch --back` can return to the second phase. That rollback window closes once etcd can
//!    no longer follow. After that, only `migrate export` leads to etcd.
//!
//! Each module uses only those above it:
//!
//! | module | |
//! |---|---|
//! | `client`, `fence`, `etcd`, `snapshot` | connections to etcd, its calls, and its snapshot |
//! | `deadline_leases` | the deadlines of keys, as leases of etcd |
//! | `mirror` | keeps one store equal to another, in either direction |
//! | `axon_side`, `etcd_side` | each store as the source and as the target of that |
//! | `authentication` | compares the authentication settings of both stores |
//! | `check`, `copy`, `back`, `switch`, `status`, `prefix`, `export` | the commands |
//!
//! The rules for what Axon takes are in [`axon_core::migration`].

mod authentication;
mod axon_side;
mod back;
mod check;
mod client;
mod copy;
mod deadline_leases;
mod etcd;
mod etcd_side;
mod export;
mod fence;
mod mirror;
mod prefix;
mod scan;
mod snapshot;
mod status;
mod switch;

use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use crate::terminal;
use crate::values::{counted, size};
use axon_core::Revision;
use axon_core::migration::Step;
use axon_core::serve::{CaBundle, CertificatePurpose};
use axon_server::cli::input::split_list;
use axon_server::etcd::AuthenticateRequest;
use axon_server::wire::migration::MigrationPhase;
use clap::{Args, Subcommand};
use client::{EtcdTls, GrpcClient};
use etcd::Etcd;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tonic::transport::{ClientTlsConfig, Identity};

/// Migrate a running etcd cluster to Axon, roll back, or export to a new etcd cluster
///
/// Revisions, versions, leases, roles, users and passwords are preserved, so you don't have to
/// restart your clients. Start `copy --back` and leave it running. When you are ready, run `switch`
/// in another terminal. You need the root role in etcd and all permissions in Axon.
#[derive(Args)]
pub struct MigrateArgs {
    #[command(subcommand)]
    command: MigrateCommand,
    #[command(flatten)]
    source: EtcdOptions,
}

#[derive(Subcommand)]
enum MigrateCommand {
    /// Check for problems that would prevent a migration, without changing anything
    Check,
    /// Copy etcd's data into a new cluster and keep it in sync until the switch
    ///
    /// Until the switch, Axon only serves local reads and doesn't expire leases. If the command is
    /// interrupted, run it again to resume.
    Copy {
        /// After the switch, continue with `axon migrate back`
        #[arg(long)]
        back: bool,
    },
    /// Show which store is accepting writes and how far behind the other is
    ///
    /// Then compares all keys, and fails if the stores have diverged.
    Status,
    Switch(switch::Switch),
    /// Replicate Axon's writes to etcd so that you can roll back with `switch --back`
    ///
    /// This command also keeps etcd's leases alive. If it isn't running, the rollback window closes
    /// permanently as soon as a lease with keys expires in etcd, or Axon compacts a revision that
    /// etcd hasn't received. After that, use `axon migrate export` to return to etcd.
    Back,
    /// Stop following etcd and accept writes, keeping the data copied so far. etcd's users are not
    /// copied
    Abort(Consent),
    Prefix(prefix::Prefix),
    Export(export::EtcdExportArgs),
}

#[derive(Args)]
#[command(next_help_heading = "Options for etcd", about = None, long_about = None)]
struct EtcdOptions {
    /// The etcd endpoints, as HOST:PORT or https://HOST:PORT
    #[arg(long, global = true, value_name = "ADDRESS,...", value_delimiter = ',')]
    #[arg(env = "ETCDCTL_ENDPOINTS", hide_env_values = true)]
    etcd: Vec<String>,
    /// etcd's CA certificate, in PEM format
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "ETCDCTL_CACERT",
        hide_env_values = true
    )]
    etcd_ca: Option<PathBuf>,
    /// A client certificate for etcd, in PEM format
    #[arg(long, global = true, value_name = "FILE", env = "ETCDCTL_CERT", hide_env_values = true)]
    etcd_cert: Option<PathBuf>,
    /// The private key for --etcd-cert
    #[arg(long, global = true, value_name = "FILE", env = "ETCDCTL_KEY", hide_env_values = true)]
    etcd_key: Option<PathBuf>,
    /// The etcd user to sign in as: USER or USER:PASSWORD
    #[arg(long, global = true, value_name = "USER", env = "ETCDCTL_USER", hide_env_values = true)]
    etcd_user: Option<String>,
    /// Read the etcd password from a file (- for standard input) instead of ETCDCTL_PASSWORD or a
    /// prompt
    #[arg(long, global = true, value_name = "FILE")]
    etcd_password_file: Option<PathBuf>,
    /// The directory in which to store etcd's snapshot temporarily
    #[arg(long, global = true, value_name = "DIR", default_value = ".")]
    snapshot_dir: PathBuf,
}

impl MigrateArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let Self { command, source } = self;
        let directory = &source.snapshot_dir;

        match command {
            MigrateCommand::Check => check(&source.connect()?, axon, directory).await,
            MigrateCommand::Copy { back } => {
                let etcd = source.connect()?;
                copy::run(&etcd, axon, directory).await?;
                if back { back::run(&etcd, axon).await } else { Ok(()) }
            }
            MigrateCommand::Status => status::run(&source.connect()?, axon).await,
            MigrateCommand::Switch(switch) => switch.run(&source.connect()?, axon, directory).await,
            MigrateCommand::Back => back::run(&source.connect()?, axon).await,
            MigrateCommand::Abort(consent) => abort(axon, &consent).await,
            MigrateCommand::Prefix(prefix) => prefix.run(&source.connect()?, axon).await,
            MigrateCommand::Export(export) => export.run(axon).await,
        }
    }
}

impl EtcdOptions {
    fn connect(&self) -> Result<Etcd> {
        if self.etcd.iter().all(|list| split_list(list).next().is_none()) {
            let text = "no etcd endpoints were specified";
            return Err(FailureCode::Usage
                .because(text)
                .hint("pass --etcd, or set ETCDCTL_ENDPOINTS"));
        }

        let endpoints: Vec<String> = split_list(&self.etcd.join(",")).map(Into::into).collect();
        let mut client = GrpcClient::new(&endpoints, self.tls()?.as_ref(), self.login()?)?;
        if let (Some(ca), Some(_)) = (&self.etcd_ca, &self.etcd_cert) {
            let anonymous = GrpcClient::new(&endpoints, Some(&tls_with_ca(ca)?), None)?;
            client.without_certificate = Some(Arc::new(anonymous));
        }
        Ok(Etcd::new(client))
    }

    fn tls(&self) -> Result<Option<EtcdTls>> {
        match (&self.etcd_ca, &self.etcd_cert, &self.etcd_key) {
            (None, None, None) => Ok(None),
            (Some(ca), None, None) => tls_with_ca(ca).map(Some),
            (Some(ca), Some(cert), Some(key)) => {
                let config = ClientTlsConfig::new().identity(read_identity(cert, key)?);
                Ok(Some(EtcdTls { config, ..tls_with_ca(ca)? }))
            }
            _ => Err(FailureCode::Usage.because(
                "--etcd-cert and --etcd-key must be used together, and require --etcd-ca",
            )),
        }
    }

    fn login(&self) -> Result<Option<AuthenticateRequest>> {
        let Some(user) = &self.etcd_user else { return Ok(None) };
        if let Some((name, password)) = user.split_once(':') {
            return Ok(Some(AuthenticateRequest { name: name.into(), password: password.into() }));
        }

        let password = match (&self.etcd_password_file, std::env::var("ETCDCTL_PASSWORD")) {
            (None, Ok(password)) => password,
            (file, _) => terminal::password(file.as_deref(), &format!("etcd password for {user}"))?,
        };
        Ok(Some(AuthenticateRequest { name: user.clone(), password }))
    }
}

fn read_identity(certificate: &Path, key: &Path) -> Result<Identity> {
    let certificate = terminal::read_pem(certificate)?;
    let key = terminal::read_pem(key)?;

    // tonic's own errors would not name the cause.
    let checked = certificate.certificates().and_then(|chain| key.certified_key(chain));
    checked.map_err(|reason| FailureCode::Usage.because(format!("--etcd-cert: {reason}")))?;
    Ok(Identity::from_pem(certificate.encode(), key.encode()))
}

/// Returns TLS settings that trust the CA in `file`.
fn tls_with_ca(file: &Path) -> Result<EtcdTls> {
    let ca = CaBundle::new(&terminal::read_pem(file)?, CertificatePurpose::ServerAuth)
        .map_err(|reason| FailureCode::Usage.because(format!("--etcd-ca: {reason}")))?;
    Ok(EtcdTls { ca: Arc::new(ca), config: ClientTlsConfig::new() })
}

async fn check(etcd: &Etcd, axon: &Axon, directory: &Path) -> Result {
    let status = axon.migration().await?;
    if status.phase == MigrationPhase::None && status.revision > Revision::INITIAL {
        return Err(check::not_empty(status.revision));
    }

    let snapshot = snapshot::download_temporary(etcd, directory).await?;
    check::check(&snapshot, etcd, axon).await?;

    let users = snapshot.accounts()?.users.len() as u64;
    let leases = snapshot.leases()?.len() as u64;
    let words = format!(
        "ready to migrate: {} up to revision {}, {} and {}",
        size(snapshot.bytes()),
        snapshot.revision(),
        counted(leases, "lease"),
        counted(users, "user")
    );
    axon.done(&json!({ "revision": snapshot.revision(), "leases": leases, "users": users }), words)
}

async fn abort(axon: &Axon, consent: &Consent) -> Result {
    let keys = match axon.migration().await?.phase {
        MigrationPhase::Copying => "only some of etcd's keys",
        MigrationPhase::Following => "etcd's keys",
        MigrationPhase::None | MigrationPhase::Switched => {
            return axon
                .done(&json!({ "primary": "axon" }), "Axon is not following an etcd cluster");
        }
    };

    let action = format!("stop following etcd and accept writes with {keys}");
    if !consent.confirm(axon, action).await? {
        return Ok(());
    }
    axon.migrate(Step::Abort).await?;

    let revision = axon.migration().await?.revision;
    let words =
        format!("Axon is accepting writes as of revision {revision}; etcd's users were not copied");
    axon.done(&json!({ "primary": "axon", "revision": revision }), words)
}
