//! Sets up the client of S3 as the AWS tools would.

use super::failure::{NoCredentials, describe};
use super::listing::CheckedListings;
use super::profile::{Profile, expand, variable};
use crate::input::pem_file::PemFile;
use crate::runtime::{self, lock};
use async_trait::async_trait;
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider, Checksum,
};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{
    Certificate, ClientConfigKey, ClientOptions, CredentialProvider, Error, RetryConfig,
};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs};
use tokio::time::Instant;

/// These take about 1.5 s. The archiver and a restore do their own waiting for longer failures.
const RETRIES_MAX: usize = 4;
/// A request that has timed out is not retried.
const RETRY_WITHIN: Duration = Duration::from_secs(40);
/// How long a response may be silent. That includes the upload before it.
const SILENCE_MAX: &str = "50s";
/// The limit for a whole request, which `object_store` would set to 30 s. A part of 4 MiB may share
/// a slow link with seven others.
const TRANSFER_MAX: &str = "1h";
/// `object_store` renews the credentials of a role five minutes before they expire.
const CREDENTIALS_GRACE: Duration = Duration::from_mins(4);

/// Returns a client of `bucket`, with the settings of the environment and the profile.
pub(super) fn client(bucket: &str) -> Result<AmazonS3, String> {
    let is_valid = |character: char| character.is_ascii_alphanumeric() || "-._".contains(character);
    if bucket.is_empty() || !bucket.chars().all(is_valid) {
        return Err(
            "invalid bucket name: expected s3://BUCKET/PATH; to use a custom endpoint, set \
             AWS_ENDPOINT_URL"
                .into(),
        );
    }

    // The HTTP client uses only the default provider. An error means that the host has chosen one.
    #[allow(deprecated, reason = "the other provider needs cmake")]
    let _ = rustls::crypto::ring::default_provider().install_default();

    let profile = Profile::load()?;
    let setting = |key: &str| variable(&format!("AWS_{key}").to_uppercase()).or(profile.get(key));
    let mut builder = with_profile(from_environment()?, &profile).with_bucket_name(bucket);

    // Object Lock refuses a put without a checksum. The signature needs this one anyway.
    let checksums = setting("request_checksum_calculation").unwrap_or_default();
    if !checksums.eq_ignore_ascii_case("when_required") {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    let roots = setting("ca_bundle").as_deref().map(read_roots).transpose()?.unwrap_or_default();
    build(builder.with_http_connector(Connector { roots })).map_err(|error| describe(&error))
}

/// Like `AmazonS3Builder::from_env`, but an empty variable counts as unset, as for the AWS tools.
fn from_environment() -> Result<AmazonS3Builder, String> {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());

    let mut builder = AmazonS3Builder::new();
    for name in names.filter(|name| name.starts_with("AWS_")) {
        let (Ok(key), Some(value)) = (name.to_lowercase().parse(), variable(&name)) else {
            continue;
        };
        let is_pem = key == AmazonS3ConfigKey::Client(ClientConfigKey::ProxyCaCertificate);
        if value.contains(char::is_control) && !is_pem {
            return Err(format!("{name} has a line break or another control character"));
        }
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

/// Adds the settings that do not depend on the environment.
pub(super) fn build(mut builder: AmazonS3Builder) -> Result<AmazonS3, Error> {
    for (key, value) in [
        // As in the AWS tools, the scheme of the endpoint decides.
        (ClientConfigKey::AllowHttp, "true"),
        (ClientConfigKey::ReadTimeout, SILENCE_MAX),
        (ClientConfigKey::Timeout, TRANSFER_MAX),
    ] {
        builder = builder.with_config(AmazonS3ConfigKey::Client(key), value);
    }

    let retry = RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_WITHIN,
        ..RetryConfig::default()
    };
    // Not every store has the bulk request, and it hides a refusal in a successful response.
    let builder = builder.with_retry(retry).with_disable_bulk_delete(true);

    let source = builder.clone().build()?.credentials().clone();
    builder
        .with_credentials(Arc::new(LastingCredentials { source, last: Mutex::default() }))
        .build()
}

/// Fills in the settings that `builder` lacks from `profile`. The three parts of the credentials
/// are taken together, or not at all.
fn with_profile(mut builder: AmazonS3Builder, profile: &Profile) -> AmazonS3Builder {
    use AmazonS3ConfigKey::{
        AccessKeyId, Endpoint, Region, SecretAccessKey, Token, WebIdentityTokenFile,
    };

    let is_set = |key| builder.get_config_value(&key).is_some();
    let has_credentials = is_set(AccessKeyId) || is_set(WebIdentityTokenFile);
    let settings = [
        (AccessKeyId, profile.get("aws_access_key_id"), has_credentials),
        (SecretAccessKey, profile.get("aws_secret_access_key"), has_credentials),
        (Token, profile.get("aws_session_token"), has_credentials),
        (Region, profile.get("region"), is_set(Region)),
        (Endpoint, profile.endpoint(), is_set(Endpoint)),
    ];

    for (key, value, is_overridden) in settings {
        if !is_overridden && let Some(value) = value {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

fn read_roots(path: &str) -> Result<Vec<Certificate>, String> {
    let invalid = |reason: String| format!("the CA bundle {path}: {reason}");
    let bytes = fs::read(expand(path)).map_err(|error| invalid(error.to_string()))?;

    let certificates =
        PemFile::parse(&bytes).and_then(|file| file.certificates()).map_err(invalid)?;
    let roots = certificates.iter().map(|der| Certificate::from_der(der));
    roots.collect::<Result<_, _>>().map_err(|error| invalid(describe(&error)))
}

#[derive(Debug)]
struct Connector {
    /// Trusted in addition to the system's.
    roots: Vec<Certificate>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient, Error> {
        let roots = self.roots.iter().cloned();
        let options = roots.fold(options.clone(), ClientOptions::with_root_certificate);
        Ok(HttpClient::new(CheckedListings(ReqwestConnector::default().connect(&options)?)))
    }
}

/// Goes on with the last credentials while their renewal fails.
#[derive(Debug)]
struct LastingCredentials {
    source: AwsCredentialProvider,
    /// What `source` has last returned, and when.
    last: Mutex<Option<(Arc<AwsCredential>, Instant)>>,
}

#[async_trait]
impl CredentialProvider for LastingCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>, Error> {
        let renewed = self.source.get_credential().await;

        let mut last = lock(&self.last);
        match (renewed, &*last) {
            (Ok(credential), _) => Ok(last.insert((credential, runtime::now())).0.clone()),
            (Err(_), Some((credential, at))) if at.elapsed() < CREDENTIALS_GRACE => {
                Ok(credential.clone())
            }
            (Err(error), _) => {
                let missing = NoCredentials { were_found: last.is_some(), cause: describe(&error) };
                Err(Error::Generic { store: "S3", source: missing.into() })
            }
        }
    }
}
