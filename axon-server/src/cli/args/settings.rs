//! The validated settings: those of the program, and those for core and for the API.

use super::syntax::{format_duration, format_size};
use super::values::{ArgValues, LogFormat};
use super::{ArgsError, access, missing};
use crate::auth::credentials::{NodeCredentials, canonical_host};
use crate::auth::invitation::{Invitation, VALID_FOR_MAX};
use crate::cli::input::check_expanded;
use crate::cli::watched_file::WatchedFile;
use crate::embed::exposure::{Exposure, Protection};
use crate::net::tls::{Certificates, ClientCa, Tls, TlsVersion};
use crate::service::CLIENT_MEMORY_BYTES_MIN;
use crate::service::Options;
use crate::wire::{Advertise, HostPort};
use axon_core::archive::Archive;
use axon_core::config::{History, Origin, Promotion, Secret};
use axon_core::{Cluster, Config};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const HOW_TO_GENERATE: &str = "(generated with openssl rand -hex 32, the same for every member)";

/// The settings of the program.
#[derive(Debug, Clone)]
pub struct ServerSettings {
    /// The listen address of the API.
    pub listen: HostPort,
    /// The listen address for other replicas. A standalone node does not use it.
    pub peer_listen: HostPort,
    /// The advertised address, if it differs from the listen addresses.
    advertise: Option<Advertise>,
    /// The archive, if any.
    pub archive: Option<Archive>,
    /// The filter of the log.
    pub log: String,
    /// The format of the log.
    pub log_format: LogFormat,
    tls_version_min: TlsVersion,
    /// The options of the HTTP server.
    pub options: Options,
    /// The invitation to redeem, if the node has neither credentials nor the cluster's secret.
    invitation: Option<Invitation>,
    /// The key and the certificates of an invited node.
    pub(crate) credentials: Option<NodeCredentials>,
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
    pub(crate) client_crl: Option<WatchedFile>,
    /// It is only checked: a node uses a new key after its restart.
    pub(crate) archive_key: Option<WatchedFile>,
}

impl Files {
    fn of(values: &ArgValues) -> Self {
        let watched = |path: &Option<PathBuf>| path.clone().map(WatchedFile::new);
        Self {
            secret: watched(&values.secret_file),
            token: watched(&values.token_file),
            launcher_token: watched(&values.launcher_token_file),
            certificate: watched(&values.tls_cert),
            key: watched(&values.tls_key),
            client_ca: watched(&values.tls_client_ca),
            client_crl: watched(&values.tls_client_crl),
            archive_key: watched(&values.archive_key_file),
        }
    }

    /// Makes every file count as changed at its next check.
    pub(crate) fn mark_changed(&mut self) {
        let Self { secret, token, launcher_token, certificate, key, client_ca, client_crl, .. } =
            self;
        let files = [secret, token, launcher_token, certificate, key, client_ca, client_crl];
        files.into_iter().flatten().for_each(WatchedFile::mark_changed);
    }
}

/// Returns the address on which the replica listens for its peers.
fn peer_listen(values: &ArgValues) -> Result<HostPort, ArgsError> {
    let address = values.peer_listen.clone().or_else(|| values.listen.next_port());
    address.ok_or_else(|| {
        ArgsError::Usage("the peer port cannot be derived from --listen: set --peer-listen".into())
    })
}

/// Returns the address that clients are told, if the API listens on `listen`.
fn api_address(listen: &HostPort, advertise: Option<&Advertise>) -> HostPort {
    match advertise {
        Some(Advertise { host, port }) => HostPort::new(host, port.unwrap_or(listen.port)),
        None => listen.clone(),
    }
}

/// What a node authenticates with to its peers.
#[derive(Default)]
struct PeerIdentity {
    secret: Option<Secret>,
    /// The credentials that `secret` is made of, if the node was invited.
    credentials: Option<NodeCredentials>,
}

impl PeerIdentity {
    /// Reads the cluster's secret, or else the credentials in the data directory, if there are any.
    fn load(values: &ArgValues) -> Result<Self, ArgsError> {
        if let Some(file) = &values.secret_file {
            return Ok(Self { secret: Some(access::given_secret(file)?), credentials: None });
        }

        let Some(directory) = &values.config.data_dir else { return Ok(Self::default()) };
        let Some(credentials) = NodeCredentials::load(directory).map_err(ArgsError::Usage)? else {
            return Ok(Self::default());
        };
        let secret = credentials.secret().map_err(ArgsError::Usage)?;
        Ok(Self { secret: Some(secret), credentials: Some(credentials) })
    }
}

/// Rejects settings that would silently have no effect without a CA for client certificates.
fn check_client_ca(values: &ArgValues) -> Result<(), String> {
    for flag in ["tls-client-auth", "tls-client-crl"] {
        if values.tls_client_ca.is_none() && values.given.contains(flag) {
            return Err(format!("--{flag} needs --tls-client-ca"));
        }
    }
    Ok(())
}

/// Returns how a replica that is run gets into its cluster.
fn origin(values: &ArgValues) -> Origin {
    let addresses = |list: &[HostPort]| list.iter().map(HostPort::to_string).collect();
    if let Some(invitation) = &values.join_token {
        Origin::Join(vec![invitation.peer.to_string()])
    } else if !values.members.is_empty() {
        Origin::Members(addresses(&values.members))
    } else if !values.join.is_empty() {
        Origin::Join(addresses(&values.join))
    } else {
        Origin::Resume
    }
}

/// Returns the address that peers are told, if it is not the listen address.
fn peer_advertise(values: &ArgValues, peer_listen: &HostPort) -> Option<HostPort> {
    if let Some(address) = &values.peer_advertise {
        return Some(address.clone());
    }

    // Peers use the port after the advertised one. If there is none, they use the listen port.
    let Advertise { host, port } = values.advertise.as_ref()?;
    let next_port = port.and_then(|port| port.checked_add(1));
    Some(HostPort::new(host, next_port.unwrap_or(peer_listen.port)))
}

/// Returns the settings of the replica, without its origin, its secret and the address of its API.
fn replica_config(values: &ArgValues, peer_listen: &HostPort) -> Result<Config, ArgsError> {
    let mut config = values.config.clone();
    config.name = values.name.clone().ok_or_else(|| missing("name"))?;
    if config.data_dir.is_none() {
        return Err(missing("data-dir"));
    }

    config.listen = Some(peer_listen.to_string());
    config.advertise = peer_advertise(values, peer_listen).map(|address| address.to_string());
    config.history = History::Keep { bytes: values.history_bytes, age: values.history_age };
    if values.read_replica {
        config.promotion = Promotion::Never;
    } else if values.learner {
        config.promotion = Promotion::Manual;
    }
    Ok(config)
}

/// Returns the options of the server, without its tokens and certificates.
fn server_options(values: &ArgValues, config: &Config) -> Options {
    let mut options = Options { name: config.name.clone(), ..values.options.clone() };
    let advertised = api_address(&values.listen, values.advertise.as_ref());
    options.public_hosts.insert(0, advertised.host);

    if !values.given.contains("client-memory-bytes") {
        options.fit_memory();
    }
    if !values.given.contains("connections-max") {
        options.fit_connections();
    }
    options
}

impl ServerSettings {
    /// Returns the settings of `init`, which reads no secrets, tokens or certificates.
    pub(super) fn for_init(values: &ArgValues) -> Result<Self, ArgsError> {
        let mut settings = Self::new(values, peer_listen(values)?, Files::of(values))?;
        settings.config.origin = Origin::Init(values.cluster_id);

        settings.check_ranges().map_err(ArgsError::Usage)?;
        Ok(settings)
    }

    /// Returns the settings of a [standalone](super::standalone) node.
    pub(super) fn for_standalone(values: &ArgValues) -> Result<Self, ArgsError> {
        let mut settings = Self::for_init(values)?;
        settings.config.listen = None;
        Ok(settings)
    }

    /// Reports whether the node is standalone, which means that it does not listen for peers.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.config.listen.is_none()
    }

    /// Returns the settings of `run`. `token_variable` is the value of `AXON_TOKEN`.
    pub(super) fn for_run(
        values: &ArgValues,
        token_variable: Option<OsString>,
    ) -> Result<Self, ArgsError> {
        let peer_listen = peer_listen(values)?;

        // The files are watched before they are read, so that no change is missed.
        let files = Files::of(values);
        let PeerIdentity { secret, credentials } = PeerIdentity::load(values)?;

        let mut settings = Self::new(values, peer_listen, files)?;
        // A node with the secret or with credentials ignores the invitation, which works only once.
        if secret.is_none() {
            settings.invitation.clone_from(&values.join_token);
        }
        settings.credentials = credentials;
        settings.config.secret = secret;
        settings.config.origin = origin(values);

        let token =
            access::token(values.token_file.as_deref(), access::TOKEN_VARIABLE, token_variable);
        settings.options.token = token.map_err(ArgsError::Usage)?.map(|(token, _text)| token);
        if let Some(file) = &values.launcher_token_file {
            let (token, _text) = access::token_in_file(file).map_err(ArgsError::Usage)?;
            settings.options.launcher_token = Some(token);
        }

        // A restore takes such a URL, which an earlier release may have written to.
        if let Some(url) = values.archive.as_deref().filter(|url| url.contains("://")) {
            check_expanded(url)
                .map_err(|reason| ArgsError::Usage(format!("--archive {reason}")))?;
        }
        settings.archive = values.archive().map_err(ArgsError::Usage)?;

        check_client_ca(values).map_err(ArgsError::Usage)?;
        settings.check().map_err(ArgsError::Usage)?;
        settings.load_certificates().map_err(ArgsError::Usage)?;

        // Clients that need no certificate must have other credentials.
        if settings.files.client_ca.is_some() {
            settings.options.require_credentials();
        }
        Ok(settings)
    }

    /// Returns the settings that `init` and `run` have in common.
    fn new(values: &ArgValues, peer_listen: HostPort, files: Files) -> Result<Self, ArgsError> {
        let config = replica_config(values, &peer_listen)?;
        Ok(Self {
            listen: values.listen.clone(),
            peer_listen,
            advertise: values.advertise.clone(),
            archive: None,
            log: values.log.clone(),
            log_format: values.log_format,
            tls_version_min: values.tls_version_min,
            options: server_options(values, &config),
            invitation: None,
            credentials: None,
            files,
            config,
        })
    }

    /// Returns where the certificate of the API comes from; `None` if the node has no TLS.
    fn certificates(&self) -> Option<Certificates> {
        // On an invited node, `config.secret` is made of its credentials. That is not the cluster's
        // secret, so the node cannot issue certificates with it.
        let secret = if self.credentials.is_some() { None } else { self.config.secret.clone() };

        if let (Some(certificate), Some(key)) = (&self.files.certificate, &self.files.key) {
            return Some(Certificates::Files {
                certificate: certificate.path().to_owned(),
                key: key.path().to_owned(),
                secret,
            });
        }
        if let Some(secret) = secret {
            return Some(Certificates::Cluster {
                secret,
                hosts: self.options.public_hosts.clone(),
            });
        }

        let credentials = self.credentials.clone()?;
        Some(Certificates::Invited {
            certificate: credentials.certificates.https.0,
            key: credentials.private_key,
        })
    }

    fn load_certificates(&mut self) -> Result<(), String> {
        if let Some(certificates) = self.certificates() {
            let tls = Tls::new(&certificates, self.client_ca(), self.tls_version_min)?;
            self.options.tls = Some(Arc::new(tls));
        }
        Ok(())
    }

    fn client_ca(&self) -> Option<ClientCa<'_>> {
        Some(ClientCa {
            bundle: self.files.client_ca.as_ref()?.path(),
            revocation_lists: self.files.client_crl.as_ref().map(WatchedFile::path),
        })
    }

    /// Makes an invitation through the member with these options.
    pub(super) fn invitation(
        values: &ArgValues,
        host: Option<&String>,
        valid_for: Duration,
    ) -> Result<Invitation, ArgsError> {
        let peer_listen = peer_listen(values)?;
        let secret_file = values.secret_file.as_ref().ok_or_else(|| missing("secret-file"))?;
        let secret = access::given_secret(secret_file)?;

        let api = api_address(&values.listen, values.advertise.as_ref());
        let peer = peer_advertise(values, &peer_listen).unwrap_or(peer_listen);
        for address in [&api, &peer] {
            if address.is_wildcard() || address.port == 0 {
                return Err(ArgsError::Usage(format!(
                    "the new node cannot connect to {address}: pass the member's own settings, or \
                     --advertise"
                )));
            }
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

        // An invitation works only once, so first make sure that the credentials can be stored.
        if let Some(directory) = &self.config.data_dir {
            Cluster::check_data_dir(directory).map_err(|error| error.to_string())?;
        }
        self.in_data_dir(NodeCredentials::create_file)?;

        let host = api_address(&self.listen, self.advertise.as_ref()).host;
        let credentials = invitation.accept(host).await?;
        self.set_credentials(credentials.clone())?;
        self.store_credentials(&credentials)?;
        self.load_certificates()
    }

    /// Writes `credentials` to the data directory.
    pub(crate) fn store_credentials(&self, credentials: &NodeCredentials) -> Result<(), String> {
        self.in_data_dir(|directory| credentials.store(directory))
    }

    /// Uses new credentials, and returns what the replica authenticates with from now on.
    pub(crate) fn set_credentials(
        &mut self,
        credentials: NodeCredentials,
    ) -> Result<Secret, String> {
        let secret = credentials.secret()?;
        self.credentials = Some(credentials);
        self.set_secret(secret.clone());
        Ok(secret)
    }

    /// Runs `write` on the data directory, and names the directory in its error.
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
    fn check(&self) -> Result<(), String> {
        self.check_ranges()?;
        if self.files.certificate.is_some() != self.files.key.is_some() {
            return Err("--tls-cert and --tls-key must be set together".into());
        }
        self.check_addresses()?;
        self.check_exposure()?;

        if !self.has_secret() {
            self.check_without_secret()?;
        }
        Ok(())
    }

    /// Reports whether the node has a secret, or will get credentials with its invitation.
    fn has_secret(&self) -> bool {
        self.config.secret.is_some() || self.invitation.is_some()
    }

    fn check_ranges(&self) -> Result<(), String> {
        if let Err(error) = self.config.validate() {
            return Err(format!("--{}: {}", error.setting.replace('_', "-"), error.reason));
        }
        check_expanded(&self.config.zone).map_err(|reason| format!("--zone {reason}"))?;
        if self.options.client_memory_bytes < CLIENT_MEMORY_BYTES_MIN {
            let min = format_size(CLIENT_MEMORY_BYTES_MIN as u64);
            return Err(format!("--client-memory-bytes: must be at least {min}"));
        }
        Ok(())
    }

    fn check_addresses(&self) -> Result<(), String> {
        let Self { listen, peer_listen, .. } = self;
        if listen == peer_listen && listen.port != 0 {
            return Err(format!(
                "--listen and --peer-listen are both {listen}: use different ports"
            ));
        }

        // The node does not guess its name: a wrong one would spread to the whole cluster, and the
        // mistake would show only at the next election.
        let needs_advertise = |wildcard: &HostPort| {
            format!(
                "{wildcard} is a wildcard address: set --advertise HOST, the name or address that \
                 others use to reach this node"
            )
        };
        if listen.is_wildcard() && self.advertise.is_none() {
            return Err(needs_advertise(listen));
        }
        if peer_listen.is_wildcard() && self.config.advertise.is_none() {
            return Err(needs_advertise(peer_listen));
        }
        Ok(())
    }

    /// Rejects an API that other machines could use without credentials or without TLS, and a peer
    /// address that they could use without a secret.
    fn check_exposure(&self) -> Result<(), String> {
        let Self { listen, peer_listen, options, files, .. } = self;
        let protection = Protection {
            needs_credentials: options.token.is_some() || files.client_ca.is_some(),
            is_insecure: options.insecure,
            has_tls: self.has_secret() || files.certificate.is_some(),
        };
        let anyone_can_join = !self.has_secret() && !peer_listen.is_loopback();

        // The secret that the peers need also gives the API its certificate, so they come before TLS.
        match protection.check(listen) {
            Err(exposure @ Exposure::NoCredentials) => Err(format!(
                "{}: use --token-file FILE (generated with openssl rand -hex 32), listen on \
                 127.0.0.1 (--listen), or allow it with --insecure",
                exposure.describe(listen)
            )),
            _ if anyone_can_join => Err(format!(
                "anyone who can connect to {peer_listen} could join the cluster: use --secret-file \
                 FILE {HOW_TO_GENERATE}, or listen on 127.0.0.1 (--peer-listen)"
            )),
            Err(exposure @ Exposure::NoTls) => Err(format!(
                "{}: use --secret-file FILE {HOW_TO_GENERATE}, from which the node issues its \
                 certificate, or --tls-cert and --tls-key",
                exposure.describe(listen)
            )),
            Ok(()) => Ok(()),
        }
    }

    /// Rejects what is unsafe or impossible for a node that does not authenticate its peers.
    fn check_without_secret(&self) -> Result<(), String> {
        let Self { peer_listen, options, .. } = self;
        let has_tls = self.files.certificate.is_some();
        let has_client_ca = self.files.client_ca.is_some();

        if has_client_ca && !has_tls {
            return Err("--tls-client-ca: client certificates require TLS: use --secret-file or \
                        --tls-cert as well"
                .into());
        }

        let credential = if options.token.is_some() {
            "the token"
        } else if has_client_ca && !options.insecure {
            "--tls-client-ca"
        } else {
            return Ok(());
        };
        Err(format!(
            "{credential} alone is not enough, because any process on this machine could join \
             the cluster at {peer_listen}: use --secret-file FILE as well {HOW_TO_GENERATE}"
        ))
    }

    /// Returns the settings of the replica. The API listens on `api_port`.
    #[must_use]
    pub fn config(&self, api_port: u16) -> Config {
        let listen = HostPort::new(&self.listen.host, api_port);
        let mut config = self.config.clone();
        config.api_address = api_address(&listen, self.advertise.as_ref()).to_string();
        config
    }
}
