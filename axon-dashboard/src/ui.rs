//! The files of the dashboard: built in, or from a directory.
//!
//! * A path that is not a file is a page of the dashboard, and gets `index.html`. Below `/_app` it
//!   is a missing file instead, such as one that an old page requests from a new build.
//! * The names in `/_app/immutable` are content hashes, so those files are cached forever. Other
//!   files are revalidated.
//! * Each response with a page has a new nonce in its scripts and its content security policy, so
//!   that injected scripts do not run.
//! * The pages work below any path, also one that a proxy strips: all their URLs are relative.
//! * A path never leaves the directory: only plain names are looked up.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Served in place of a page while the directory has none, as during `make ui`.
const NOT_BUILT: &str = "The dashboard has not been built. Run `make ui` in the repository.\n";

/// The most slashes in the name of a page.
const PAGE_DEPTH_MAX: usize = 16;

/// The source of the dashboard.
#[derive(Debug)]
pub enum Ui {
    BuiltIn,
    /// A directory, read for each request.
    Directory(PathBuf),
}

/// The program that serves the dashboard. The pages learn from it where the API is.
#[derive(Clone, Copy, Debug)]
pub enum UiHost {
    /// The launcher, with the pages next to the API.
    Launcher,
    /// A node, with the pages at `/ui`.
    Node,
    /// A service that embeds a replica, with the pages at `/ui` below a path of its choice.
    Service,
}

impl UiHost {
    fn name(self) -> &'static str {
        match self {
            Self::Launcher => "launcher",
            Self::Node => "node",
            Self::Service => "service",
        }
    }
}

/// The contents of a file.
struct Asset {
    bytes: Cow<'static, [u8]>,
    etag: String,
}

impl Ui {
    /// Selects `directory` if there is one, or else the built-in files.
    pub fn choose(directory: Option<&Path>) -> Result<Self, String> {
        let Some(directory) = directory else { return Ok(Self::BuiltIn) };
        let root = directory
            .canonicalize()
            .map_err(|error| format!("--ui-dir {}: {error}", directory.display()))?;

        if !root.join("index.html").is_file() {
            return Err(format!("--ui-dir {} has no index.html", root.display()));
        }
        Ok(Self::Directory(root))
    }

    /// Serves the file or page `name`. Returns `None` if there is no such file.
    ///
    /// `name` is the path of the request below that of the dashboard, not decoded.
    pub fn serve(&self, host: UiHost, name: &str, headers: &HeaderMap) -> Option<Response> {
        // HTML is never served as a plain file, because it needs its base and a nonce.
        if extension(name) != "html"
            && let Some(response) = self.serve_file(name, headers)
        {
            return Some(response);
        }
        if name == "_app" || name.starts_with("_app/") {
            return None;
        }

        // A page repeats its depth in each of its URLs, so a long path would inflate the response.
        if name.matches('/').count() > PAGE_DEPTH_MAX {
            return None;
        }

        match self.find("index.html") {
            Some(index) => Some(page(&String::from_utf8_lossy(&index.bytes), host, name)),
            None => Some(NOT_BUILT.into_response()),
        }
    }

    /// Serves the file `name`, precompressed if the client accepts that.
    fn serve_file(&self, name: &str, headers: &HeaderMap) -> Option<Response> {
        let uncompressed = self.find(name)?;
        let (encoding, asset) = match self.find_compressed(name, headers) {
            Some((encoding, compressed)) => (Some(encoding), compressed),
            None => (None, uncompressed),
        };

        let cache_control = if name.starts_with("_app/immutable/") {
            "public, max-age=31536000, immutable"
        } else {
            "no-cache"
        };
        let caching = [
            (header::CACHE_CONTROL, cache_control),
            (header::VARY, "accept-encoding"),
            (header::ETAG, asset.etag.as_str()),
        ];
        if is_cached(headers, &asset.etag) {
            return Some((StatusCode::NOT_MODIFIED, caching).into_response());
        }

        let content_type = [(header::CONTENT_TYPE, content_type(name))];
        let encoding = encoding.map(|encoding| [(header::CONTENT_ENCODING, encoding)]);
        Some((caching, content_type, encoding, asset.bytes.into_owned()).into_response())
    }

    /// Returns the best precompressed variant of `name` that the client accepts, with its encoding.
    fn find_compressed(&self, name: &str, headers: &HeaderMap) -> Option<(&'static str, Asset)> {
        for (encoding, suffix) in [("br", "br"), ("gzip", "gz")] {
            if accepts_encoding(headers, encoding)
                && let Some(asset) = self.find(&format!("{name}.{suffix}"))
            {
                return Some((encoding, asset));
            }
        }
        None
    }

    /// Returns the file `name`, unless that is hidden or could lead out of the directory.
    fn find(&self, name: &str) -> Option<Asset> {
        let is_plain = |part: &str| {
            !part.is_empty() && !part.starts_with('.') && !part.contains(['\\', '\0', ':'])
        };
        if !name.split('/').all(is_plain) {
            return None;
        }

        match self {
            Self::BuiltIn => Asset::built_in(name),
            Self::Directory(root) => Asset::read(root, name),
        }
    }
}

impl Asset {
    #[cfg(not(pages_on_disk))]
    fn built_in(name: &str) -> Option<Self> {
        use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

        static PAGES: include_dir::Dir<'_> = include_dir::include_dir!("$PAGES");

        let bytes = PAGES.get_file(name)?.contents();
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(bytes);
        Some(Self { bytes: bytes.into(), etag: format!("\"{hash:016x}\"") })
    }

    /// See `build.rs`.
    #[cfg(pages_on_disk)]
    fn built_in(name: &str) -> Option<Self> {
        Self::read(&Path::new(env!("PAGES")).canonicalize().ok()?, name)
    }

    /// Reads the file `name` in the canonical directory `root`.
    fn read(root: &Path, name: &str) -> Option<Self> {
        // A symlink may lead out of the directory.
        let path = root.join(name).canonicalize().ok()?;
        if !path.starts_with(root) {
            return None;
        }

        let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        let modified = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        let etag = format!("\"{:x}-{:x}\"", modified.as_nanos(), metadata.len());
        Some(Self { bytes: std::fs::read(path).ok()?.into(), etag })
    }
}

fn extension(name: &str) -> &str {
    Path::new(name).extension().and_then(|ext| ext.to_str()).unwrap_or("")
}

/// Returns whether `Accept-Encoding` lists `encoding`, and does not refuse it with `q=0`.
fn accepts_encoding(headers: &HeaderMap, encoding: &str) -> bool {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter();
    let mut offers =
        values.filter_map(|value| value.to_str().ok()).flat_map(|list| list.split(','));

    offers.any(|offer| {
        let mut parts = offer.split(';').map(str::trim);
        parts.next() == Some(encoding) && parts.next() != Some("q=0")
    })
}

/// Returns whether the client already has the version `etag` of a file.
fn is_cached(headers: &HeaderMap, etag: &str) -> bool {
    let tags = headers.get(header::IF_NONE_MATCH).and_then(|value| value.to_str().ok());
    tags.is_some_and(|tags| tags.split(',').any(|tag| tag.trim() == etag))
}

/// Serves the page `name`, with a nonce for its own scripts.
fn page(text: &str, host: UiHost, name: &str) -> Response {
    let nonce = format!("{:032x}", rand::random::<u128>());

    // Only the browser knows the whole path: a proxy may have stripped its start.
    let root = format!("./{}", "../".repeat(name.matches('/').count()));
    let base = format!("new URL(\"{root}\", location).pathname.slice(0, -1)");

    // SvelteKit writes the paths of files from the root, and reads its base from this field.
    let text = text
        .replace("\"/", &format!("\"{root}"))
        .replace("base: \"\"", &format!("base: {base}"))
        .replace("<html", &format!("<html data-host=\"{}\"", host.name()))
        .replace("<script", &format!("<script nonce=\"{nonce}\""));

    let policy = format!(
        "default-src 'self'; script-src 'self' 'nonce-{nonce}'; style-src 'self' 'unsafe-inline'; \
         img-src 'self' data:; object-src 'none'; base-uri 'none'; form-action 'self'; \
         frame-ancestors 'none'"
    );
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, policy.as_str()),
        (header::REFERRER_POLICY, "same-origin"),
        (header::HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    (headers, text).into_response()
}

fn content_type(name: &str) -> &'static str {
    match extension(name) {
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "json" | "map" => "application/json",
        "webmanifest" => "application/manifest+json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        "wasm" => "application/wasm",
        "txt" => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use http_body_util::BodyExt;
    use std::sync::Arc;

    async fn ask(ui: &Arc<Ui>, path: &str, extra: &[(&'static str, &str)]) -> (Response, String) {
        let mut headers = HeaderMap::new();
        for (name, value) in extra {
            headers.insert(*name, value.parse().unwrap());
        }
        let mut response = ui
            .serve(UiHost::Node, &path[1..], &headers)
            .unwrap_or(StatusCode::NOT_FOUND.into_response());
        let body = std::mem::take(response.body_mut()).collect().await.unwrap().to_bytes();
        (response, String::from_utf8_lossy(&body).into_owned())
    }

    fn header<'a>(response: &'a Response, name: &str) -> &'a str {
        response.headers().get(name).map_or("", |value| value.to_str().unwrap())
    }

    fn built() -> (tempfile::TempDir, Arc<Ui>) {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("build");
        for (name, text) in [
            ("index.html", "<script>go()</script>"),
            ("_app/immutable/a.js", "plain"),
            ("_app/immutable/a.js.br", "brotli"),
            ("_app/immutable/a.js.gz", "gzip"),
            ("theme.js", "theme"),
            (".secret", "secret"),
        ] {
            std::fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            std::fs::write(root.join(name), text).unwrap();
        }

        std::fs::write(directory.path().join("outside.txt"), "beyond").unwrap();
        std::os::unix::fs::symlink(directory.path().join("outside.txt"), root.join("link.txt"))
            .unwrap();
        let ui = Ui::choose(Some(&root)).unwrap();
        (directory, Arc::new(ui))
    }

    #[tokio::test]
    async fn without_a_dashboard_every_page_says_how_to_build_it() {
        let empty = tempfile::tempdir().unwrap();
        let ui = Arc::new(Ui::Directory(empty.path().to_owned()));
        for path in ["/", "/nodes", "/nodes/node1", "/index.html"] {
            let (response, body) = ask(&ui, path, &[]).await;
            assert_eq!((response.status().as_u16(), body.as_str()), (200, NOT_BUILT), "{path}");
        }
        assert_eq!(ask(&ui, "/_app/immutable/old.js", &[]).await.0.status(), 404);
    }

    #[tokio::test]
    async fn each_page_has_a_new_nonce_in_its_scripts_and_its_policy() {
        let (_directory, ui) = built();
        let (response, body) = ask(&ui, "/", &[]).await;
        let policy = header(&response, "content-security-policy");
        let nonce = policy.split("'nonce-").nth(1).unwrap().split('\'').next().unwrap();
        assert_eq!(body, format!("<script nonce=\"{nonce}\">go()</script>"));
        assert_ne!(ask(&ui, "/", &[]).await.1, body);
    }

    #[tokio::test]
    async fn a_page_refers_to_files_relative_to_its_own_path() {
        let (directory, ui) = built();
        let index = r#"<html><link href="/theme.js">base: """#;
        std::fs::write(directory.path().join("build/index.html"), index).unwrap();

        for (path, root) in [("/", "./"), ("/data", "./"), ("/nodes/a%2Fb/logs", "./../../")] {
            let expected = format!(
                "<html data-host=\"node\"><link href=\"{root}theme.js\">\
                 base: new URL(\"{root}\", location).pathname.slice(0, -1)"
            );
            assert_eq!(ask(&ui, path, &[]).await.1, expected);
        }
        assert_eq!(ask(&ui, &"/a".repeat(100), &[]).await.0.status(), 404);
    }

    #[tokio::test]
    async fn assets_are_cached_by_name_and_compressed_as_the_browser_accepts() {
        let (_directory, ui) = built();
        let path = "/_app/immutable/a.js";
        for (accept, body, encoding) in [
            ("", "plain", ""),
            ("gzip", "gzip", "gzip"),
            ("gzip, deflate, br", "brotli", "br"),
            ("br;q=0, gzip;q=0.5", "gzip", "gzip"),
        ] {
            let (response, got) = ask(&ui, path, &[("accept-encoding", accept)]).await;
            assert_eq!((got.as_str(), header(&response, "content-encoding")), (body, encoding));
            assert!(header(&response, "cache-control").contains("immutable"));
            assert_eq!(header(&response, "content-type"), "text/javascript; charset=utf-8");
        }

        let (response, _) = ask(&ui, "/theme.js", &[]).await;
        assert_eq!(header(&response, "cache-control"), "no-cache");
        let etag = header(&response, "etag").to_owned();
        let (response, body) = ask(&ui, "/theme.js", &[("if-none-match", &etag)]).await;
        assert_eq!((response.status().as_u16(), body.as_str()), (304, ""));
    }

    #[tokio::test]
    async fn unknown_paths_are_pages_and_no_path_leaves_the_directory() {
        let (_directory, ui) = built();
        for path in [
            "/",
            "/nodes/node1",
            "/../outside.txt",
            "/_app/../../outside.txt/",
            "/.secret",
            "/link.txt",
            "//etc/passwd",
            "/%2e%2e/outside.txt",
        ] {
            let (response, body) = ask(&ui, path, &[]).await;
            assert!(!body.contains("beyond") && !body.contains("secret"), "{path}");
            let missing = path.starts_with("/_app");
            assert_eq!(response.status(), if missing { 404 } else { 200 }, "{path}");
            if !missing {
                assert!(body.starts_with("<script nonce=\""), "{path}: {body}");
            }
        }
    }
}
