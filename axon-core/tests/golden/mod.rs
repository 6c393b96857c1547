//! Golden tests of a cluster: the scripts in `tests/scripts`, run in memory with a paused clock.
//!
//! A script consists of blocks of commands, each followed by `---` and by the expected output. The output is
//! compared exactly. `UPDATE=1` writes the actual output into the script instead; review it before you commit
//! it. [`commands`] lists the commands, [`fixture`] is what they act on.
//!
//! A seed varies the delays of disks and all timers, and a script must print the same with any
//! seed. `SEEDS=50` runs each script with fifty seeds.

mod commands;
mod engine;
mod fixture;
mod leases;
mod script;
mod waits;
mod words;

/// Defines one test for each script, named after it.
macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                script::run(stringify!($name));
            }
        )*

        #[test]
        fn every_script_is_a_test() {
            assert_eq!(script::names(), [$(stringify!($name)),*]);
        }
    };
}

scripts! {
    a_copied_directory_does_not_run_next_to_the_original
    a_dead_member_is_replaced_under_its_name
    a_dead_voter_is_replaced_after_a_while
    a_deposed_leader_refuses_linearizable_reads
    a_distant_replica_has_time_to_reach_its_peers
    a_follower_forwards_writes
    a_joining_node_retries_until_there_is_a_leader
    a_killed_replica_resumes_on_its_disks
    a_leader_removed_while_it_is_cut_off_is_notified
    a_leader_that_nobody_reaches_hands_over
    a_leader_whose_entries_do_not_arrive_is_replaced
    a_leader_with_a_different_state_steps_down_and_halts
    a_leader_without_a_quorum_does_not_hold_its_followers
    a_leader_without_a_quorum_is_replaced_by_its_last_follower
    a_learner_is_promoted_when_it_has_caught_up
    a_learner_removed_before_its_promotion_is_notified
    a_lease_takes_its_keys_with_it
    a_member_that_never_votes_is_not_promoted
    a_member_that_returns_is_not_replaced
    a_new_member_is_not_considered_dead
    a_node_joins_through_any_member
    a_paused_leader_serves_no_stale_reads
    a_removal_checks_which_members_answer_now
    a_removal_that_would_lose_the_quorum_is_rejected
    a_removed_leader_transfers_leadership_first
    a_removed_member_is_notified_and_disturbs_nobody
    a_removed_member_that_keeps_running_does_not_raise_the_term
    a_replica_that_was_rolled_back_is_quarantined_and_rejoins
    a_replica_with_a_different_state_is_quarantined_and_rejoins
    a_restarting_member_keeps_its_name
    a_scrub_finds_a_damaged_row
    a_swap_whose_answer_is_lost_is_not_a_conflict
    a_voter_in_a_crash_loop_loses_its_vote
    a_write_whose_answer_is_lost_is_applied_once
    an_acknowledged_put_survives_its_leader
    an_idempotency_key_applies_its_write_once_across_leaders
    calls_on_a_joining_replica_wait_until_it_is_a_member
    different_states_are_resolved_when_enough_voters_answer
    events_report_what_happened
    history_expires_across_leader_changes
    leadership_is_transferred_on_request
    leases_outlive_their_leader
    quorum_loss_is_reported_immediately
    repeated_elections_and_restarts_are_findings
    states_without_a_majority_halt_all_replicas
    two_dead_members_with_one_name_are_replaced_together
    votes_move_away_from_stopping_replicas
    writes_continue_while_leadership_moves
}
