//! The values of the settings, before they are combined and validated.

use crate::auth::invitation::Invitation;
use crate::cli::archive;
use crate::net::tls::TlsVersion;
use crate::service::Options;
use crate::wire::{Advertise, HostPort};
use axon_core::archive::Archive;
use axon_core::settings::Settings;
use axon_core::{ClusterId, Config};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// The fields that the entries of the [table](super::table) set.
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct ArgValues {
    /// The settings of the library.
    pub(super) config: Config,
    /// The settings of the server.
    pub(super) options: Options,
    pub(super) name: Option<String>,
    pub(super) settings_file: Option<PathBuf>,
    pub(super) listen: HostPort,
    pub(super) peer_listen: Option<HostPort>,
    pub(super) advertise: Option<Advertise>,
    pub(super) peer_advertise: Option<HostPort>,
    pub(super) join: Vec<HostPort>,
    pub(super) members: Vec<HostPort>,
    pub(super) join_token: Option<Invitation>,
    pub(super) read_replica: bool,
    pub(super) learner: bool,
    pub(super) cluster_id: Option<ClusterId>,
    pub(super) secret_file: Option<PathBuf>,
    pub(super) token_file: Option<PathBuf>,
    pub(super) launcher_token_file: Option<PathBuf>,
    pub(super) tls_cert: Option<PathBuf>,
    pub(super) tls_key: Option<PathBuf>,
    pub(super) tls_client_ca: Option<PathBuf>,
    pub(super) tls_client_crl: Option<PathBuf>,
    pub(super) tls_version_min: TlsVersion,
    pub(super) log: String,
    pub(super) log_format: LogFormat,
    pub(super) history_bytes: u64,
    pub(super) history_age: Duration,
    pub(super) archive: Option<String>,
    pub(super) archive_key_file: Option<PathBuf>,
    pub(super) archive_plaintext: bool,
    /// The flags of the settings that any source has set.
    pub(super) given: BTreeSet<&'static str>,
}

impl ArgValues {
    /// Returns the archive. A key alone is an error: whoever has set it expects backups.
    pub(super) fn archive(&self) -> Result<Option<Archive>, String> {
        match (&self.archive, self.archive_key_file.as_deref(), self.archive_plaintext) {
            (Some(url), key_file, plaintext) => archive::open(url, key_file, plaintext).map(Some),
            (None, None, false) => Ok(None),
            (None, ..) => Err("--archive-key-file and --archive-plaintext need --archive".into()),
        }
    }
}

impl Default for ArgValues {
    fn default() -> Self {
        Self {
            config: Config::default(),
            options: Options::default(),
            name: None,
            settings_file: None,
            listen: HostPort::new("127.0.0.1", 9000),
            peer_listen: None,
            advertise: None,
            peer_advertise: None,
            join: Vec::new(),
            members: Vec::new(),
            join_token: None,
            read_replica: false,
            learner: false,
            cluster_id: None,
            secret_file: None,
            token_file: None,
            launcher_token_file: None,
            tls_cert: None,
            tls_key: None,
            tls_client_ca: None,
            tls_client_crl: None,
            tls_version_min: TlsVersion::default(),
            log: "info".into(),
            log_format: LogFormat::Text,
            history_bytes: Settings::HISTORY_BYTES_DEFAULT,
            history_age: Settings::HISTORY_AGE_DEFAULT,
            archive: None,
            archive_key_file: None,
            archive_plaintext: false,
            given: BTreeSet::new(),
        }
    }
}

/// The format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Lines of text.
    Text,
    /// One JSON object per line.
    Json,
}
