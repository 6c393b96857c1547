//! `Election::run` while the cluster is healthy. `outages.rs` has the rest.

use axon_core::{Error, ErrorOutcome, Rejection, Revision, Store};
use axon_testkit::{DEADLINE, until};
use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

on_both_backends! {
    the_work_is_dropped_with_the_leadership_and_starts_again,
    work_that_has_finished_resigns,
    only_an_error_that_may_pass_starts_another_term,
    a_lost_lease_of_the_caller_ends_the_call,
}

#[derive(Debug, PartialEq)]
pub(super) enum Work {
    Began(Revision),
    Dropped,
}

struct ReportDrop(mpsc::UnboundedSender<Work>);

impl Drop for ReportDrop {
    fn drop(&mut self) {
        let _ = self.0.send(Work::Dropped);
    }
}

/// Spawns a leader of the election `jobs` whose work never ends, and returns what that work does.
pub(super) fn spawn_leader(
    election: axon_core::Election,
) -> (JoinHandle<Result<(), Error>>, mpsc::UnboundedReceiver<Work>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let task = tokio::spawn(async move {
        let sender = &sender;
        let running = election.run("me", async |term| {
            sender.send(Work::Began(term.token())).unwrap();
            let _report = ReportDrop(sender.clone());
            pending().await
        });
        running.await
    });
    (task, receiver)
}

async fn the_work_is_dropped_with_the_leadership_and_starts_again(store: Store) {
    let election = store.election("jobs");
    let once = store.with_idempotency_key("ignored").unwrap();
    let (task, mut work) = spawn_leader(once.election("jobs"));
    let Some(Work::Began(first)) = work.recv().await else { panic!() };

    election.withdraw(first).await.unwrap();
    assert_eq!(work.recv().await, Some(Work::Dropped));
    let Some(Work::Began(second)) = work.recv().await else { panic!() };
    assert!(second > first);
    assert_eq!(election.leader().await.unwrap().unwrap().value, "me");

    task.abort();
    assert_eq!(work.recv().await, Some(Work::Dropped));
    until("it resigns", async || election.leader().await.unwrap().is_none().then_some(())).await;
}

async fn work_that_has_finished_resigns(store: Store) {
    let election = store.election("jobs").ttl(10 * DEADLINE);
    assert_eq!(election.run("", async |_| Ok(7)).await, Ok(7));
    assert_eq!(election.leader().await, Ok(None));
}

async fn only_an_error_that_may_pass_starts_another_term(store: Store) {
    let terms = AtomicU32::new(0);
    let election = store.election("jobs");
    let running = election.run("", async |term| -> Result<(), Error> {
        Err(match terms.fetch_add(1, Ordering::Relaxed) {
            0 => Error::no_leader(ErrorOutcome::Unknown),
            1 => Error::compacted(Revision(1), Revision(2)),
            2 => Error::not_held(term.token()),
            3 => Rejection::LeaseNotFound { lease: term.lease().id() }.into(),
            _ => Error::not_held(Revision(1)),
        })
    });

    assert_eq!(running.await, Err(Error::not_held(Revision(1))), "that of another lock");
    assert_eq!(terms.into_inner(), 5);
    assert_eq!(store.election("").run("", async |_| Ok(())).await, Err(Error::EmptyKey));
}

async fn a_lost_lease_of_the_caller_ends_the_call(store: Store) {
    let lease = store.lease(DEADLINE).await.unwrap();
    let id = lease.id();
    let (task, mut work) = spawn_leader(store.election("jobs").lease(&lease));
    assert!(matches!(work.recv().await, Some(Work::Began(_))));

    lease.revoke().await.unwrap();
    assert_eq!(task.await.unwrap(), Err(Rejection::LeaseNotFound { lease: id }.into()));
}
