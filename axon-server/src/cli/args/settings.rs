//! The validated settings: those of the program, and those for core and for the API.

use super::syntax::{format_duration, format_size};
use super::values::{LogFormat, Values};
use super::{ArgsError, access, missing};
use crate::auth::credentials::{Credentials, canonical_host};
use crate::auth::invitation::{Invitation, VALID_FOR_MAX};
use crate::cli::watched_file::WatchedFile;
use crate::net::tls::{Certificates, Tls, TlsVersion};
use crate::service::Options;
use crate::wire::{Advertise, HostPort};
use axon_core::archive::Archive;
use axon_core::config::{History, Origin, Promotion, RuntimeChoice, Secret};
use axon_core::{Cluster, Config};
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
    /// Whether the replica leaves its cluster when the node is stopped.
    pub leave_on_stop: bool,
    /// The archive, if any.
    pub archive: Option<Archive>,
    /// The filter of the log.
    pub log: String,
    /// The format of the log.
    pub log_format: LogFormat,
    tls_version_min: TlsVersion,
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
    fn of(values: &Values) -> Self {
        let watched = |path: &Option<PathBuf>| path.clone().map(WatchedFile::new);
        Self {
            secret: watched(&values.secret_file),
            token: watched(&values.token_file),
            launcher_token: watched(&values.launcher_token_file),
            certificate: watched(&values.tls_cert),
            key: watched(&values.tls_key),
            client_ca: watched(&values.tls_client_ca),
        }
    }

    /// Lets all of them count as changed.
    pub(crate) fn forget(&mut self) {
        let Self { secret, token, launcher_token, certificate, key, client_ca } = self;
        let files = [secret, token, launcher_token, certificate, key, client_ca];
        files.into_iter().flatten().for_each(WatchedFile::forget);
    }
}

/// Returns the addresses on which the API and the replica listen.
fn listen_addresses(values: &Values) -> Result<(HostPort, HostPort), ArgsError> {
    let listen = values.listen.clone();
    let peer_listen = values.peer_listen.clone().or_else(|| listen.next_port());
    let peer_listen = peer_listen.ok_or_else(|| {
        ArgsError::Usage("the peer port cannot be derived from --listen: set --peer-listen".into())
    })?;
    Ok((listen, peer_listen))
}

/// Returns what the replica authenticates with: the given secret, or else the credentials in its data directory.
fn secret(values: &Values) -> Result<(Option<Secret>, Option<Credentials>), ArgsError> {
    if let Some(file) = &values.secret_file {
        return Ok((Some(access::given_secret(file)?), None));
    }
    let credentials = values
        .config
        .data_dir
        .as_deref()
        .map_or(Ok(None), Credentials::load)
        .map_err(ArgsError::Usage)?;
    let secret =
        credentials.as_ref().map(Credentials::secret).transpose().map_err(ArgsError::Usage)?;
    Ok((secret, credentials))
}

/// Returns the history settings.
fn history(values: &Values) -> Result<History, ArgsError> {
    if !values.history_latest_only {
        return Ok(History::Keep { bytes: values.history_bytes, age: values.history_age });
    }
    if values.given.contains("history-bytes") || values.given.contains("history-age") {
        return Err(ArgsError::Usage(
            "--history-latest-only keeps no history: remove --history-bytes and --history-age"
                .into(),
        ));
    }
    Ok(History::LatestOnly)
}

/// Returns how the replica gets into a cluster.
fn origin(values: &Values, init: bool) -> Origin {
    let addresses = |list: &[HostPort]| list.iter().map(HostPort::to_string).collect();
    match (&values.join_token, &values.members[..], &values.join[..]) {
        _ if init => Origin::Init(values.cluster_id),
        (Some(invitation), ..) => Origin::Join(vec![invitation.peer.to_string()]),
        (None, [], []) => Origin::Resume,
        (None, [], join) => Origin::Join(addresses(join)),
        (None, members, _) => Origin::Members(addresses(members)),
    }
}

/// Returns the address for other replicas, if it is not the listen address.
fn peer_advertise(values: &Values, peer_listen: &HostPort) -> Option<HostPort> {
    values.peer_advertise.clone().or_else(|| {
        let Advertise { host, port } = values.advertise.as_ref()?;
        // After the highest port there is none: fall back to the listen port.
        let next = port.and_then(|port| port.checked_add(1));
        Some(HostPort::new(host, next.unwrap_or(peer_listen.port)))
    })
}

/// Returns the settings of the replica, without the address of its API.
fn replica_config(
    values: &Values,
    secret: Option<Secret>,
    peer_listen: &HostPort,
    init: bool,
) -> Result<Config, ArgsError> {
    let mut config = values.config.clone();
    config.name = values.name.clone().ok_or_else(|| missing("name"))?;
    config.data_dir.as_ref().ok_or_else(|| missing("data-dir"))?;
    config.listen = Some(peer_listen.to_string());
    config.advertise = peer_advertise(values, peer_listen).map(|address| address.to_string());
    config.origin = origin(values, init);
    config.history = history(values)?;
    if values.read_replica {
        config.promotion = Promotion::Never;
    }
    config.secret = secret;
    config.runtime = RuntimeChoice::Callers;
    Ok(config)
}

/// Returns the options of the server, without its tokens and certificates.
fn server_options(values: &Values, config: &Config) -> Options {
    /// The memory of an idle connection with TLS.
    const CONNECTION_BYTES: usize = 48 << 10;

    // Without --advertise, clients are told the host of --listen.
    let advertised =
        values.advertise.as_ref().map_or(&values.listen.host, |advertise| &advertise.host);
    let mut options = Options { name: config.name.clone(), ..values.options.clone() };
    options.public_hosts.insert(0, advertised.clone());

    if !values.given.contains("client-memory-bytes") {
        let half = axon_core::config::memory_limit().map_or(usize::MAX, |bytes| bytes / 2);
        options.client_memory_bytes =
            half.clamp(CLIENT_MEMORY_BYTES_MIN, options.client_memory_bytes);
    }
    if !values.given.contains("connections-max") {
        let fitting = options.client_memory_bytes / 4 / CONNECTION_BYTES;
        options.connections_max = options.connections_max.min(fitting);
    }
    options
}

impl Settings {
    pub(super) fn new(
        values: Values,
        token: Option<OsString>,
        init: bool,
    ) -> Result<Self, ArgsError> {
        let (listen, peer_listen) = listen_addresses(&values)?;
        let files = Files::of(&values);
        // `init` does not need it.
        let (secret, credentials) = if init { (None, None) } else { secret(&values)? };
        let config = replica_config(&values, secret, &peer_listen, init)?;
        let token = if init {
            None
        } else {
            access::token(values.token_file.as_deref(), access::TOKEN_VARIABLE, token)?
        };
        let launcher_token = match &values.launcher_token_file {
            Some(file) if !init => access::token(Some(file), access::TOKEN_VARIABLE, None)?,
            _ => None,
        };
        let options = Options {
            token: token.map(|(token, _)| token),
            launcher_token: launcher_token.map(|(token, _)| token),
            ..server_options(&values, &config)
        };
        let mut settings = Self {
            archive: if init { None } else { values.archive().map_err(ArgsError::Usage)? },
            invitation: values.join_token.filter(|_| config.secret.is_none()),
            credentials,
            files,
            listen,
            peer_listen,
            advertise: values.advertise,
            leave_on_stop: values.leave_on_stop,
            log: values.log,
            log_format: values.log_format,
            options,
            tls_version_min: values.tls_version_min,
            config,
        };
        settings.check(init).map_err(ArgsError::Usage)?;
        if !init {
            settings.load_certificates().map_err(ArgsError::Usage)?;
            if settings.files.client_ca.is_some() {
                settings.options.require_credentials();
            }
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
                Some(Certificates::Cluster { secret, hosts: self.options.public_hosts.clone() })
            }
            _ => self.credentials.clone().map(|credentials| Certificates::Invited {
                certificate: credentials.certificates.https.0,
                key: credentials.private_key,
            }),
        }
    }

    fn load_certificates(&mut self) -> Result<(), String> {
        if let Some(certificates) = self.certificates() {
            self.options.tls =
                Some(Arc::new(Tls::new(&certificates, self.client_ca(), self.tls_version_min)?));
        }
        Ok(())
    }

    fn client_ca(&self) -> Option<&Path> {
        self.files.client_ca.as_ref().map(WatchedFile::path)
    }

    /// Makes an invitation through the member with these options.
    pub(super) fn invitation(
        values: &Values,
        host: Option<&String>,
        valid_for: Duration,
    ) -> Result<Invitation, ArgsError> {
        let (listen, peer_listen) = listen_addresses(values)?;
        let secret = access::given_secret(
            values.secret_file.as_ref().ok_or_else(|| missing("secret-file"))?,
        )?;
        let peer = peer_advertise(values, &peer_listen).unwrap_or(peer_listen);
        let api = values.advertise.clone().map_or_else(
            || listen.clone(),
            |Advertise { host, port }| HostPort::new(&host, port.unwrap_or(listen.port)),
        );
        if let Some(address) = [&api, &peer].into_iter().find(|it| it.is_wildcard() || it.port == 0)
        {
            return Err(ArgsError::Usage(format!(
                "the new node cannot connect to {address}: pass the member's own settings, or --advertise"
            )));
        }
        if valid_for > VALID_FOR_MAX {
            let max = format_duration(VALID_FOR_MAX);
            return Err(ArgsError::Usage(format!("--valid-for: must be at most {max}")));
        }
        let host = host.map(|host| canonical_host(host));
        Ok(Invitation::new(&secret, api, peer, host.as_deref(), valid_for))
    }

    /// Gets credentials with the invitation, if there is one.
    ///
    /// # Errors
    /// One line. The invitation may have been redeemed.
    pub async fn accept_invitation(&mut self) -> Result<(), String> {
        let Some(invitation) = self.invitation.take() else { return Ok(()) };
        // Before the invitation is redeemed.
        if let Some(directory) = &self.config.data_dir {
            Cluster::check_data_dir(directory).map_err(|error| error.to_string())?;
        }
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

    /// Uses the current certificates from the next connection on.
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
        if options.client_memory_bytes < CLIENT_MEMORY_BYTES_MIN {
            let min = format_size(CLIENT_MEMORY_BYTES_MIN as u64);
            return Err(format!("--client-memory-bytes: must be at least {min}"));
        }
        if options.connections_max == 0 {
            return Err("--connections-max: must be at least 1".into());
        }
        if init {
            return Ok(());
        }
        if self.files.certificate.is_some() != self.files.key.is_some() {
            return Err("--tls-cert and --tls-key must be set together".into());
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
                "{wildcard} is a wildcard address: set --advertise HOST, the name or \
                 address at which others reach this node"
            ));
        }
        let has_credentials = options.token.is_some() || self.files.client_ca.is_some();
        if !options.insecure && !has_credentials && !listen.is_loopback() {
            return Err(format!(
                "anyone who can connect to {listen} could read and change all data: use --token-file FILE \
                 (generated with openssl rand -hex 32), listen on 127.0.0.1 (--listen), or allow it with \
                 --insecure"
            ));
        }
        if config.secret.is_some() || self.invitation.is_some() {
            return Ok(());
        }
        if self.files.client_ca.is_some() && self.files.certificate.is_none() {
            return Err("--tls-client-ca: client certificates require TLS: use --secret-file or --tls-cert as \
                        well".into());
        }
        if !peer_listen.is_loopback() {
            return Err(format!(
                "anyone who can connect to {peer_listen} could join the cluster: use --secret-file FILE \
                 (generated with openssl rand -hex 32, the same for every member), or listen on 127.0.0.1 \
                 (--peer-listen)"
            ));
        }
        if !listen.is_loopback() && self.files.certificate.is_none() {
            return Err(format!(
                "clients on other machines connect to {listen} with HTTPS: use --secret-file FILE (generated with \
                 openssl rand -hex 32, the same for every member), from which the node issues its certificate, or \
                 --tls-cert and --tls-key"
            ));
        }
        let demands_certificates = self.files.client_ca.is_some() && !options.insecure;
        if options.token.is_some() || demands_certificates {
            let credential = if options.token.is_some() { "the token" } else { "--tls-client-ca" };
            return Err(format!(
                "{credential} alone protects nothing, because any process on this machine could join the cluster \
                 at {peer_listen}: use --secret-file FILE as well (generated with openssl rand -hex 32, the same \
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
        let mut config = self.config.clone();
        config.api_address = format!("{host}:{port}");
        config
    }
}
