//! A directory, and a mock of S3 that answers as its documents say.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::listing::CheckedListings;
use super::*;
use crate::archive::Key;
use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, CredentialProvider};
use std::sync::atomic::AtomicBool;

/// Gives the same answer to every request.
#[derive(Debug, Clone)]
struct MockS3(u16, String);

#[async_trait]
impl HttpService for MockS3 {
    async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut response = HttpResponse::new(self.1.clone().into());
        *response.status_mut() = self.0.try_into().unwrap();
        Ok(response)
    }
}

impl HttpConnector for MockS3 {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient, Error> {
        Ok(HttpClient::new(CheckedListings(HttpClient::new(self.clone()))))
    }
}

/// The source of a role's credentials.
#[derive(Debug, Default)]
struct Role {
    is_down: AtomicBool,
}

#[async_trait]
impl CredentialProvider for Role {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>, Error> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(Error::Generic { store: "S3", source: "timed out".into() });
        }
        Ok(Arc::new(AwsCredential {
            key_id: "test".into(),
            secret_key: "test".into(),
            token: None,
        }))
    }
}

fn bucket_with(role: Arc<Role>, status: u16, body: &str) -> ObjectBucket {
    let builder = AmazonS3Builder::new().with_endpoint("http://127.0.0.1:1").with_bucket_name("b");
    let builder = builder.with_credentials(role).with_http_connector(MockS3(status, body.into()));
    ObjectBucket::on_s3("s3://b/path", s3::build(builder).unwrap(), "path").unwrap()
}

fn answering(status: u16, body: &str) -> ObjectBucket {
    bucket_with(Arc::default(), status, body)
}

fn code(name: &str) -> String {
    format!("<Error><Code>{name}</Code></Error>")
}

#[tokio::test]
async fn only_a_missing_key_is_an_absent_object() {
    assert_eq!(answering(404, &code("NoSuchKey")).get("a").await, Ok(None));

    for (status, body, may_pass) in [
        (404, code("NoSuchBucket"), false),
        (404, "<html>no route</html>".into(), true),
        (301, code("PermanentRedirect"), false),
        (400, code("AuthorizationHeaderMalformed"), false),
        (400, code("RequestTimeout"), true),
        (403, code("AccessDenied"), false),
        (501, code("NotImplemented"), false),
    ] {
        let bucket = answering(status, &body);
        for error in [bucket.get("a").await.unwrap_err(), bucket.delete("a").await.unwrap_err()] {
            assert_eq!(matches!(error, ArchiveError::Unavailable(_)), may_pass, "{error}");
        }
    }
}

#[tokio::test]
async fn a_conflict_does_not_prove_that_an_object_exists() {
    let put = async |status, name| answering(status, &code(name)).put_new("a", Bytes::new()).await;

    assert_eq!(put(412, "PreconditionFailed").await, Ok(false));
    let conflict = put(409, "ConditionalRequestConflict").await;
    assert!(matches!(conflict, Err(ArchiveError::Unavailable(_))), "{conflict:?}");
}

#[tokio::test]
async fn a_listing_skips_stray_names_but_is_never_empty_by_mistake() {
    let object = |key| {
        let modified = "<LastModified>2030-01-31T14:05:00.000Z</LastModified>";
        format!("<Contents><Key>path/{key}</Key><Size>1</Size>{modified}</Contents>")
    };
    let folder = |name| format!("<CommonPrefixes><Prefix>path/{name}/</Prefix></CommonPrefixes>");
    let page = |is_truncated, entries: &[String]| {
        let entries = entries.concat();
        format!(
            "<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>{entries}</ListBucketResult>"
        )
    };

    let entries =
        [object("log/Icon&#13;x"), object("log/1"), folder(""), folder(".."), folder("a")];
    let bucket = answering(200, &page(false, &entries));
    assert_eq!(bucket.folders().await.unwrap(), ["a"]);
    assert_eq!(bucket.list("log").await.unwrap(), ["1"]);

    for body in ["<html><body>Sign in</body></html>".into(), page(true, &entries)] {
        let error = answering(200, &body).folders().await.unwrap_err();
        assert!(error.to_string().contains("not a listing"), "{error}");
    }
}

#[tokio::test]
async fn valid_credentials_outlast_a_failed_renewal() {
    let role = Arc::new(Role { is_down: true.into() });
    let bucket = bucket_with(role.clone(), 404, &code("NoSuchKey"));
    let missing = bucket.get("a").await;
    assert!(
        matches!(missing, Err(ArchiveError::Denied(text)) if text.starts_with("no credentials"))
    );

    for is_down in [false, true] {
        role.is_down.store(is_down, Ordering::Relaxed);
        assert_eq!(bucket.get("a").await, Ok(None));
    }
}

#[cfg(unix)]
mod directories {
    use super::*;
    use std::ffi::OsStr;
    use std::fs::{self, Permissions};
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    #[tokio::test]
    async fn a_directory_is_listed_without_the_names_that_no_object_has() {
        let root = tempfile::tempdir().unwrap();
        let bucket =
            ObjectBucket::open(root.path().to_str().unwrap(), &Encryption::Plaintext).unwrap();
        bucket.put("folder/object", Bytes::new()).await.unwrap();
        assert_eq!(bucket.put_new("folder/object", Bytes::new()).await, Ok(false));
        for name in [&b"Icon\r"[..], b"caf\xe9", b"object#1"] {
            fs::write(root.path().join(OsStr::from_bytes(name)), "").unwrap();
            fs::write(root.path().join("folder").join(OsStr::from_bytes(name)), "").unwrap();
        }

        assert_eq!(bucket.folders().await.unwrap(), ["folder"]);
        assert_eq!(bucket.list("folder").await.unwrap(), ["object"]);
        assert!(bucket.list("absent").await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn those_who_may_write_the_directory_may_write_all_in_it() {
        let key = Encryption::from(Key::new("5e1b09c4d7a2f386".repeat(4)).unwrap());

        for (mode, encryption, writers) in [
            (0o770, &Encryption::Plaintext, 0o020),
            (0o777, &Encryption::Plaintext, 0o020),
            (0o777, &key, 0o022),
            (0o1777, &key, 0),
        ] {
            let root = tempfile::tempdir().unwrap();
            fs::set_permissions(root.path(), Permissions::from_mode(mode)).unwrap();
            let bucket = ObjectBucket::open(root.path().to_str().unwrap(), encryption).unwrap();
            bucket.put("cluster/log/1", Bytes::new()).await.unwrap();
            fs::write(root.path().join("plain"), "").unwrap();

            let writers_of = |path| root.path().join(path).metadata().unwrap().mode() & 0o022;
            for path in ["cluster", "cluster/log", "cluster/log/1"] {
                assert_eq!(writers_of(path), writers | writers_of("plain"), "{mode:o} {path}");
            }
        }
    }
}
