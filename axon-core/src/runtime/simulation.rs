//! Runs many replicas on one thread, from one seed.
//!
//! Each task belongs to a simulated node, which it inherits from the task that spawned it. So a
//! test can crash or pause a node, slow down its disk, or move its wall clock.

use futures_util::FutureExt;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;

/// The wall clock when a simulation begins. It is fixed, so that all runs show the same dates.
const START_MILLIS: u64 = 1_700_000_000_000;
/// The range of the time that a disk operation takes, unless the disk is slow.
const DISK_MICROS_MIN: u64 = 200;
const DISK_MICROS_MAX: u64 = 4_000;

/// A value for each node that has one.
type PerNode<T> = RefCell<BTreeMap<u64, T>>;

thread_local! {
    /// The state of the random numbers; `None` outside of a simulation.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
    static BEGUN: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The node whose task is being polled.
    static NODE: Cell<u64> = const { Cell::new(0) };
    /// How often the sizes are halved.
    static SHRINK: Cell<u32> = const { Cell::new(0) };
    static TASKS: PerNode<Vec<AbortHandle>> = const { RefCell::new(BTreeMap::new()) };
    /// The paused nodes, with the tasks to wake when they resume.
    static PAUSED: PerNode<Vec<Waker>> = const { RefCell::new(BTreeMap::new()) };
    /// The longest delay of each slow disk.
    static SLOW: PerNode<Duration> = const { RefCell::new(BTreeMap::new()) };
    /// The time that each sync takes in addition.
    static SYNC_TIMES: PerNode<Duration> = const { RefCell::new(BTreeMap::new()) };
    /// The milliseconds by which wall clocks are shifted.
    static CLOCKS: PerNode<i64> = const { RefCell::new(BTreeMap::new()) };
}

/// Turns this thread into a simulation with `seed`, until [`end`]. Call it inside a current-thread
/// runtime with a paused clock.
pub fn begin(seed: u64) {
    SEED.set(Some(seed));
    BEGUN.set(Some(super::now()));
    NODE.set(0);
    TASKS.with_borrow_mut(BTreeMap::clear);
    PAUSED.with_borrow_mut(BTreeMap::clear);
    SLOW.with_borrow_mut(BTreeMap::clear);
    SYNC_TIMES.with_borrow_mut(BTreeMap::clear);
    CLOCKS.with_borrow_mut(BTreeMap::clear);
}

/// Ends the simulation on this thread.
pub fn end() {
    SEED.set(None);
    SHRINK.set(0);
}

/// Halves the sizes of commands, frames, chunks and costs so many `times`, until [`end`]. Call it
/// before any replica starts.
pub fn set_shrink(times: u32) {
    SHRINK.set(times);
}

/// Returns how often the sizes are halved on this thread.
pub(crate) fn shrink() -> u32 {
    SHRINK.get()
}

/// Reports whether this thread is a simulation.
#[must_use]
pub fn active() -> bool {
    SEED.get().is_some()
}

/// Runs `future` as a part of `node`: [`pause`] stops it, and [`kill`] ends the tasks it spawns.
pub async fn on_node<F: Future>(node: u64, future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(move |context| {
        if waits_for_resume(node, context.waker()) {
            return Poll::Pending;
        }

        let outer = NODE.replace(node);
        let polled = future.as_mut().poll(context);
        NODE.set(outer);
        polled
    })
    .await
}

/// Aborts all tasks of `node`, as a crash would.
pub fn kill(node: u64) {
    let tasks = TASKS.with_borrow_mut(|tasks| tasks.remove(&node)).unwrap_or_default();
    tasks.iter().for_each(AbortHandle::abort);
}

/// Pauses `node` as a debugger would: its tasks stop, while time continues and messages for it
/// accumulate.
pub fn pause(node: u64) {
    PAUSED.with_borrow_mut(|paused| {
        paused.entry(node).or_default();
    });
}

/// Resumes `node`: everything that happened meanwhile reaches it immediately.
pub fn resume(node: u64) {
    let waiting = PAUSED.with_borrow_mut(|paused| paused.remove(&node)).unwrap_or_default();
    waiting.into_iter().for_each(Waker::wake);
}

/// Sets the longest delay of the disk of `node`; zero restores the default.
pub fn slow_disk(node: u64, longest: Duration) {
    SLOW.with_borrow_mut(|slow| slow.insert(node, longest));
}

/// Adds `time` to each write of the log and each checkpoint that `node` begins from now on.
pub fn slow_syncs(node: u64, time: Duration) {
    SYNC_TIMES.with_borrow_mut(|times| times.insert(node, time));
}

/// Moves the wall clock of `node` forwards or backwards.
pub fn shift_wall_clock(node: u64, millis: i64) {
    CLOCKS.with_borrow_mut(|clocks| *clocks.entry(node).or_default() += millis);
}

/// Reports whether `node` is paused. If so, `waker` is woken when it resumes.
fn waits_for_resume(node: u64, waker: &Waker) -> bool {
    PAUSED.with_borrow_mut(|paused| {
        let Some(waiting) = paused.get_mut(&node) else { return false };
        if !waiting.iter().any(|known| known.will_wake(waker)) {
            waiting.push(waker.clone());
        }
        true
    })
}

/// Spawns a task on the current node. Outside of a simulation this is `tokio::spawn`.
pub(super) fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    if !active() {
        return tokio::spawn(future);
    }

    let node = NODE.get();
    let handle = tokio::spawn(on_node(node, future).boxed());
    TASKS.with_borrow_mut(|tasks| {
        let tasks = tasks.entry(node).or_default();
        tasks.retain(|task| !task.is_finished());
        tasks.push(handle.abort_handle());
    });
    handle
}

pub(super) fn next_seed() -> Option<u64> {
    let seed = SEED.get()?;
    let next = SmallRng::seed_from_u64(seed).next_u64();
    SEED.set(Some(next));
    Some(next)
}

pub(super) fn disk_delay() -> Duration {
    let longest = SLOW.with_borrow(|slow| slow.get(&NODE.get()).map(Duration::as_micros));
    let longest = DISK_MICROS_MAX.max(longest.unwrap_or_default() as u64);
    Duration::from_micros(super::rng().random_range(DISK_MICROS_MIN..longest))
}

pub(super) fn sync_delay() -> Duration {
    disk_delay() + added_sync_time()
}

/// Returns the time that [`slow_syncs`] adds to a sync, or zero outside of a simulation. A worker
/// waits for it before it runs, so the sync itself cannot measure it.
pub(crate) fn added_sync_time() -> Duration {
    SYNC_TIMES.with_borrow(|times| times.get(&NODE.get()).copied()).unwrap_or_default()
}

pub(super) fn wall_clock_millis() -> u64 {
    let simulated = BEGUN.get().map_or(Duration::ZERO, |begun| begun.elapsed());
    let shown = START_MILLIS + simulated.as_millis() as u64;
    let shift = CLOCKS.with_borrow(|clocks| clocks.get(&NODE.get()).copied());
    shown.saturating_add_signed(shift.unwrap_or_default())
}
