//! A bucket in memory that fails on request.

use crate::ARCHIVE_KEY;
use async_trait::async_trait;
use axon_core::archive::{Archive, ArchiveError, Bucket, Key};
use axon_core::internals::runtime;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep};

type Result<T> = std::result::Result<T, ArchiveError>;
type Objects = BTreeMap<String, Bytes>;

/// A request that takes effect after its caller has moved on.
struct LateRequest {
    due: Instant,
    apply: Box<dyn Fn(&mut Objects) + Send>,
}

/// What happens to one request.
#[derive(Clone, Copy)]
enum Fate {
    /// It takes effect and is answered.
    Delivered,
    /// It fails without an effect.
    RequestLost,
    /// It takes effect, but fails.
    ResponseLost,
    /// It fails, and takes effect later.
    Delayed,
    /// It takes effect and is answered, and takes effect again later.
    Duplicated,
}

impl Fate {
    /// Draws the fate of a request to a [flaky](Behavior::Flaky) bucket.
    fn random() -> Self {
        match runtime::random_u128() % 50 {
            0 => Self::RequestLost,
            1 => Self::ResponseLost,
            2 => Self::Delayed,
            3..=6 => Self::Duplicated,
            _ => Self::Delivered,
        }
    }
}

/// How a [`FaultyBucket`] responds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Behavior {
    #[default]
    Healthy,
    /// Requests are slow. Some fail before or after they take effect, and some take effect seconds
    /// later, or twice.
    Flaky,
    /// No request ever ends.
    Hangs,
    /// Each get takes ten minutes, in which bytes keep arriving.
    Trickles,
    /// Uploads run at 40 kB a second.
    SlowUploads,
    /// Every request is denied.
    Denies,
    /// Every request is told to slow down.
    Throttles,
    /// Conditional writes overwrite.
    Overwrites,
    /// This many deletes succeed, and all later ones fail.
    Deletes(usize),
}

/// A connection to a bucket. Clones share their behavior.
#[derive(Clone, Default)]
pub struct FaultyBucket {
    objects: Arc<Mutex<Objects>>,
    late: Arc<Mutex<Vec<LateRequest>>>,
    behavior: Arc<Mutex<Behavior>>,
    received_bytes: Arc<AtomicU64>,
}

impl FaultyBucket {
    /// Returns another connection to the same objects.
    pub fn connect(&self) -> Self {
        Self { behavior: Arc::default(), ..self.clone() }
    }

    /// Returns a healthy bucket with a copy of the objects.
    pub fn fork(&self) -> Self {
        Self { objects: Arc::new(Mutex::new(self.objects().clone())), ..Self::default() }
    }

    /// Sets the behavior of this connection.
    pub fn set(&self, behavior: Behavior) {
        *self.behavior.lock().unwrap() = behavior;
    }

    pub fn behavior(&self) -> Behavior {
        *self.behavior.lock().unwrap()
    }

    pub fn objects(&self) -> MutexGuard<'_, Objects> {
        self.objects.lock().unwrap()
    }

    /// Returns the paths that contain `part`, in order.
    pub fn paths(&self, part: &str) -> Vec<String> {
        self.objects().keys().filter(|path| path.contains(part)).cloned().collect()
    }

    /// Returns an archive in this bucket, with the key [`ARCHIVE_KEY`].
    pub fn archive(&self) -> Archive {
        Archive::new(Arc::new(self.clone()), Key::new(ARCHIVE_KEY).unwrap())
    }

    /// Waits for as long as the upload of `object` takes.
    async fn upload(&self, object: &[u8]) {
        if self.behavior() == Behavior::SlowUploads {
            sleep(Duration::from_secs(object.len() as u64 / 40_000)).await;
        }
    }

    /// Applies `request` to the objects, with the faults of the current behavior.
    async fn send<T>(
        &self,
        path: &str,
        request: impl Fn(&mut Objects, &str) -> T + Send + 'static,
    ) -> Result<T> {
        let fate = match self.behavior() {
            Behavior::Hangs => std::future::pending().await,
            Behavior::Denies => return Err(ArchiveError::Denied("no credentials".into())),
            Behavior::Throttles => return Err(ArchiveError::Unavailable("SlowDown".into())),
            Behavior::Flaky => {
                sleep(runtime::jitter(Duration::from_millis(30))).await;
                Fate::random()
            }
            _ => Fate::Delivered,
        };

        // Late requests have no timer. They take effect before the first request after their time.
        let mut objects = self.objects();
        let mut late = self.late.lock().unwrap();
        for overdue in late.extract_if(.., |waiting| waiting.due <= Instant::now()) {
            (overdue.apply)(&mut objects);
        }

        let response = match fate {
            Fate::Delivered | Fate::Duplicated => Some(request(&mut objects, path)),
            Fate::ResponseLost => {
                request(&mut objects, path);
                None
            }
            Fate::RequestLost | Fate::Delayed => None,
        };

        if matches!(fate, Fate::Delayed | Fate::Duplicated) {
            let due = Instant::now() + runtime::jitter(Duration::from_secs(4));
            let path = path.to_owned();
            let apply = Box::new(move |objects: &mut Objects| drop(request(objects, &path)));
            late.push(LateRequest { due, apply });
        }
        response.ok_or_else(|| ArchiveError::Unavailable("connection reset".into()))
    }
}

#[async_trait]
impl Bucket for FaultyBucket {
    fn url(&self) -> String {
        "memory".into()
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        if self.behavior() == Behavior::Trickles {
            for _ in 0..60 {
                sleep(Duration::from_secs(10)).await;
                self.received_bytes.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.send(path, |objects, path| objects.get(path).cloned()).await
    }

    fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    async fn put(&self, path: &str, object: Bytes) -> Result<()> {
        self.upload(&object).await;
        self.send(path, move |objects, path| drop(objects.insert(path.into(), object.clone())))
            .await
    }

    async fn put_new(&self, path: &str, object: Bytes) -> Result<bool> {
        self.upload(&object).await;

        let overwrites = self.behavior() == Behavior::Overwrites;
        self.send(path, move |objects, path| {
            let writes = overwrites || !objects.contains_key(path);
            if writes {
                objects.insert(path.into(), object.clone());
            }
            writes
        })
        .await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        match self.behavior() {
            Behavior::Deletes(0) => return Err(ArchiveError::Unavailable("killed".into())),
            Behavior::Deletes(left) => self.set(Behavior::Deletes(left - 1)),
            _ => {}
        }
        self.send(path, |objects, path| drop(objects.remove(path))).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>> {
        self.send(&format!("{folder}/"), |objects, folder| {
            // Reversed, because a bucket may list in any order and callers must not rely on one.
            let names = objects.keys().rev().filter_map(|path| path.strip_prefix(folder));
            names.map(str::to_owned).collect()
        })
        .await
    }

    async fn folders(&self) -> Result<Vec<String>> {
        self.send("", |objects, _| {
            let names: BTreeSet<_> =
                objects.keys().filter_map(|path| path.split('/').next()).collect();
            names.into_iter().map(Into::into).collect()
        })
        .await
    }
}
