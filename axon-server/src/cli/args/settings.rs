//! The validated settings: those of the program, and those for core and for the API.

use super::values::{LogFormat, Promotion};
use super::{ArgsError, Layer, access, memory, missing};
use crate::auth::credentials::{Credentials, canonical_host};
use crate::auth::invitation::{Invitation, VALID_FOR_MAX};
use crate::cli::watched_file::WatchedFile;
use crate::net::tls::{Certificates, Tls};
use crate::service::Options;
use crate::wire::{Advertise, HostPort};
use axon_core::Config;
use axon_core::config::{self, History, Limits, Origin, RuntimeChoice, Secret};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// With less, a page of a listing does not fit.
const CLIENT_MEMORY_BYTES_MIN: usize = 64 << 20;

/// The settings of the program.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The listen address of the API.
    pub listen: HostPort,
    /// The listen address for other replicas.
    pub peer_listen: HostPort,
    /// The advertised address, if it differs from the listen addresses.
    advertise: Option<Advertise>,
    /// Whether other machines may connect without a token.
    pub insecure: bool,
    /// The filter of the log.
    pub log: String,
    /// The format of the log.
    pub log_format: LogFormat,
    /// The options of the HTTP server.
    pub options: Options,
    /// How the node gets its credentials, if it has neither these nor the cluster's secret.
    invitation: Option<Invitation>,
    /// The key and the certificates of an invited node.
    pub(crate) credentials: Option<Credentials>,
    /// The files that may change while the node runs.
    pub(crate) files: Files,
    /// The settings of the replica, without the address of its API.
    config: Config,
}

/// Files that may change while a node runs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Files {
    pub(crate) secret: Option<WatchedFile>,
    pub(crate) token: Option<WatchedFile>,
    pub(crate) launcher_token: Option<WatchedFile>,
    pub(crate) certificate: Option<WatchedFile>,
    pub(crate) key: Option<WatchedFile>,
    pub(crate) client_ca: Option<WatchedFile>,
}

impl Files {
    fn of(layer: &Layer) -> Self {
        let watched = |path: &Option<PathBuf>| path.clone().map(WatchedFile::new);
        Self {
            secret: watched(&layer.secret_file),
            token: watched(&layer.token_file),
            launcher_token: watched(&layer.launcher_token_file),
            certificate: watched(&layer.tls_cert),
            key: watched(&layer.tls_key),
            client_ca: watched(&layer.tls_client_ca),
        }
    }
}

/// Returns the addresses on which the API and the replica listen.
fn listen_addresses(layer: &Layer) -> Result<(HostPort, HostPort), ArgsError> {
    let listen = layer.listen.clone().unwrap_or_else(|| HostPort::new("127.0.0.1", 9000));
    let peer_listen = layer.peer_listen.clone().or_else(|| listen.next_port());
    let peer_listen = peer_listen.ok_or_else(|| {
        ArgsError::Usage("--listen has the highest port: set --peer-listen as well".into())
    })?;
    Ok((listen, peer_listen))
}

/// Returns what the replica authenticates with: the given secret, or else the credentials in its data directory.
fn secret(layer: &Layer) -> Result<(Option<Secret>, Option<Credentials>), ArgsError> {
    if let Some(file) = &layer.secret_file {
        return Ok((Some(access::given_secret(file)?), None));
    }
    let credentials =
        layer.data_dir.as_deref().map_or(Ok(None), Credentials::load).map_err(ArgsError::Usage)?;
    let secret =
        credentials.as_ref().map(Credentials::secret).transpose().map_err(ArgsError::Usage)?;
    Ok((secret, credentials))
}

/// Returns the history settings.
fn history(layer: &Layer) -> Result<History, ArgsError> {
    match (layer.history_latest_only, layer.history_bytes, layer.history_age) {
        (Some(true), None, None) => Ok(History::LatestOnly),
        (Some(true), ..) => Err(ArgsError::Usage(
            "--history-latest-only keeps no history: remove --history-bytes and --history-age"
                .into(),
        )),
        (_, bytes, age) => Ok(History::Keep {
            bytes: bytes.unwrap_or(History::BYTES_DEFAULT),
            age: age.map_or(History::AGE_DEFAULT, |span| span.0),
        }),
    }
}

/// Returns how the replica gets into a cluster.
fn origin(layer: &Layer, init: bool) -> Origin {
    let addresses = |list: &[HostPort]| list.iter().map(HostPort::to_string).collect();
    let members = layer.members.as_deref().unwrap_or_default();
    let join = layer.join.as_deref().unwrap_or_default();
    match (members, join) {
        _ if init => Origin::Init(layer.cluster_id),
        _ if layer.join_token.is_some() => {
            Origin::Join(layer.join_token.iter().map(|token| token.peer.to_string()).collect())
        }
        ([], []) => Origin::Resume,
        ([], join) => Origin::Join(addresses(join)),
        (members, _) => Origin::Members(addresses(members)),
    }
}

/// Returns the address for other replicas, if it is not the listen address.
fn peer_advertise(layer: &Layer, peer_listen: &HostPort) -> Option<HostPort> {
    layer.peer_advertise.clone().or_else(|| {
        let Advertise { host, port } = layer.advertise.as_ref()?;
        // After the highest port there is none: fall back to the listen port.
        let next = port.and_then(|port| port.checked_add(1));
        Some(HostPort::new(host, next.unwrap_or(peer_listen.port)))
    })
}

/// Returns the settings of the replica, without the address of its API.
fn replica_config(
    layer: &Layer,
    secret: Option<Secret>,
    peer_listen: &HostPort,
    init: bool,
) -> Result<Config, ArgsError> {
    let defaults = Config::default();
    Ok(Config {
        name: layer.name.clone().ok_or_else(|| missing("name"))?,
        data_dir: Some(layer.data_dir.clone().ok_or_else(|| missing("data-dir"))?),
        listen: Some(peer_listen.to_string()),
        advertise: peer_advertise(layer, peer_listen).map(|address| address.to_string()),
        origin: origin(layer, init),
        replace: layer.replace.unwrap_or(false),
        promotion: match layer.promotion.unwrap_or_default() {
            Promotion::Auto => config::Promotion::Auto,
            Promotion::Manual => config::Promotion::Manual,
            Promotion::Never => config::Promotion::Never,
        },
        limits: Limits {
            key_bytes_max: layer.key_bytes_max.unwrap_or(defaults.limits.key_bytes_max),
            value_bytes_max: layer.value_bytes_max.unwrap_or(defaults.limits.value_bytes_max),
        },
        request_timeout: layer.request_timeout.map_or(defaults.request_timeout, |span| span.0),
        gossip_interval: layer.gossip_interval.map_or(defaults.gossip_interval, |span| span.0),
        log_retention_bytes: layer.log_retention_bytes.unwrap_or(defaults.log_retention_bytes),
        state_cache_bytes: layer.state_cache_bytes.unwrap_or(defaults.state_cache_bytes),
        history: history(layer)?,
        compare_revisions: layer.compare_revisions.unwrap_or(defaults.compare_revisions),
        scrub_bytes_max: layer.scrub_bytes_max.unwrap_or(defaults.scrub_bytes_max),
        scrub_interval: layer.scrub_interval.map_or(defaults.scrub_interval, |span| span.0),
        scrub_bytes_per_second: layer
            .scrub_bytes_per_second
            .unwrap_or(defaults.scrub_bytes_per_second),
        secret,
        disk_reserve_bytes: layer.disk_reserve_bytes.unwrap_or(defaults.disk_reserve_bytes),
        disk_low_bytes: layer.disk_low_bytes.unwrap_or(defaults.disk_low_bytes),
        sync_p99_max: layer.sync_p99_max.map_or(defaults.sync_p99_max, |span| span.0),
        runtime: RuntimeChoice::Callers,
        ..defaults
    })
}

/// Returns the options of the server, without its tokens and certificates.
fn server_options(layer: &Layer, config: &Config) -> Options {
    /// The memory of an idle connection with TLS.
    const CONNECTION_BYTES: usize = 48 << 10;
    let defaults = Options::default();
    let half = || memory::limit().map_or(usize::MAX, |bytes| bytes / 2);
    let fitting = || half().clamp(CLIENT_MEMORY_BYTES_MIN, defaults.client_memory_bytes);
    let client_memory_bytes = layer.client_memory_bytes.unwrap_or_else(fitting);
    let connections = defaults.connections_max.min(client_memory_bytes / 4 / CONNECTION_BYTES);
    Options {
        name: config.name.clone(),
        limits: config.limits,
        connections_max: layer.connections_max.unwrap_or(connections),
        client_memory_bytes,
        advertised_host: layer.advertise.as_ref().map(|advertise| advertise.host.clone()),
        slow_request: layer.slow_request.map_or(defaults.slow_request, |span| span.0),
        access_log: layer.access_log.unwrap_or(defaults.access_log),
        ..defaults
    }
}

impl Settings {
    pub(super) fn from_layer(
        layer: Layer,
        token: Option<OsString>,
        init: bool,
    ) -> Result<Self, ArgsError> {
        let (listen, peer_listen) = listen_addresses(&layer)?;
        let files = Files::of(&layer);
        // `init` does not need it.
        let (secret, credentials) = if init { (None, None) } else { secret(&layer)? };
        let config = replica_config(&layer, secret, &peer_listen, init)?;
        let token = if init {
            None
        } else {
            access::token(layer.token_file.as_deref(), access::TOKEN_VARIABLE, token)?
        };
        let launcher_token = match &layer.launcher_token_file {
            Some(file) if !init => access::token(Some(file), access::TOKEN_VARIABLE, None)?,
            _ => None,
        };
        let options = Options {
            token: token.map(|(token, _)| token),
            launcher_token: launcher_token.map(|(token, _)| token),
            ..server_options(&layer, &config)
        };
        let mut settings = Self {
            invitation: layer.join_token.filter(|_| config.secret.is_none()),
            credentials,
            files,
            listen,
            peer_listen,
            advertise: layer.advertise,
            insecure: layer.insecure.unwrap_or(false),
            log: layer.log.unwrap_or_else(|| "info".into()),
            log_format: layer.log_format.unwrap_or_default(),
            options,
            config,
        };
        settings.check(init).map_err(ArgsError::Usage)?;
        if !init {
            settings.load_certificates().map_err(ArgsError::Usage)?;
        }
        Ok(settings)
    }

    /// Returns where the certificate of the API comes from. Without a secret there is none.
    fn certificates(&self) -> Option<Certificates> {
        let secret = self.config.secret.clone().filter(|_| self.credentials.is_none());
        match (&self.files.certificate, &self.files.key, secret) {
            (Some(certificate), Some(key), secret) => Some(Certificates::Files {
                certificate: certificate.path().to_owned(),
                key: key.path().to_owned(),
                secret,
            }),
            (.., Some(secret)) => {
                let advertised_host = self.options.advertised_host.clone();
                Some(Certificates::Cluster { secret, advertised_host })
            }
            _ => self.credentials.clone().map(|credentials| Certificates::Invited {
                certificate: credentials.certificates.https.0,
                key: credentials.private_key,
            }),
        }
    }

    fn load_certificates(&mut self) -> Result<(), String> {
        if let Some(certificates) = self.certificates() {
            self.options.tls = Some(Arc::new(Tls::new(&certificates, self.client_ca())?));
        }
        Ok(())
    }

    fn client_ca(&self) -> Option<&Path> {
        self.files.client_ca.as_ref().map(WatchedFile::path)
    }

    /// Makes an invitation through the member with these options.
    pub(super) fn invitation(
        layer: &Layer,
        host: Option<&String>,
        valid_for: Duration,
    ) -> Result<Invitation, ArgsError> {
        let (listen, peer_listen) = listen_addresses(layer)?;
        let secret = access::given_secret(
            layer.secret_file.as_ref().ok_or_else(|| missing("secret-file"))?,
        )?;
        let peer = peer_advertise(layer, &peer_listen).unwrap_or(peer_listen);
        let api = layer.advertise.clone().map_or_else(
            || listen.clone(),
            |Advertise { host, port }| HostPort::new(&host, port.unwrap_or(listen.port)),
        );
        if let Some(address) = [&api, &peer].into_iter().find(|it| it.is_wildcard() || it.port == 0)
        {
            return Err(ArgsError::Usage(format!(
                "the new node cannot connect to {address}: use the options with which the member runs, or --advertise"
            )));
        }
        if valid_for > VALID_FOR_MAX {
            return Err(ArgsError::Usage("--valid-for: at most 24h".into()));
        }
        let host = host.map(|host| canonical_host(host));
        Ok(Invitation::new(&secret, api, peer, host.as_deref(), valid_for))
    }

    /// Gets credentials with the invitation, if there is one.
    ///
    /// # Errors
    /// One line. The invitation may be used up then.
    pub async fn accept_invitation(&mut self) -> Result<(), String> {
        let Some(invitation) = self.invitation.take() else { return Ok(()) };
        // Before the invitation is used up.
        self.in_data_dir(Credentials::create_file)?;
        let host = self.advertise.as_ref().map_or(&self.listen.host, |advertise| &advertise.host);
        self.set_credentials(invitation.accept(host.clone()).await?)?;
        self.load_certificates()
    }

    /// Stores new credentials, and returns what the replica authenticates with from now on.
    pub(crate) fn set_credentials(&mut self, credentials: Credentials) -> Result<Secret, String> {
        let secret = credentials.secret()?;
        self.in_data_dir(|directory| credentials.store(directory))?;
        self.credentials = Some(credentials);
        self.set_secret(secret.clone());
        Ok(secret)
    }

    fn in_data_dir<T>(&self, write: impl FnOnce(&Path) -> std::io::Result<T>) -> Result<T, String> {
        let directory = self.config.data_dir.clone().unwrap_or_default();
        write(&directory)
            .map_err(|error| format!("cannot write to {}: {error}", directory.display()))
    }

    pub(crate) fn set_secret(&mut self, secret: Secret) {
        self.config.secret = Some(secret);
    }

    /// Uses the present certificates from the next connection on.
    ///
    /// # Errors
    /// One line, if a file cannot be used. Nothing changes then.
    pub(crate) fn renew_certificates(&self) -> Result<(), String> {
        let (Some(tls), Some(certificates)) = (&self.options.tls, self.certificates()) else {
            return Ok(());
        };
        tls.set(&certificates, self.client_ca())
    }

    /// Validates the settings and their combinations. The error is one line.
    fn check(&self, init: bool) -> Result<(), String> {
        let Self { listen, peer_listen, config, options, .. } = self;
        config
            .validate()
            .map_err(|error| format!("--{}: {}", error.setting.replace('_', "-"), error.reason))?;
        if options.connections_max == 0 {
            return Err("--connections-max: must be at least 1".into());
        }
        if options.client_memory_bytes < CLIENT_MEMORY_BYTES_MIN {
            return Err(format!(
                "--client-memory-bytes: must be at least {CLIENT_MEMORY_BYTES_MIN}"
            ));
        }
        if init {
            return Ok(());
        }
        if listen == peer_listen && listen.port != 0 {
            return Err(format!(
                "--listen and --peer-listen are both {listen}: use different ports"
            ));
        }
        // A guessed name would spread to the whole cluster, and the mistake would show only at the next
        // election.
        let addresses =
            [(listen, self.advertise.is_none()), (peer_listen, config.advertise.is_none())];
        let unreachable = |(address, alone): &(&HostPort, bool)| *alone && address.is_wildcard();
        if let Some((wildcard, _)) = addresses.into_iter().find(unreachable) {
            return Err(format!(
                "{wildcard} is a wildcard to which nobody can connect: set --advertise HOST, the name or \
                 address at which others reach this node"
            ));
        }
        if !self.insecure && options.token.is_none() && !listen.is_loopback() {
            return Err(format!(
                "anyone who can connect to {listen} could read and change all data: use --token-file FILE \
                 (created with openssl rand -hex 32), listen on 127.0.0.1 (--listen), or allow it with \
                 --insecure"
            ));
        }
        if config.secret.is_some() || self.invitation.is_some() {
            return Ok(());
        }
        if self.files.client_ca.is_some() && self.files.certificate.is_none() {
            return Err("--tls-client-ca: clients show certificates with HTTPS only: use --secret-file or --tls-cert as \
                        well".into());
        }
        if !peer_listen.is_loopback() {
            return Err(format!(
                "anyone who can connect to {peer_listen} could join the cluster: use --secret-file FILE \
                 (created with openssl rand -hex 32, the same for every member), or listen on 127.0.0.1 \
                 (--peer-listen)"
            ));
        }
        if !listen.is_loopback() && self.files.certificate.is_none() {
            return Err(format!(
                "clients on other machines connect to {listen} with HTTPS: use --secret-file FILE (created with \
                 openssl rand -hex 32, the same for every member), from which the node makes its certificate, or \
                 --tls-cert and --tls-key"
            ));
        }
        if options.token.is_some() {
            return Err(format!(
                "the token alone protects nothing, because every program of this machine could join the cluster \
                 at {peer_listen}: use --secret-file FILE as well (created with openssl rand -hex 32, the same \
                 for every member)"
            ));
        }
        Ok(())
    }

    /// Returns the settings of the replica. The API listens on `api_port`.
    #[must_use]
    pub fn config(&self, api_port: u16) -> Config {
        let (host, port) = match &self.advertise {
            Some(Advertise { host, port }) => (host, port.unwrap_or(api_port)),
            None => (&self.listen.host, api_port),
        };
        Config { api_address: format!("{host}:{port}"), ..self.config.clone() }
    }
}
