//! When leadership moves, and to whom.

use super::*;
use crate::deadlines::TICK;
use crate::status::{MemberReport, MemberView};

const FAST: Duration = Duration::from_millis(5);
const SLOW: Duration = Duration::from_millis(800);

/// Returns what the healthy leader 1 of `count` voters knows, if these pairs of them are `cut` off
/// from each other. The last voter has the longest log.
fn cluster(count: u64, cut: &[[u64; 2]]) -> Evidence {
    let ids = || (1..=count).map(NodeId);
    let is_cut =
        |one: NodeId, other: NodeId| cut.contains(&[one.0.min(other.0), one.0.max(other.0)]);

    let members = ids().map(|id| {
        let others = ids().filter(|other| *other != id);
        let (unreachable, reachable) = others.partition(|other| is_cut(id, *other));
        let report = MemberReport { reachable, unreachable, ..MemberReport::default() };
        MemberView { id, report: Some(report), ..MemberView::default() }
    });
    let voters = ids().skip(1).map(|id| Voter {
        id,
        sync_p99: FAST,
        matched: Some(10 + id.0),
        has_applied_more: false,
        wants_to_lead: true,
    });

    Evidence {
        myself: NodeId(1),
        view: ClusterView { configs: vec![ids().collect()], members: members.collect() },
        configs: vec![(1..=count).collect()],
        voters: voters.collect(),
        disk: DiskSpeed { is_stalled: false, is_slow: false, sync_p99: FAST },
        durable_index: 10,
        is_low_on_space: false,
        prefers_follower: false,
        sync_p99_max: Duration::from_millis(500),
        unreachable_after: UNREACHABLE_AFTER,
    }
}

/// Returns a leader of three with a slow or stalled disk, whose followers' syncs take so long.
fn bad_disk(is_stalled: bool, followers: [Duration; 2]) -> Evidence {
    let mut evidence = cluster(3, &[]);
    evidence.disk = DiskSpeed { is_stalled, is_slow: true, sync_p99: SLOW };
    for (voter, sync_p99) in evidence.voters.iter_mut().zip(followers) {
        voter.sync_p99 = sync_p99;
    }
    evidence
}

/// Returns a leader of three that prefers to follow, and whether each follower wants to lead.
fn reluctant(followers: [bool; 2]) -> Evidence {
    let mut evidence = Evidence { prefers_follower: true, ..cluster(3, &[]) };
    for (voter, wants_to_lead) in evidence.voters.iter_mut().zip(followers) {
        voter.wants_to_lead = wants_to_lead;
    }
    evidence
}

/// Returns the milliseconds until the first transfer, and its target; `None` after two minutes.
async fn first_transfer(evidence: &Evidence) -> Option<(u128, u64)> {
    let mut fitness = Fitness::new();
    let begun = runtime::now();

    while begun.elapsed() < Duration::from_mins(2) {
        if let Some(transfer) = fitness.check(evidence) {
            return Some((begun.elapsed().as_millis(), transfer.target.0));
        }
        tokio::time::sleep(TICK).await;
    }
    None
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_only_to_a_voter_that_is_better_off() {
    for (case, evidence, expected) in [
        ("all is well", cluster(3, &[]), None),
        ("low on space", Evidence { is_low_on_space: true, ..cluster(3, &[]) }, Some((0, 3))),
        ("the only voter is low", Evidence { is_low_on_space: true, ..cluster(1, &[]) }, None),
        ("a stalled disk", bad_disk(true, [FAST, FAST]), Some((2_000, 3))),
        ("stalled shared storage", bad_disk(true, [SLOW, SLOW]), None),
        ("a slow disk", bad_disk(false, [FAST, SLOW]), Some((2_000, 2))),
        ("only twice as slow", bad_disk(false, [SLOW / 2, SLOW]), None),
        ("no majority reaches it", cluster(3, &[[1, 2], [1, 3]]), Some((750, 3))),
        ("one voter cannot reach it", cluster(3, &[[1, 3]]), Some((30_000, 2))),
        ("two followers are cut off from each other", cluster(3, &[[2, 3]]), None),
        ("nobody has a majority", cluster(3, &[[1, 2], [1, 3], [2, 3]]), None),
        ("it prefers to follow", reluctant([true, false]), Some((0, 2))),
        ("so does everybody", reluctant([false, false]), None),
    ] {
        assert_eq!(first_transfer(&evidence).await, expected, "{case}");
    }
}
