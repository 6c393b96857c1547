//! Tests the policies of budgets in paused time.

use super::*;
use futures_util::FutureExt;
use std::pin::pin;

/// Returns an empty permit on a new connection of `user`.
pub(crate) fn permit(budget: &Budget, user: &str) -> Permit {
    budget.permit(BudgetAccount { client: ClientId::User(user.into()), closer: Arc::default() })
}

async fn take(budget: &Budget, user: &str, amount: usize) -> Option<Permit> {
    tokio::time::advance(Duration::from_millis(1)).await;
    let mut permit = permit(budget, user);
    permit.try_resize(amount).then_some(permit)
}

fn closed<const N: usize>(permits: &[Option<Permit>; N]) -> [bool; N] {
    let is_closed = |permit: &Permit| permit.account.closer.is_closed();
    permits.each_ref().map(|permit| permit.as_ref().is_some_and(is_closed))
}

#[tokio::test(start_paused = true)]
async fn a_preemptive_budget_evicts_only_much_heavier_clients() {
    let budget = Budget::preemptive("test", 100, 75);
    let greedy = [take(&budget, "a", 40).await, take(&budget, "a", 35).await];
    assert!(take(&budget, "a", 1).await.is_none(), "it has its share");

    let modest = [take(&budget, "b", 25).await];
    assert!(take(&budget, "b", 15).await.is_none(), "nobody holds twice as much as it would");
    assert_eq!(closed(&greedy), [false; 2]);

    let late = [take(&budget, "c", 30).await];
    assert_eq!((closed(&greedy), closed(&modest)), ([true, false], [false]));
    assert_eq!(((budget.used(), budget.evictions()), closed(&late)), ((90, 1), [false]));
    drop((greedy, modest, late));
    assert!(budget.0.ledger.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn busy_clients_leave_room_for_the_next_one() {
    let budget = Budget::new("test", 1_000);
    let mut held = Vec::new();
    for user in ["a", "b", "c"].repeat(50) {
        held.extend(take(&budget, user, 10).await);
    }
    assert_eq!(budget.used(), 900);

    held.extend(take(&budget, "d", 100).await);
    held.extend(take(&budget, "small", 2).await);
    assert_eq!((budget.used(), budget.evictions()), (1_002, 0));
}

#[tokio::test(start_paused = true)]
async fn an_overdraft_is_bounded_and_takes_nothing_from_others() {
    let budget = Budget::new("test", 100);
    let mut greedy = permit(&budget, "a");
    greedy.force(120);
    let modest = [take(&budget, "b", 25).await];
    assert_eq!(budget.used(), 145);

    greedy.force(126);
    assert_eq!((budget.used(), closed(&modest)), (25, [false]));
    drop((greedy, modest));
    assert!(budget.0.ledger.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_is_not_overtaken_and_evicts_only_unread_responses() {
    let budget = Budget::new("test", 4_000);
    let working = [take(&budget, "a", 2_000).await];
    let _unread = permit(&budget, "b").attach(vec![0; 1_000].into());

    let begun = Instant::now();
    let mut large = permit(&budget, "c");
    let mut waiting = pin!(large.acquire(1_500));
    assert!((&mut waiting).now_or_never().is_none());
    assert!(take(&budget, "d", 500).await.is_none());

    waiting.await;
    assert_eq!(begun.elapsed().as_secs(), STALL_TIMEOUT.as_secs());
    assert_eq!((budget.evictions(), closed(&working)), (1, [false]));
}

#[tokio::test(start_paused = true)]
async fn bytes_are_charged_until_their_last_part_is_dropped() {
    let budget = Budget::new("test", 4_000);
    let part = permit(&budget, "b").attach(vec![0; 1_000].into()).slice(..1);
    assert_eq!(budget.used(), 1_256);
    drop(part);
    assert_eq!(budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_their_own_client_only() {
    let budget = Budget::new("test", 100);
    let held = take(&budget, "a", 70).await;
    let mut first = permit(&budget, "a");
    let mut second = permit(&budget, "a");

    let mut first = pin!(first.acquire(50));
    let mut second = pin!(second.acquire(1));
    assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
    assert!(permit(&budget, "b").acquire(10).now_or_never().is_some());

    drop(held);
    tokio::join!(first, second);
}

#[test]
fn an_ipv6_network_counts_as_one_address() {
    let network = |text: &str| text.parse().map(network);
    assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:1"));
    assert_ne!(network("2001:db8:0:1::1"), network("2001:db8::1"));
    assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
}
