#![allow(clippy::unwrap_used, reason = "tests")]
use super::*;
use crate::status::{MemberReport, MemberView};
use std::collections::BTreeSet;

/// The wanted voters, the members with the ids 1, 2, 3 and so on, and the next step.
///
/// A member is a voter (`V`), a standby (`S`) or a read replica (`R`). It has worked for an
/// hour, unless it is `gone`, `behind` or `copying`, or has been so only `briefly`. `twin` has
/// the name of member 2, `cut` does not reach member 2, and `flaps` has been failing now and then.
/// Addresses sort like ids, but that of `last` comes last. Member 1 leads, and `founds` a new
/// cluster.
const CASES: &str = "
    3 | V V V S R                          | nothing
    3 | V S                                | nothing
    3 | V S S,copying                      | nothing
    3 | V S,listed,briefly                 | nothing
    3 | V S S                              | promote 2
    3 | V S,briefly S                      | nothing
    3 | V,founds S,briefly S,briefly       | promote 2
    3 | V,listed S,listed                  | promote 2
    2 | V S                                | promote 2
    3 | V V R S,copying S,behind S,stops   | nothing
    3 | V V S S,listed                     | promote 4
    3 | V V,stops V                        | nothing
    3 | V V,stops V S,stops S,briefly      | swap 2 5
    3 | V,stops V,stops V,stops S          | swap 2 4
    3 | V V,stops,manual V S               | nothing
    3 | V,stops V V S                      | swap 1 4
    3 | V,stops V,stops V,stops S S S      | swap 2 4, 3 5
    3 | V V,stops V S,behind               | swap 2 4
    3 | V V,stops V S,behind S             | swap 2 5
    3 | V V,stops V S,copying              | nothing
    3 | V,stops S                          | swap leader 2
    1 | V,stops V,behind                   | demote 1
    1 | V,stops V                          | demote 1
    3 | V V,gone V                         | nothing
    3 | V V,gone,briefly V S               | nothing
    3 | V V,gone,briefly,stops V S         | swap 2 4
    3 | V V,gone V S,briefly               | swap 2 4
    3 | V V,gone V,gone S                  | nothing
    3 | V V,briefly,flaps V S              | swap 2 4
    3 | V V,gone,briefly,flaps V S,briefly | nothing
    3 | V V,behind V S,briefly             | nothing
    3 | V V,behind V S                     | swap 2 4
    3 | V V,gone,briefly V S S,twin        | promote 5
    4 | V V V S,twin                       | nothing
    3 | V V,gone,briefly V V               | demote 2
    3 | V V V V                            | demote 4
    3 | V,@a V,@a V,@b S,@b S,@c           | swap 2 5
    3 | V,@a V,@a V,@b S,@b                | nothing
    3 | V,@a V,@a V,@b S,@c,briefly        | nothing
    3 | V,@a V,@b V,@a S,@c,cut            | nothing
    3 | V,@a V,@a V,@b,gone,briefly S,@c   | nothing
    3 | V,@a V,@b,stops V,@c S,@a S,@b     | swap 2 5
    3 | V,listed V V,listed S,listed       | swap 2 4
    1 | V,listed,last V,listed V,listed    | demote 1
    1 | V,listed,last S,listed             | swap leader 2
    1 | V,listed S,listed                  | nothing
    2 | V,@a,listed V,@b S,@a,listed       | nothing
    3 | V V V S,gone                       | forget 4
    3 | V V V S,gone,briefly               | nothing
    3 | V V V R,gone S,gone,invited        | nothing
    1 | V S,gone,briefly S,twin            | forget 2";

fn observed(id: u64, words: &[&str]) -> Observed {
    let has = |word| words.contains(&word);
    let member = Member {
        name: format!("node{}", if has("twin") { 2 } else { id }),
        peer_address: format!("pod-{}", if has("last") { 10 } else { id }),
        zone: words.iter().find_map(|word| word.strip_prefix('@')).unwrap_or("").into(),
        promotion: match () {
            () if has("R") => Promotion::Never,
            () if has("manual") => Promotion::Manual,
            () => Promotion::Auto,
        },
        is_invited: has("invited"),
        ..Member::default()
    };
    Observed {
        id: NodeId(id),
        member,
        condition: match () {
            () if has("gone") => MemberState::Gone,
            () if has("behind") => MemberState::Impaired,
            () => MemberState::Working,
        },
        duration: Duration::from_secs(if has("briefly") { 1 } else { 3_600 }),
        failing_for: if has("flaps") { SETTLED_AFTER } else { Duration::ZERO },
        is_stopping: has("stops"),
        is_listed: has("listed"),
        is_replicating: !has("copying"),
    }
}

fn planner(voters_wanted: usize, descriptions: &str) -> Planner {
    let mut view = ClusterView { configs: vec![BTreeSet::new()], members: Vec::new() };
    let mut members = Vec::new();

    for (id, description) in (1..).zip(descriptions.split_whitespace()) {
        let words: Vec<&str> = description.split(',').collect();
        let observed = observed(id, &words);
        if words.contains(&"V") {
            view.configs[0].insert(observed.id);
        }

        let unreachable = if words.contains(&"cut") { vec![NodeId(2)] } else { Vec::new() };
        let report = MemberReport { unreachable, ..MemberReport::default() };
        view.members.push(MemberView {
            id: observed.id,
            report: (observed.condition != MemberState::Gone).then_some(report),
            is_behind: observed.condition == MemberState::Impaired,
            ..MemberView::default()
        });
        members.push(observed);
    }

    let is_cluster_new = descriptions.contains("founds");
    Planner { view, members, leader: NodeId(1), voters_wanted, is_cluster_new, remove_after: None }
}

#[test]
fn plans_the_next_step() {
    for case in CASES.trim().lines() {
        let columns: Vec<&str> = case.split('|').map(str::trim).collect();
        let plan = planner(columns[0].parse().unwrap(), columns[1]).next();

        let step = match plan.map(|plan| plan.step) {
            None => "nothing".to_owned(),
            Some(PlanStep::Promote(id)) => format!("promote {id}"),
            Some(PlanStep::Swap(trades)) => {
                let pairs = trades.iter().map(|trade| format!("{} {}", trade.voter, trade.standby));
                format!("swap {}", pairs.collect::<Vec<_>>().join(", "))
            }
            Some(PlanStep::SwapLeader(id)) => format!("swap leader {id}"),
            Some(PlanStep::Demote(id)) => format!("demote {id}"),
            Some(PlanStep::Forget(id)) => format!("forget {id}"),
        };
        assert_eq!(step, columns[2], "{case}");
    }
}

#[test]
fn forgets_standbys_early_if_too_many_are_gone() {
    for (gone, expected) in [(GONE_MAX, None), (GONE_MAX + 1, Some(PlanStep::Forget(NodeId(2))))] {
        let mut planner = planner(1, &format!("V{}", " S,gone".repeat(gone)));
        planner.remove_after = Some(Duration::MAX);
        assert_eq!(planner.next().map(|plan| plan.step), expected);
    }
}
