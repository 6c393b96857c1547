//! The interface to the environment: tasks, threads, clocks and random numbers.
//!
//! In production, tasks run on tokio, workers are threads, the wall clock is the system's, and
//! random numbers come from the operating system. Under [`simulation`], everything runs on one
//! thread with a paused clock, workers are tasks, and every random number is derived from a seed.
//! The calling code does not notice.
//!
//! * No other module calls `tokio::spawn`, `std::thread`, `Instant::now`, `SystemTime::now` or
//!   `rand::rng`.
//! * Decisions use only `tokio::time::Instant`, from [`now`].

mod backoff;
pub mod codec;
mod condition_timer;
mod faults;
pub(crate) mod histogram;
mod host;
mod keyed_mutex;
mod log_limiter;
pub(crate) mod memory;
mod pacing;
pub(crate) mod private;
mod scan_pool;
pub(crate) mod silence;
#[cfg_attr(not(feature = "testing"), allow(dead_code, reason = "only tests control a simulation"))]
pub mod simulation;
mod stagger;
pub(crate) mod system;
mod task_set;
pub(crate) mod trace;

pub use backoff::Backoff;
pub(crate) use condition_timer::ConditionTimer;
pub(crate) use faults::{FaultLatch, Supervisor, catch_panic};
pub(crate) use host::{HostGone, HostRuntime, PendingProbes};
pub use keyed_mutex::{KeyedGuard, KeyedMutex};
pub use log_limiter::LogRateLimiter;
pub use pacing::pause_if_paced;
pub(crate) use pacing::{Pace, Pacer, pace};
pub(crate) use scan_pool::ScanPool;
pub use stagger::{STAGGER, first_success};
pub(crate) use task_set::TaskSet;

use futures_util::FutureExt;
use pin_project_lite::pin_project;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use std::any::Any;
use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::thread::Thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::runtime::{Handle, Runtime, RuntimeFlavor};
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle, coop};
use tokio::time::Instant;

/// A caller's timeout is cut to this, because adding `Duration::MAX` to an [`Instant`] panics.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_hours(24 * 365);

/// Spawns a task on the caller's runtime; under simulation, on the caller's node.
///
/// If the caller is a task of a replica, so is the new one: its panic halts that replica.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    // Without the box, tokio's task code is compiled for each type of future: over a megabyte.
    let future = future.boxed();
    match Supervisor::current() {
        Some(supervisor) => supervisor.spawn(future),
        None => simulation::spawn(future),
    }
}

/// The runtime of a replica's tasks. Cheap to clone; threads of its own end with the last clone.
#[derive(Debug, Clone)]
pub struct TaskRuntime {
    handle: Handle,
    _own: Option<Arc<OwnRuntime>>,
}

#[derive(Debug)]
struct OwnRuntime(Option<Runtime>);

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        // This may be one of its own threads, or a task of another runtime: neither may block.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl TaskRuntime {
    /// Starts a runtime with `threads` threads.
    pub fn start(threads: usize) -> io::Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(threads).thread_name("axon").enable_all().build()?;
        let handle = runtime.handle().clone();
        Ok(Self { handle, _own: Some(Arc::new(OwnRuntime(Some(runtime)))) })
    }

    /// Returns the caller's runtime, if there is one.
    #[must_use]
    pub fn current() -> Option<Self> {
        Some(Self { handle: Handle::try_current().ok()?, _own: None })
    }

    /// Spawns a task on it; under simulation, on the caller's node.
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let future = future.boxed();
        if simulation::active() { simulation::spawn(future) } else { self.handle.spawn(future) }
    }

    /// Runs `future` in the caller's task, but with the timers, tasks and blocking reads of this
    /// runtime. So the caller needs no runtime, and may have paused the clock of its own.
    ///
    /// It takes part in Tokio's cooperative scheduling. A loop of reads from memory would otherwise
    /// never yield, not even to its own timeout.
    pub fn run<F: Future>(&self, future: F) -> impl Future<Output = F::Output> {
        InRuntime { runtime: self, has_yielded: false, future }
    }

    /// Like [`run`](Self::run), for one poll.
    pub fn poll<T>(&self, poll: impl FnOnce() -> T) -> T {
        let _entered = self.handle.enter();
        poll()
    }
}

pin_project! {
    /// Not an `async fn`, which would store `future` twice and make nested calls huge.
    struct InRuntime<'a, F> {
        runtime: &'a TaskRuntime,
        has_yielded: bool,
        #[pin]
        future: F,
    }
}

impl<F: Future> Future for InRuntime<'_, F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let budget = coop::poll_proceed(context);

        // Yield only once, and wake the task here. Under another crate's `block_on`, Tokio can
        // neither renew the budget nor deliver its own wake-up.
        if budget.is_pending() && !*this.has_yielded {
            *this.has_yielded = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let output = ready!(this.runtime.poll(|| this.future.poll(context)));
        if let Poll::Ready(budget) = budget {
            budget.made_progress();
        }
        Poll::Ready(output)
    }
}

/// Runs `future` to completion on this thread, and returns its output.
///
/// This is for threads without a runtime. It also works inside an async task, but blocks all other
/// tasks of that thread, so the replica must run on [its own](crate::Config::runtime) threads.
///
/// ```
/// # let dir = tempfile::tempdir().expect("a directory");
/// use axon_core::{Cluster, block_on};
///
/// let cluster = block_on(Cluster::open(dir.path()))?;
/// block_on(cluster.store().put("greeting", "hello"))?;
/// block_on(cluster.shutdown())?;
/// # Ok::<(), axon_core::Error>(())
/// ```
pub fn block_on<F: IntoFuture>(future: F) -> F::Output {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));

    // Inside a tokio task, the cooperative budget would run out: only yielding renews it.
    let mut future = std::pin::pin!(tokio::task::unconstrained(future.into_future()));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => std::thread::park(),
        }
    }
}

/// Lets other tasks run, from a future that a caller polls. tokio's own function wakes the task
/// only after it has returned to the scheduler, which never happens under [`block_on`].
pub(crate) async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Locks a mutex whose data is consistent even after a panic.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Like [`lock`], to read.
pub(crate) fn read_lock<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

/// Like [`lock`], to write.
pub(crate) fn write_lock<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

/// A task that is aborted when this is dropped. Awaiting it awaits the task.
pub(crate) struct AbortOnDrop<T = ()>(JoinHandle<T>);

impl<T> AbortOnDrop<T> {
    pub(crate) const fn new(task: JoinHandle<T>) -> Self {
        Self(task)
    }

    pub(crate) fn abort(&self) {
        self.0.abort();
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T> Future for AbortOnDrop<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns the time for decisions: monotonic, and paused under simulation.
#[must_use]
pub fn now() -> Instant {
    Instant::now()
}

/// Returns the wall clock in milliseconds since 1970. It can jump, so no timeout depends on it.
#[must_use]
pub fn wall_clock_millis() -> u64 {
    if simulation::active() {
        return simulation::wall_clock_millis();
    }
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis() as u64
}

/// Returns a random number generator, seeded by the operating system or by the simulation.
#[must_use]
pub fn rng() -> SmallRng {
    match simulation::next_seed() {
        Some(seed) => SmallRng::seed_from_u64(seed),
        None => SmallRng::from_rng(&mut rand::rng()),
    }
}

/// Returns 128 random bits.
#[must_use]
pub fn random_u128() -> u128 {
    let mut rng = rng();
    u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64())
}

/// Returns the number of cores that this process may use. A simulation has two on every machine.
pub(crate) fn cores() -> usize {
    if simulation::active() {
        return 2;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns a random duration between zero and `span`.
#[must_use]
pub fn jitter(span: Duration) -> Duration {
    span.mul_f64(rng().random::<f64>())
}

/// The queue of a worker. Cheap to clone. The worker ends when the last clone is dropped.
pub struct WorkerQueue<T> {
    sender: mpsc::UnboundedSender<T>,
}

impl<T> Clone for WorkerQueue<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone() }
    }
}

impl<T> fmt::Debug for WorkerQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerQueue").finish_non_exhaustive()
    }
}

impl<T> WorkerQueue<T> {
    /// Queues `item`, or returns it if the worker has ended.
    ///
    /// The queue is unbounded, so that any code can call this without waiting. The admission limit
    /// in front of the log bounds it.
    pub fn push(&self, item: T) -> Result<(), T> {
        self.sender.send(item).map_err(|rejected| rejected.0)
    }
}

/// Starts a worker: a synchronous function that is called with all queued items.
///
/// `work` may block. To process only a part of a batch, it must store the rest itself. In
/// production it runs on a thread called `name`. Under simulation it runs in a task that sleeps for
/// a seeded time before each call, as a disk would.
pub fn worker<T, W>(name: &str, work: W) -> WorkerQueue<T>
where
    T: Send + 'static,
    W: FnMut(Vec<T>) + Send + 'static,
{
    start_worker(name, || {}, work)
}

/// Starts a [`worker`] with low priority: when all processors are busy, its thread gets a third of
/// the time that another thread gets. `pacer` controls its pauses.
pub(crate) fn background_worker<T, W>(name: &str, pacer: Pacer, mut work: W) -> WorkerQueue<T>
where
    T: Send + 'static,
    W: FnMut(Vec<T>) + Send + 'static,
{
    const NICE: i32 = 5;
    start_worker(name, || system::lower_priority(NICE), move |items| pacer.run(|| work(items)))
}

/// Starts a worker whose thread, if it gets one, first calls `prepare`.
fn start_worker<T, W>(name: &str, prepare: fn(), mut work: W) -> WorkerQueue<T>
where
    T: Send + 'static,
    W: FnMut(Vec<T>) + Send + 'static,
{
    let (sender, mut receiver) = mpsc::unbounded_channel();

    if simulation::active() {
        spawn(async move {
            let mut batch = Vec::new();
            while receiver.recv_many(&mut batch, usize::MAX).await > 0 {
                tokio::time::sleep(simulation::sync_delay()).await;
                work(std::mem::take(&mut batch));
            }
        });
    } else {
        let body = move || {
            prepare();
            let mut batch = Vec::new();
            while receiver.blocking_recv_many(&mut batch, usize::MAX) > 0 {
                work(std::mem::take(&mut batch));
            }
        };
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(body)
            .expect("the operating system can start a thread when a replica opens");
    }

    WorkerQueue { sender }
}

/// Runs `work`, which may block on the disk, without blocking other tasks. Needs a runtime.
pub async fn blocking<T, W>(work: W) -> T
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    if simulation::active() {
        tokio::time::sleep(simulation::disk_delay()).await;
        return work();
    }

    // One type of task for all callers, as in `spawn`.
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let value = join(tokio::task::spawn_blocking(work)).await;
    *value.downcast().expect("the value has the type that `work` returns")
}

/// Starts `work` like [`blocking`], without a task that waits for it. It must not panic.
fn spawn_blocking(work: impl FnOnce() + Send + 'static) {
    if simulation::active() {
        spawn(blocking(work));
    } else {
        tokio::task::spawn_blocking(work);
    }
}

/// Runs each of `jobs` on a thread of its own, and waits for all of them. A job is skipped under
/// simulation, or if no thread can be started, so this is only for work that is optional.
pub(crate) fn try_in_parallel(jobs: impl Iterator<Item = impl FnOnce() + Send>) {
    if simulation::active() {
        return;
    }
    std::thread::scope(|scope| {
        for job in jobs {
            let _ = std::thread::Builder::new().spawn_scoped(scope, job);
        }
    });
}

/// Runs `work` in a task, so that it makes progress while the caller is not polled. Dropping the
/// future cancels it.
pub(crate) async fn in_task<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    join(AbortOnDrop::new(spawn(work))).await
}

/// Returns the output of a task that nobody else aborts. Its panic continues in the caller.
async fn join<T>(task: impl Future<Output = Result<T, JoinError>>) -> T {
    match task.await {
        Ok(output) => output,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and will end the caller's task, too.
        Err(_) => std::future::pending().await,
    }
}

/// Runs `work` on this thread, while another thread takes over its other tasks. A runtime with only
/// one thread is blocked.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Like [`blocking`], for background work: it pauses in [`pause_if_paced`].
pub(crate) async fn paced<T, W>(work: W) -> T
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    blocking(move || Pacer::default().run(work)).await
}

/// Blocks this thread, which must be a worker's or [`blocking`]'s, for `time`. Under simulation it
/// returns `false` immediately: all tasks share one thread, so nothing could happen meanwhile.
#[must_use]
pub fn try_sleep(time: Duration) -> bool {
    let can_sleep = !simulation::active();
    if can_sleep {
        std::thread::sleep(time);
    }
    can_sleep
}
