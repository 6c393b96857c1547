//! Operations: steps, limits and cancelling.
#![allow(clippy::unwrap_used, reason = "tests")]
use super::*;

fn begin(
    operations: &Operations,
    kind: &str,
    node: Option<&str>,
) -> Result<OperationHandle, ControlError> {
    let steps = vec!["first".to_owned(), "second".to_owned()];
    operations.begin(kind, node.map(ToOwned::to_owned), "anna".to_owned(), steps)
}

fn states(operations: &Operations, id: u64) -> (Progress, Vec<Progress>) {
    let operation = operations.find(id).unwrap();
    (operation.state, operation.steps.into_iter().map(|step| step.state).collect())
}

#[tokio::test(start_paused = true)]
async fn an_operation_goes_from_step_to_step_and_ends() {
    use Progress::{Done, Pending, Running};
    let operations = Operations::default();
    let run = begin(&operations, "restart", Some("node1")).unwrap();
    assert_eq!(states(&operations, 1), (Running, vec![Pending, Pending]));

    run.begin_step(Cancel::No).unwrap();
    run.note("it takes its time");
    tokio::time::advance(Duration::from_millis(1_500)).await;
    assert_eq!(states(&operations, 1), (Running, vec![Running, Pending]));
    let shown = operations.find(1).unwrap();
    assert_eq!((shown.actor.as_str(), shown.can_cancel), ("anna", false));
    assert_eq!(
        (shown.steps[0].ms, shown.steps[0].note.as_deref()),
        (1_500, Some("it takes its time"))
    );

    run.begin_step(Cancel::Now).unwrap();
    tokio::time::advance(Duration::from_millis(500)).await;
    run.end(Progress::Done, None);
    assert_eq!(states(&operations, 1), (Done, vec![Done, Done]));
    let ended = operations.find(1).unwrap();
    assert_eq!(ended.steps.iter().map(|step| step.ms).collect::<Vec<_>>(), [1_500, 500]);
    assert_eq!((ended.ended.unwrap() - ended.started, ended.can_cancel), (2_000, false));
}

#[tokio::test]
async fn a_failed_operation_has_an_error_and_cancelled_steps() {
    let operations = Operations::default();
    let run = begin(&operations, "start", Some("node1")).unwrap();
    run.begin_step(Cancel::No).unwrap();
    run.end(Progress::Failed, Some("no node answers".to_owned()));
    let cancelled = Progress::Cancelled;
    assert_eq!(states(&operations, 1), (Progress::Failed, vec![Progress::Failed, cancelled]));
    assert_eq!(operations.find(1).unwrap().error.as_deref(), Some("no node answers"));
    // One that is dropped does not run for ever.
    drop(begin(&operations, "start", Some("node1")).unwrap());
    assert_eq!(states(&operations, 2).0, Progress::Failed);
}

#[tokio::test]
async fn there_is_one_operation_per_node_and_one_on_all_excludes_others() {
    let operations = Operations::default();
    let first = begin(&operations, "restart", Some("node1")).unwrap();
    let busy = begin(&operations, "decommission", Some("node1")).unwrap_err();
    assert!(busy.to_string().starts_with("operation 1 (restart) is running on node1"), "{busy}");
    let other = begin(&operations, "restart", Some("node2")).unwrap();
    assert!(begin(&operations, "rolling_restart", None).is_err());

    first.end(Progress::Done, None);
    other.end(Progress::Done, None);
    let all = begin(&operations, "rolling_restart", None).unwrap();
    let busy = begin(&operations, "restart", Some("node2")).unwrap_err();
    assert!(busy.to_string().contains("(rolling_restart) is running on the whole cluster"));
    all.end(Progress::Done, None);
    begin(&operations, "restart", Some("node2")).unwrap();
}

#[tokio::test]
async fn stopping_and_killing_are_always_admitted_and_cancel_what_runs() {
    let operations = Operations::default();
    for (on, node) in [("start", Some("node1")), ("rolling_restart", None)] {
        let run = begin(&operations, on, node).unwrap();
        run.begin_step(Cancel::No).unwrap();
        let stop = begin(&operations, "stop", Some("node1")).unwrap();
        assert!(begin(&operations, "stop", Some("node1")).is_err(), "one is enough");
        let kill = begin(&operations, "kill", Some("node1")).unwrap();
        stop.begin_step(Cancel::No).unwrap();
        kill.begin_step(Cancel::No).unwrap();
        assert_eq!(states(&operations, run.id).1[0], Progress::Running, "the step is finished");
        assert!(matches!(run.begin_step(Cancel::No), Err(ControlError::Cancelled)));
        run.end(Progress::Cancelled, None);

        let [done, cancelled] = [Progress::Cancelled; 2];
        assert_eq!(states(&operations, run.id), (cancelled, vec![done, cancelled]));
        assert!(begin(&operations, "start", Some("node1")).is_err(), "it is being stopped");
        stop.end(Progress::Done, None);
        kill.end(Progress::Done, None);
    }
}

#[tokio::test]
async fn a_step_is_cancelled_afterwards_or_immediately_or_not_at_all() {
    let operations = Operations::default();
    assert!(matches!(operations.cancel(1), Err(ControlError::UnknownOperation(1))));
    let run = begin(&operations, "restart", Some("node1")).unwrap();
    run.begin_step(Cancel::No).unwrap();
    assert!(matches!(operations.cancel(1), Err(ControlError::Rejected(_))));

    run.begin_step(Cancel::Now).unwrap();
    operations.until_waits(1, Duration::from_secs(10)).await;
    let waiting = run.unless_cancelled(std::future::pending::<()>());
    let cancelling = async { operations.cancel(1).unwrap() };
    let (waited, _) = tokio::join!(waiting, cancelling);
    assert!(matches!(waited, Err(ControlError::Cancelled)));
    run.end(Progress::Cancelled, None);
    assert!(matches!(operations.cancel(1), Err(ControlError::Rejected(_))));

    let run = begin(&operations, "rolling_restart", None).unwrap();
    run.begin_step(Cancel::AfterStep).unwrap();
    operations.cancel(2).unwrap();
    assert_eq!(states(&operations, 2).1[0], Progress::Running);
    assert!(matches!(run.begin_step(Cancel::AfterStep), Err(ControlError::Cancelled)));
}

#[tokio::test]
async fn waiting_for_the_end_has_a_deadline() {
    let operations = Operations::default();
    let run = begin(&operations, "start", Some("node1")).unwrap();
    let soon = Duration::from_millis(20);
    assert_eq!(operations.until_ended(1, soon).await.unwrap().state, Progress::Running);
    let waiting = tokio::spawn({
        let operations = operations.clone();
        async move { operations.until_ended(1, Duration::from_mins(1)).await }
    });
    run.end(Progress::Done, None);
    assert_eq!(waiting.await.unwrap().unwrap().state, Progress::Done);
    assert_eq!(operations.until_ended(7, soon).await, None);
}

#[tokio::test]
async fn all_running_operations_and_the_latest_that_ended_are_stored() {
    let operations = Operations::default();
    let oldest = begin(&operations, "start", Some("node1")).unwrap();
    for _ in 0..ENDED_MAX + 50 {
        begin(&operations, "start", Some("node2")).unwrap().end(Progress::Done, None);
    }
    let _newest = begin(&operations, "start", Some("node2")).unwrap();
    let ids: Vec<u64> = operations.list().iter().map(|operation| operation.id).collect();
    assert_eq!(ids.len(), ENDED_MAX + 2);
    assert_eq!((ids[0], *ids.last().unwrap()), (252, oldest.id));
}
