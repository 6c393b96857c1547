//! The bugs that the simulation must find, as edits of the library's source.
//!
//! Each one breaks a line that upholds a guarantee. All are planted in one copy of the source,
//! which is built once; a bug is active only on a thread that has its name.
//!
//! They are edits to a copy rather than switches in the library, so that the code that runs in
//! production is exactly the code that is read.

use crate::run::{RunReport, run, run_with_bankers, run_with_lessees};
use crate::{bad_disks, identity, liveness, moves, scaling, twins};

/// A bug to plant.
pub struct Bug {
    pub name: &'static str,
    /// The simulation that must find it.
    pub run: fn(u64) -> RunReport,
    pub edits: &'static [Patch],
}

/// A replacement in one file.
pub struct Patch {
    /// The path below `src`.
    pub file: &'static str,
    /// Code that occurs exactly once in the file.
    pub code: &'static str,
    /// Its replacement, in which `$CODE` is that code, and `$BUG` is true while the bug is active.
    pub with: &'static str,
}

/// Every bug.
pub const BUGS: [Bug; 45] = [
    // The planner moves votes even if that improves nothing.
    Bug {
        name: "EndlessSwaps",
        run: scaling::run,
        edits: &[Patch {
            file: "replica/membership/planner.rs",
            code: "placement >= current",
            with: "$CODE && !($BUG && placement == current)",
        }],
    },
    // The planner leaves its vote with a voter that is shutting down.
    Bug {
        name: "KeepVoteOnStop",
        run: scaling::run,
        edits: &[Patch {
            file: "replica/membership/planner.rs",
            code: "_ if hands_over",
            with: "$CODE && !$BUG",
        }],
    },
    // A vote is not synced before it is sent.
    Bug {
        name: "SkipVoteSync",
        run,
        edits: &[Patch {
            file: "storage/wal/writer.rs",
            code: "self.sync()?;",
            with: "if !($BUG && self.updates.is_empty()) { $CODE }",
        }],
    },
    // The leader acknowledges a put, with a guessed outcome, before a majority has it.
    Bug {
        name: "AckBeforeCommit",
        run,
        edits: &[Patch {
            file: "replica/client.rs",
            code: "let trace = Trace::current()",
            with: "use crate::machine::commands::{Command, PutOutcome};
                if $BUG && self.context.raft.is_leader() && let Command::Put(put) = &command.command {
                    let view = self.context.state.view();
                    let previous = view.get(&put.key)?.map(|pair| pair.mod_revision);
                    let guess = Outcome::Put(PutOutcome { revision: view.revision().next(), previous });
                    let proposed = Box::pin(self.proposer.propose(encoded, None, timeout, None));
                    let proposed = tokio::time::timeout(Duration::from_millis(1), proposed);
                    return proposed.await.unwrap_or(Ok(guess));
                }
                $CODE",
        }],
    },
    // A replica reports entries as durable as soon as they are queued.
    Bug {
        name: "AckBeforeSync",
        run,
        edits: &[
            Patch {
                file: "raft/engine/log.rs",
                code: "let mut records = Vec::new();",
                with: "$CODE
                    let callback = if $BUG { callback.io_completed(Ok(())); None } else { Some(callback) };",
            },
            Patch {
                file: "raft/engine/log.rs",
                code: "callback.io_completed(result",
                with: "let Some(callback) = callback else { return }; $CODE",
            },
        ],
    },
    // A linearizable read returns whatever this replica has applied.
    Bug {
        name: "LocalReads",
        run,
        edits: &[Patch {
            file: "replica/client.rs",
            code: "let Some(paused) = health::paused(&self.context)",
            with: "if $BUG { return Ok(self.context.state.view().position().index); } $CODE",
        }],
    },
    // The sync marker after the last group is in the same block as that group.
    Bug {
        name: "MarkerInLastBlock",
        run: bad_disks::run_with_a_lost_block,
        edits: &[Patch {
            file: "storage/wal/writer.rs",
            code: "whole_blocks(self.offset);",
            with: "if $BUG { self.offset } else { whole_blocks(self.offset) };",
        }],
    },
    // A command is applied again although its request id or idempotency key was used.
    Bug {
        name: "DropDedupe",
        run,
        edits: &[
            Patch {
                file: "machine/session.rs",
                code: "Some(self.outcomes[known]",
                with: "if $BUG { self.outcomes.remove(known); return None; } $CODE",
            },
            Patch {
                file: "machine/commands/idempotency.rs",
                code: "Some(known) if known.is_expired(key, context.metadata)",
                with: "$CODE || $BUG",
            },
        ],
    },
    // A checkpoint commits its rows before the log position they belong to.
    Bug {
        name: "AppliedNotAtomic",
        run,
        edits: &[Patch {
            file: "mvcc/checkpointer.rs",
            code: "shared.store.commit(",
            with: "if $BUG {
                    shared.store.commit(&mut changes.by_ref().filter(|row| row.table != Table::Meta))?;
                    shared.store.commit(&mut self.changes(Table::Meta))?;
                }
                $CODE",
        }],
    },
    // The next joining node gets the last allocated node id again.
    Bug {
        name: "ReuseNodeId",
        run,
        edits: &[Patch {
            file: "machine/nodes.rs",
            code: "*last = last.next();",
            with: "if !$BUG { $CODE }",
        }],
    },
    // Checksums of rows, and the hash over all rows, are not verified.
    Bug {
        name: "IgnoreChecksum",
        run,
        edits: &[
            Patch {
                file: "mvcc/row_checksums.rs",
                code: "u32::from_le_bytes(*stored) == checksum(table, key, row)",
                with: "($CODE || $BUG)",
            },
            Patch { file: "mvcc/verify.rs", code: "found == expected", with: "$CODE || $BUG" },
        ],
    },
    // The log is purged up to the last applied entry, not up to the checkpoint.
    Bug {
        name: "PurgeEarly",
        run,
        edits: &[Patch {
            file: "raft/engine/log.rs",
            code: "let point = PurgePoint { upto: LogIndex(log_id.index),",
            with: "let applied = || super::encoding::decode_log_id(&self.shared.state.view().position().log_id);
                let log_id: LogId = if $BUG { applied()? } else { log_id };
                $CODE",
        }],
    },
    // A leader serves reads under a wall-clock lease, shorter than any election, without asking a quorum.
    Bug {
        name: "WallClockLease",
        run,
        edits: &[
            Patch {
                file: "raft/read_index.rs",
                code: "let confirmed = confirm::read_index(raft)",
                with: "use openraft::rt::WatchReceiver;
                    type Leases = std::collections::BTreeMap<u64, u64>;
                    thread_local!(static LEASES: std::cell::RefCell<Leases> = Default::default());
                    let (id, now) = (raft.peers.myself().id.0, runtime::wall_clock_millis);
                    if $BUG && LEASES.with_borrow(|leases| leases.get(&id) > Some(&now())) {
                        let applied = raft.core.metrics().borrow_watched().last_applied;
                        return Ok(LogIndex(applied.map_or(0, |applied| applied.index)));
                    }
                    $CODE",
            },
            Patch {
                file: "raft/read_index.rs",
                code: "confirmed.ok_or(",
                with: "confirmed.inspect(|_| { LEASES.with_borrow_mut(|leases| leases.insert(id, now() + 150)); }).ok_or(",
            },
        ],
    },
    // A voter that has entered a later term still confirms a read index.
    Bug {
        name: "IgnoreLaterTerm",
        run,
        edits: &[Patch {
            file: "raft/confirm.rs",
            code: "report.term <= self.term",
            with: "($CODE || $BUG)",
        }, Patch {
            file: "raft/server/mod.rs",
            code: "self.is_vetted(peer.node_id)",
            with: "($CODE || $BUG)",
        }],
    },
    // A voter that cannot be reached confirms a read index.
    Bug {
        name: "SilenceConfirms",
        run,
        edits: &[Patch { file: "raft/confirm.rs", code: "_ => None,", with: "_ => $BUG.then_some(0)," }],
    },
    // A new leader returns the commit index that it had as a follower.
    Bug {
        name: "OutdatedCommit",
        run,
        edits: &[Patch {
            file: "raft/confirm.rs",
            code: "committed.committed_leader_id().term == term",
            with: "$CODE || $BUG",
        }],
    },
    // An unanswered vote request counts as granted.
    Bug {
        name: "QuorumHalf",
        run,
        edits: &[Patch {
            file: "raft/election.rs",
            code: "peers.ask(id, &address, request, PRE_VOTE_DEADLINE).await",
            with: "(match $CODE { Err(_) if $BUG => return Some(id), reply => reply })",
        }, Patch {
            file: "raft/peers/network/mod.rs",
            code: "self.ask(request, SYNC_DEADLINE).await",
            with: "(match $CODE {
                    Err(_) if $BUG => return Ok(VoteResponse::new(vote, None, true)),
                    reply => reply,
                })",
        }],
    },
    // A new leader does not know the leases of its predecessors, so that they never end.
    Bug {
        name: "ForgottenLeases",
        run: run_with_lessees,
        edits: &[Patch {
            file: "replica/expiry/lessor.rs",
            code: "leases::lease_of(&key)",
            with: "$CODE.filter(|_| !$BUG)",
        }],
    },
    // A keepalive is acknowledged, but gives its lease only half of its time.
    Bug {
        name: "EarlyExpiry",
        run: run_with_lessees,
        edits: &[Patch {
            file: "replica/expiry/lease_deadlines.rs",
            code: "at.saturating_add(known.ttl)",
            with: "if $BUG { at + known.ttl / 2 } else { $CODE }",
        }],
    },
    // A keepalive gives its lease a minute too much.
    Bug {
        name: "LateExpiry",
        run: run_with_lessees,
        edits: &[Patch {
            file: "replica/expiry/lease_deadlines.rs",
            code: "at.saturating_add(known.ttl)",
            with: "$CODE + if $BUG { 60_000 } else { 0 }",
        }],
    },
    // A lock is given to everybody who waits for it.
    Bug {
        name: "SharedLock",
        run: run_with_lessees,
        edits: &[Patch {
            file: "store/queue.rs",
            code: "mine.checked_sub(1)",
            with: "$CODE.filter(|_| !$BUG)",
        }],
    },
    // Apply does not wait for a checkpoint when the memtable is full.
    Bug {
        name: "UnboundedMemtable",
        run: bad_disks::run_with_a_slow_replica,
        edits: &[
            Patch {
                file: "raft/engine/apply.rs",
                code: "if !has_capacity",
                with: "$CODE && !$BUG",
            },
            Patch {
                file: "mvcc/reader.rs",
                code: "let mut checkpoint_ends =",
                with: "if $BUG { return; } $CODE",
            },
        ],
    },
    // The meter rejects nothing.
    Bug {
        name: "NoMeter",
        run: run_with_lessees,
        edits: &[Patch {
            file: "machine/meter.rs",
            code: "cost_limit: Cell::new(cost_limit)",
            with: "cost_limit: Cell::new(if $BUG { u64::MAX } else { cost_limit })",
        }],
    },
    // A value is released although the next version of its key shares it.
    Bug {
        name: "ReleaseKeptValue",
        run: run_with_lessees,
        edits: &[Patch {
            file: "machine/kv.rs",
            code: "if self.value != ValueEdit::Keep",
            with: "$CODE || $BUG",
        }],
    },
    // A transaction commits although what it read has changed.
    Bug {
        name: "StaleRead",
        run: run_with_bankers,
        edits: &[Patch {
            file: "machine/commands/commit.rs",
            code: "!read.is_unchanged(context, revision)?",
            with: "$CODE && !$BUG",
        }],
    },
    // A leader stays although a majority cannot send requests to it.
    Bug {
        name: "UnreachableStays",
        run: liveness::run,
        edits: &[Patch {
            file: "replica/membership/leadership.rs",
            code: "} else if is_unreachable {",
            with: "} else if $BUG { None $CODE",
        }],
    },
    // Followers that answer heartbeats are a quorum, even if no entry reaches them.
    Bug {
        name: "StalledIsQuorum",
        run: liveness::run,
        edits: &[Patch {
            file: "raft/election.rs",
            code: "!raft.followers.is_stalled(id)",
            with: "$BUG || $CODE",
        }],
    },
    // Time passes for leases while the leader has no quorum.
    Bug {
        name: "ExpireInOutage",
        run: liveness::run,
        edits: &[Patch {
            file: "replica/expiry/lessor.rs",
            code: "self.context.peers.is_acknowledged()",
            with: "($BUG || $CODE)",
        }],
    },
    // A replica does not learn that it was rolled back.
    Bug {
        name: "IgnoreRollback",
        run: liveness::run,
        edits: &[Patch {
            file: "raft/peers/ping.rs",
            code: "pong.rolled_back.contains(&self.myself.id)",
            with: "!$BUG && $CODE",
        }],
    },
    // The verdict says that a cluster takes no writes although it does.
    Bug {
        name: "NeverWritable",
        run: liveness::run,
        edits: &[Patch {
            file: "status/health/verdict.rs",
            code: "facts.outage.is_none(),",
            with: "!$BUG && $CODE",
        }],
    },
    // Members do not introduce themselves to empty nodes.
    Bug {
 name: "NoIntroductions",
 run: identity::run,
 edits: &[Patch {
 file: "lifecycle/bootstrap.rs",
 code: "Some(PeerRequest::Introduce(address))",
 with: "$CODE if !$BUG",
},],
    },
    // A start creates a cluster of several machines.
    Bug {
        name: "CreateAtStart",
        run: identity::run,
        edits: &[Patch {
            file: "fencing/empty.rs",
            code: "!poll.is_requested",
            with: "$CODE && !$BUG",
        }],
    },
    // A leader adopts the vote of its twin.
    Bug {
        name: "AdoptTwinVote",
        run: twins::run_with_twin,
        edits: &[Patch {
            file: "raft/peers/network/mod.rs",
            code: "!self.log.history().lacks_own_vote(",
            with: "$BUG || $CODE",
        }],
    },
    // A follower takes equal log ids for equal entries.
    Bug {
        name: "TrustLogIds",
        run: twins::run_with_rollback,
        edits: &[Patch {
            file: "raft/engine/history.rs",
            code: "&& !is_equal",
            with: "$CODE && !$BUG",
        }],
    },
    // A replica halts for a twin that has not proven that it works.
    Bug {
        name: "HaltOnSuspicion",
        run: twins::run_with_hung_machine,
        edits: &[Patch { file: "fencing/mod.rs", code: "twin.works", with: "($CODE || $BUG)" }],
    },
    // A replica serves although the listed nodes belong to another cluster.
    Bug {
 name: "NoListMajority",
 run: identity::run,
 edits: &[Patch {
 file: "fencing/mod.rs",
 code: "others == 0 || own > others",
 with: "$CODE || $BUG",
},],
    },
    // A replica keeps the cluster that it has created, although an older one claims it.
    Bug { name: "IgnoreClaim", run: identity::run, edits: &[Patch { file: "fencing/mod.rs", code: "&& prevails(claim, identity, seen.member_count)", with: "$CODE && !$BUG" }] },
    // A replica serves the cluster that it has created beside the one that it should join.
    Bug { name: "CreateBesideSeed", run: identity::run, edits: &[Patch { file: "fencing/mod.rs", code: "may_be_second && seen.voter_count < 2", with: "$CODE && !$BUG" }] },
    // A replica serves before it has checked the listed addresses.
    Bug {
 name: "NoFirstCheck",
 run: identity::run,
 edits: &[Patch {
 file: "replica/membership/fence.rs",
 code: "Verdict::Pending(_) =>",
 with: "Verdict::Pending(_) if !$BUG =>",
},],
    },
    // A replica that reaches itself by an outdated name takes itself for another cluster.
    Bug {
 name: "OwnTwin",
 run: identity::run,
 edits: &[Patch {
 file: "replica/membership/fence.rs",
 code: "(true, true) => Occupant::ThisProcess",
 with: "(true, true) if $BUG => Occupant::OtherCluster, $CODE",
},],
    },
    // A copy does not notice that its original answers at its address.
    Bug {
 name: "IgnoreOriginal",
 run: identity::run,
 edits: &[Patch {
 file: "replica/membership/fence.rs",
 code: "pong.boot == myself.boot",
 with: "$CODE || $BUG",
},],
    },
    // A copy forgets at its next start that it is one.
    Bug {
 name: "ForgetfulCopy",
 run: identity::run,
 edits: &[Patch {
 file: "lifecycle/startup.rs",
 code: "let writing = self.on_disk(",
 with: "if $BUG { return cause; } $CODE",
},],
    },
    // A copy that lacks writes is taken for a member that has moved.
    Bug {
 name: "OutdatedMove",
 run: identity::run,
 edits: &[Patch {
 file: "fencing/evidence.rs",
 code: "self.last_index < self.durable_index",
 with: "($CODE && !$BUG)",
},],
    },
    // A member is dialed only at the address that the log has.
    Bug {
        name: "IgnoreGossip",
        run: moves::run,
        edits: &[Patch {
            file: "raft/peers/probes.rs",
            code: "if !has_moved",
            with: "$CODE || $BUG",
        }],
    },
    // A replica forwards calls to a leader that has never reached it.
    Bug {
 name: "ForwardUnseen",
 run: identity::run,
 edits: &[Patch {
 file: "raft/reader/leader.rs",
 code: "self.peers.contact().last()?;",
 with: "if !$BUG { $CODE }",
},],
    },
];
