//! The built-in buckets: S3 and directories. The only file that uses `object_store`.
//!
//! Requests run on a runtime of their own. So signatures and TLS take no time from the threads of a
//! replica, and a network file system that hangs cannot use up its blocking threads.

use super::bucket::Bucket;
use super::error::{ArchiveError, Result};
use crate::runtime::{self, AbortOnDrop, TaskRuntime};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider};
use object_store::local::LocalFileSystem;
use object_store::path::{Path, PathPart};
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, Error, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use std::collections::BTreeMap;
use std::env;
use std::fs::{self, Metadata};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// More than any object of an archive has.
const OBJECT_BYTES_MAX: u64 = 32 << 20;
const RETRIES_MAX: usize = 4;
/// No request is retried after this long.
const RETRY_WITHIN: Duration = Duration::from_secs(40);
/// How long a response may be silent. That includes the upload before it.
const SILENCE_MAX: &str = "50s";
/// The limit for a whole request, which `object_store` would set to 30 s. A part of 4 MiB may share
/// a slow link with seven others.
const TRANSFER_MAX: &str = "1h";
/// The longest description of an error, which may quote a whole response.
const DESCRIPTION_CHARS_MAX: usize = 600;

type SharedStore = Arc<dyn ObjectStore>;

pub(super) struct ObjectBucket {
    url: String,
    store: SharedStore,
    /// The directory, if the bucket is one.
    pub(super) directory: Option<PathBuf>,
    credentials: Option<AwsCredentialProvider>,
    runtime: TaskRuntime,
    received_bytes: Arc<AtomicU64>,
}

impl ObjectBucket {
    /// Describes the bucket at `url`: `s3://BUCKET/PATH`, or the path of a directory.
    pub(super) fn open(url: &str) -> Result<Self, String> {
        match url.split_once("://") {
            Some(("s3", location)) => Self::open_s3(url, location),
            None if !url.is_empty() && !url.starts_with("s3:") => Self::open_directory(url),
            _ => Err("expected s3://BUCKET/PATH, or the path of a directory".into()),
        }
    }

    fn open_s3(url: &str, location: &str) -> Result<Self, String> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let client = s3_client(bucket)?;
        let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;

        let credentials = client.credentials().clone();
        Self::new(url.to_owned(), Arc::new(PrefixStore::new(client, prefix)), Some(credentials))
    }

    fn open_directory(url: &str) -> Result<Self, String> {
        let path = resolve(url).map_err(|error| format!("{url}: {error}"))?;
        let prefix = Path::from_absolute_path(&path).map_err(|error| error.to_string())?;

        let files = LocalFileSystem::new().with_fsync(true);
        let store = Arc::new(PrefixStore::new(files, prefix));
        let bucket = Self::new(path.display().to_string(), store, None)?;
        Ok(Self { directory: Some(path), ..bucket })
    }

    fn new(
        url: String,
        store: SharedStore,
        credentials: Option<AwsCredentialProvider>,
    ) -> Result<Self, String> {
        let threads = 1;
        let runtime = TaskRuntime::start(threads)
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self {
            url,
            store,
            directory: None,
            credentials,
            runtime,
            received_bytes: Arc::default(),
        })
    }

    /// Runs `request` on the runtime of the bucket. Dropping the future aborts it.
    async fn send<T, F>(
        &self,
        path: &str,
        request: impl FnOnce(SharedStore, Path) -> F,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let request = request(self.store.clone(), path.into());
        let credentials = self.credentials.clone();

        let task = AbortOnDrop::new(self.runtime.spawn(async move {
            // Inside a request, missing credentials would look like a failure of the network. They
            // are cached, so this check is cheap.
            if let Some(credentials) = credentials {
                credentials.get_credential().await.map_err(|error| no_credentials(&error))?;
            }
            request.await.map_err(|error| match error {
                Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                    ArchiveError::Denied(describe(&error))
                }
                _ => ArchiveError::Unavailable(describe(&error)),
            })
        }));
        task.await.map_err(|error| ArchiveError::Unavailable(error.to_string()))?
    }

    /// Returns the names of the entries of `directory` that are `wanted`. A listing of
    /// `object_store` would fail because of a single name that is not valid for an object.
    async fn list_directory(
        &self,
        directory: PathBuf,
        wanted: fn(&Metadata) -> bool,
    ) -> Result<Vec<String>> {
        let list = |_, _| async move {
            let listing = runtime::blocking(move || object_names(&directory, wanted));
            let failed = |error: io::Error| Error::Generic { store: "file", source: error.into() };
            listing.await.map_err(failed)
        };
        self.send("", list).await
    }
}

#[async_trait]
impl Bucket for ObjectBucket {
    fn url(&self) -> String {
        self.url.clone()
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let too_large = ArchiveError::damaged(path, "the object is too large");
        let received_bytes = self.received_bytes.clone();

        // The outer error is the store's, which `send` converts. The inner one is damage.
        let get = |store: SharedStore, path| async move {
            let found = match store.get(&path).await {
                Err(Error::NotFound { .. }) => return Ok(Ok(None)),
                Ok(found) if found.meta.size > OBJECT_BYTES_MAX => return Ok(Err(too_large)),
                found => found?,
            };

            let mut object = Vec::with_capacity(found.meta.size as usize);
            let mut chunks = found.into_stream();
            while let Some(chunk) = chunks.try_next().await? {
                received_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
                object.extend_from_slice(&chunk);
            }
            Ok(Ok(Some(object.into())))
        };
        self.send(path, get).await?
    }

    fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    async fn put(&self, path: &str, object: Bytes) -> Result<()> {
        let put = |store: SharedStore, path| async move { store.put(&path, object.into()).await };
        self.send(path, put).await.map(drop)
    }

    async fn put_new(&self, path: &str, object: Bytes) -> Result<bool> {
        let put = |store: SharedStore, path| async move {
            match store.put_opts(&path, object.into(), PutMode::Create.into()).await {
                Err(Error::AlreadyExists { .. }) => Ok(false),
                result => result.map(|_| true),
            }
        };
        self.send(path, put).await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        let delete = |store: SharedStore, path| async move {
            match store.delete(&path).await {
                Err(Error::NotFound { .. }) => Ok(()),
                result => result,
            }
        };
        self.send(path, delete).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>> {
        if let Some(directory) = &self.directory {
            return self.list_directory(directory.join(folder), Metadata::is_file).await;
        }

        let list = |store: SharedStore, folder| async move {
            store.list(Some(&folder)).map_ok(|object| name(&object.location)).try_collect().await
        };
        self.send(folder, list).await
    }

    async fn folders(&self) -> Result<Vec<String>> {
        if let Some(directory) = &self.directory {
            return self.list_directory(directory.clone(), Metadata::is_dir).await;
        }

        let list = |store: SharedStore, _| async move { store.list_with_delimiter(None).await };
        Ok(self.send("", list).await?.common_prefixes.iter().map(name).collect())
    }
}

fn object_names(
    directory: &std::path::Path,
    wanted: fn(&Metadata) -> bool,
) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };

        // The name of an unfinished upload has a `#`.
        if name.contains('#') || PathPart::parse(&name).is_err() {
            continue;
        }

        match fs::metadata(entry.path()) {
            Ok(metadata) if wanted(&metadata) => names.push(name),
            // Another replica may have deleted it meanwhile.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(names)
}

fn name(path: &Path) -> String {
    path.filename().unwrap_or_default().to_owned()
}

/// Returns one line with `error` and its root cause, such as a refused connection.
fn describe(error: &Error) -> String {
    let mut root: &dyn std::error::Error = error;
    while let Some(source) = root.source() {
        root = source;
    }

    let text = error.to_string();
    let cause = root.to_string();
    let line = if text.contains(&cause) { text } else { format!("{text}: {cause}") };
    line.chars().filter(|character| !character.is_control()).take(DESCRIPTION_CHARS_MAX).collect()
}

fn no_credentials(error: &Error) -> ArchiveError {
    ArchiveError::Denied(format!(
        "no credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, add them to \
         ~/.aws/credentials, or attach an IAM role to the machine ({})",
        describe(error)
    ))
}

/// Returns an absolute path without `..`. Its last parts need not exist.
fn resolve(path: &str) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;

    // Only the part up to the last `..` is canonicalized, because that requires it to exist.
    let Some(head) = path.ancestors().find(|ancestor| ancestor.ends_with("..")) else {
        return Ok(path);
    };

    let tail = path.strip_prefix(head).expect("an ancestor is a prefix");
    Ok(head.canonicalize()?.join(tail))
}

fn s3_client(bucket: &str) -> Result<AmazonS3, String> {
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

    let mut builder = with_profile(AmazonS3Builder::from_env());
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
    builder.with_bucket_name(bucket).with_retry(retry).build().map_err(|error| describe(&error))
}

/// Fills in the settings that `builder` lacks from the current profile. The three parts of the
/// credentials are taken together, or not at all.
fn with_profile(mut builder: AmazonS3Builder) -> AmazonS3Builder {
    let is_set = |key| builder.get_config_value(&key).is_some();
    let has_credentials =
        is_set(AmazonS3ConfigKey::AccessKeyId) || is_set(AmazonS3ConfigKey::WebIdentityTokenFile);
    let settings = [
        ("aws_access_key_id", AmazonS3ConfigKey::AccessKeyId, has_credentials),
        ("aws_secret_access_key", AmazonS3ConfigKey::SecretAccessKey, has_credentials),
        ("aws_session_token", AmazonS3ConfigKey::Token, has_credentials),
        ("region", AmazonS3ConfigKey::Region, is_set(AmazonS3ConfigKey::Region)),
        ("endpoint_url", AmazonS3ConfigKey::Endpoint, is_set(AmazonS3ConfigKey::Endpoint)),
    ];

    let profile = profile();
    for (name, key, is_overridden) in settings {
        if !is_overridden && let Some(value) = profile.get(name) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// Returns the settings of the current profile in the files of the AWS tools, which `object_store`
/// does not read.
fn profile() -> BTreeMap<String, String> {
    let name = env::var("AWS_PROFILE").unwrap_or_else(|_| "default".into());
    let headings = [format!("[{name}]"), format!("[profile {name}]")];
    let is_heading = |line: &str| headings.iter().any(|heading| heading == line);

    // The credentials file comes second, so its settings override those of the config file.
    let mut settings = BTreeMap::new();
    for (variable, file) in
        [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")]
    {
        let path = env::var_os(variable).or_else(|| Some(env::home_dir()?.join(file).into()));
        let text = path.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();

        let after_heading =
            text.lines().map(str::trim).skip_while(|line| !is_heading(line)).skip(1);
        for line in after_heading.take_while(|line| !line.starts_with('[')) {
            if let Some((key, value)) = line.split_once('=') {
                settings.insert(key.trim().into(), value.trim().into());
            }
        }
    }
    settings
}

#[cfg(all(test, unix))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    #[tokio::test]
    async fn a_directory_is_listed_without_the_names_that_no_object_has() {
        let root = tempfile::tempdir().unwrap();
        let bucket = ObjectBucket::open(root.path().to_str().unwrap()).unwrap();
        bucket.put("folder/object", Bytes::new()).await.unwrap();
        for name in [&b"Icon\r"[..], b"caf\xe9", b"object#1"] {
            fs::write(root.path().join(OsStr::from_bytes(name)), "").unwrap();
            fs::write(root.path().join("folder").join(OsStr::from_bytes(name)), "").unwrap();
        }

        assert_eq!(bucket.folders().await.unwrap(), ["folder"]);
        assert_eq!(bucket.list("folder").await.unwrap(), ["object"]);
        assert!(bucket.list("absent").await.unwrap().is_empty());
    }
}
