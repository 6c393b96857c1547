//! The commands of a script. `N` is a replica; `via=N` is the replica that handles the request, by default
//! the running one with the lowest number.
//!
//! ```text
//! cluster nodes=3 [disks] [age=60s] [compare=10] [large]  creates a cluster, in memory or on disks; 1 is
//!                              the leader. age: how long history is retained; compare: after how many
//!                              revisions states are compared; large: checkpoints count as large;
//!                              [remove_after=10s]: when unreachable standbys are removed;
//!                              [voters=5]: more voters than nodes
//! put N k=v, delete N k        writes through N; [once=key]: with that idempotency key
//! cas N k=v R                  writes through N if k was last changed by revision R
//! fill N count                 writes that many keys through N
//! get N k, local N k           reads on N: linearizable or local
//! grant N lease 10s            creates a lease through N that lasts this long
//! attach N k=v lease           writes through N, with that lease
//! keepalive N lease, revoke N lease, lease N lease   the last one shows its times and keys
//! begin <put or get ...>       starts the command without waiting; `finish` waits for the oldest one
//! timed <command>              also prints whether the result was immediate
//! start_load N, stop_load      puts one value after the other through N; ends that and prints a summary
//! partition 1 | 2 3, heal      cuts links in both directions; restores all links
//! cut 1 > 2 [dialed|large]    cuts one direction: all of it, the channels that 1 dials, or large frames
//! reset 1 2                    breaks the open channels
//! distance 400                 sets the round trip of all links, in milliseconds
//! kill N, restart N, stop N    crash; start again on its disk; graceful shutdown
//! pause N, resume N            suspends all tasks of N; resumes them
//! copy N M                     copies the directory of N, which is not running, for M; `restart M` uses it
//! roll_back N M                replaces the directory of N, which is not running, by the copy for M
//! add N [via=M] [name=..] [manual|never] [replace]   starts a node that joins through M, with that
//!                              promotion policy; `replace`: it may replace a silent member with its name
//! join N ...                   the same, without waiting until it is a member
//! remove N, promote N, transfer N    [via=M]
//! members, term                [via=M]
//! status [N ...]               every replica's own view
//! events N [kind ...]          the events of N, of these kinds or all
//! health N                     the verdict of N, with its findings
//! history [N ...]              how much history every replica retains
//! wait leader [N ...]          those replicas, or all, agree on the leader
//! wait any leader [N ...]      the same, without printing the leader
//! wait voters N ... [on M ...] those replicas, or all, see exactly these members, all of them voters
//! wait members count [via=M]   M sees that many members
//! wait rev N revision          N has applied that revision
//! wait swept revision          all replicas have deleted older history
//! wait dead N, wait alive N    [via=M]
//! wait ready [N ...]           those replicas, or all, can serve linearizable reads
//! wait equal                   all replicas have applied the same log index and have equal states
//! stopped N                    waits until N has stopped, and prints the reason
//! checkpoint N                 writes a checkpoint
//! damage N key bit             flips a bit of the value in N's checkpoint, with a valid checksum
//! wait scrubbed N              N has scrubbed its checkpoint in the background
//! sleep 10s                    lets time pass
//! ```

use super::fixture::{DEADLINE, ScriptCluster, StartOptions, address};
use super::leases;
use super::waits::{self, wait_leader, wait_voters};
use super::words::Words;
use axon_core::config::{History, Origin, Promotion};
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::{Cut, CutScope, Faults};
use axon_core::status::MemberStatus;
use axon_core::{
    Error, ErrorOutcome, Expect, KeyValue, NodeId, ReadConsistency, Revision, Store, Swap,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A result within this time is immediate: it did not wait for a deadline.
const IMMEDIATE_MAX: Duration = Duration::from_millis(50);
/// The interval between two puts of a load.
const LOAD_INTERVAL: Duration = Duration::from_millis(10);
/// How long writes may pause while leadership moves.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);

/// Runs one command and returns its output, without the final newline.
pub async fn run(fixture: &mut ScriptCluster, command: &str, location: &str) -> String {
    if let Some(timed) = command.strip_prefix("timed ") {
        let begun = runtime::now();
        let words = Box::pin(run(fixture, timed, location)).await;
        let speed = if begun.elapsed() <= IMMEDIATE_MAX { "immediately" } else { "after a wait" };
        return format!("{words}, {speed}");
    }
    let running = one(fixture, command, location);
    let ended = tokio::time::timeout(DEADLINE * 2, running).await;
    ended.unwrap_or_else(|_| panic!("{location}: timeout"))
}

async fn one(fixture: &mut ScriptCluster, command: &str, location: &str) -> String {
    let words = Words::parse(command, location);
    match words.word(0) {
        "cluster" => create_cluster(fixture, &words).await,
        "put" | "delete" | "cas" | "get" | "local" | "fill" => {
            let replica = fixture.replica(words.number(1)).clone();
            replica.run(data(replica.cluster.store(), command.to_owned())).await
        }
        "grant" | "attach" | "keepalive" | "revoke" | "lease" => {
            let replica = fixture.replica(words.number(1)).clone();
            let result = replica.run(leases::run(replica.cluster.store(), &words.plain)).await;
            result.unwrap_or_else(|error| show_error(&error))
        }
        "begin" => {
            let inner = words.plain[1..].join(" ");
            let store = fixture.replica(words.number(2)).cluster.store();
            fixture.begin(words.number(2), data(store, inner));
            String::new()
        }
        "finish" => {
            let begun = fixture.begun.pop_front().expect("a command is in progress");
            begun.await.unwrap_or_else(|_| "lost with its replica".into())
        }
        "start_load" | "stop_load" => load(fixture, &words).await,
        "partition" | "heal" | "cut" | "reset" | "distance" => network(fixture, &words),
        "kill" | "restart" | "stop" | "pause" | "resume" | "add" | "join" | "stopped" => {
            lifecycle(fixture, &words).await
        }
        "remove" | "promote" | "transfer" => member_change(fixture, &words).await,
        "copy" => {
            fixture.copy(words.number(1), words.number(2));
            String::new()
        }
        "roll_back" => {
            fixture.roll_back(words.number(1), words.number(2));
            String::new()
        }
        "checkpoint" => {
            let replica = fixture.replica(words.number(1)).clone();
            replica.run(replica.cluster.checkpoint()).await.unwrap();
            String::new()
        }
        "damage" => {
            fixture.damage(words.number(1), words.word(2), words.number(3) as u8);
            String::new()
        }
        "members" | "status" | "term" | "history" | "events" | "health" => view(fixture, &words),
        "wait" => waits::wait(fixture, &words).await,
        "sleep" => {
            tokio::time::sleep(seconds(words.word(1))).await;
            String::new()
        }
        _ => panic!("{location}: unknown command"),
    }
}

pub fn seconds(text: &str) -> Duration {
    let seconds = text.strip_suffix('s').and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.expect("seconds, as in 10s"))
}

async fn create_cluster(fixture: &mut ScriptCluster, words: &Words<'_>) -> String {
    let count: u64 = words.setting("nodes").unwrap_or("1").parse().unwrap();
    if words.flag("disks") {
        fixture.use_disks();
    }
    if let Some(age) = words.setting("age") {
        fixture.history = History::Keep { bytes: u64::MAX, age: seconds(age) };
    }
    if let Some(revisions) = words.setting("compare") {
        fixture.compare_revisions = revisions.parse().unwrap();
    }
    fixture.remove_after = words.setting("remove_after").map(seconds);
    let voters = words.setting("voters").map(|voters| voters.parse().unwrap());
    fixture.voters = voters.or((count > 1).then_some(count as usize));
    fixture.large = words.flag("large");
    for number in 1..=count {
        let origin = if number == 1 { Origin::Init(None) } else { Origin::Join(vec![address(1)]) };
        let name = format!("node{number}");
        let start =
            StartOptions { number, name, origin, promotion: Promotion::Auto, replace: false };
        fixture.start(start).await.unwrap();
        let replica = fixture.replica(number).clone();
        replica.run(replica.cluster.wait_ready(DEADLINE)).await.unwrap();
    }
    wait_voters(fixture, words, &(1..=count).collect::<Vec<_>>(), &[]).await;
    wait_leader(&words.replicas(usize::MAX, fixture), words.location).await
}

/// Reads and writes.
async fn data(store: Store, command: String) -> String {
    let words = Words::parse(&command, &command);
    let once = words.setting("once").map(|key| store.with_idempotency_key(key));
    let store = once.transpose().unwrap().unwrap_or(store);
    let result = match words.word(0) {
        "put" => {
            let (key, value) = words.word(2).split_once('=').expect("put N k=v");
            store.put(key, value.to_owned()).await.map(|put| format!("ok @rev {}", put.revision))
        }
        "delete" => store.delete(words.word(2).to_owned()).await.map(|deleted| {
            let existed = if deleted.existed { "ok" } else { "nothing to delete" };
            format!("{existed} @rev {}", deleted.revision)
        }),
        "cas" => {
            let (key, value) = words.word(2).split_once('=').expect("cas N k=v R");
            let expected = Expect::ModRevision(Revision(words.number(3)));
            store.put_if(key, expected, value.to_owned()).await.map(|swap| match swap {
                Swap::Done(put) => format!("ok @rev {}", put.revision),
                Swap::Conflict(found) => format!("conflict: {}", pair(key, found)),
            })
        }
        "fill" => fill(&store, words.number(2)).await,
        "get" => store.get(words.word(2)).await.map(|found| pair(words.word(2), found)),
        _ => {
            let local = store.with_consistency(ReadConsistency::Local);
            local.get(words.word(2)).await.map(|found| pair(words.word(2), found))
        }
    };
    let wrote = matches!(words.word(0), "put" | "delete" | "cas" | "fill");
    result.unwrap_or_else(|error| match error.outcome() {
        _ if !wrote => show_error(&error),
        ErrorOutcome::NotApplied => format!("{} (not applied)", show_error(&error)),
        ErrorOutcome::Unknown => format!("{} (unknown)", show_error(&error)),
    })
}

async fn fill(store: &Store, count: u64) -> Result<String, Error> {
    let puts = (0..count).map(|at| store.put(format!("fill{at}"), "x"));
    let puts = futures_util::future::try_join_all(puts).await?;
    let last = puts.iter().map(|put| put.revision).max().unwrap_or_default();
    Ok(format!("ok @rev {last}"))
}

/// Starts continuous puts, or stops them and returns a summary.
async fn load(fixture: &mut ScriptCluster, words: &Words<'_>) -> String {
    if let Some((task, stop)) = fixture.load.take() {
        stop.store(true, Ordering::Relaxed);
        return task.await.unwrap_or_else(|_| "lost with its replica".into());
    }
    let replica = fixture.replica(words.number(1)).clone();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let work = async move {
        let store = replica.cluster.store();
        let (mut longest, mut last, mut errors) = (Duration::ZERO, runtime::now(), "no error");
        for number in 0_u64.. {
            match store.put("load", number.to_string()).await {
                Ok(_) => {
                    longest = longest.max(last.elapsed());
                    last = runtime::now();
                }
                Err(error) if error.is_retryable() => errors = "retryable errors",
                Err(error) => return show_error(&error),
            }
            if stopped.load(Ordering::Relaxed) {
                break;
            }
            tokio::time::sleep(LOAD_INTERVAL).await;
        }
        let pause = if longest < PAUSE_MAX {
            "no long pause".into()
        } else {
            format!("a pause of {longest:?}")
        };
        format!("writes continued: {errors}, {pause}")
    };
    let number = words.number(1);
    let replica = fixture.replica(number).clone();
    let task = runtime::spawn(async move { replica.run(work).await });
    fixture.load = Some((task, stop));
    String::new()
}

fn pair(key: &str, found: Option<KeyValue>) -> String {
    match found {
        None => format!("{key} is absent"),
        Some(found) => {
            let value = String::from_utf8_lossy(&found.value);
            format!("{key} = {value} @rev {}, version {}", found.mod_revision, found.version)
        }
    }
}

fn show_error(error: &Error) -> String {
    format!("error: {error}")
}

fn network(fixture: &ScriptCluster, words: &Words<'_>) -> String {
    match words.word(0) {
        "partition" => {
            let text = words.plain[1..].join(" ");
            let groups: Vec<Vec<u64>> = text
                .split('|')
                .map(|group| Words::parse(group, words.location).numbers(0))
                .collect();
            fixture.partition(&groups);
        }
        "heal" => fixture.network.heal(),
        "cut" => {
            let (from, to) = (address(words.number(1)), address(words.number(3)));
            let scope = match words.plain.get(4) {
                Some(&"dialed") => CutScope::DialedBySender,
                Some(&"large") => CutScope::FramesAbove(1_400),
                _ => CutScope::All,
            };

            let faults =
                Faults { cut: Some(Cut::Stall), scope, ..fixture.network.faults(&from, &to) };
            fixture.network.set_faults(&from, &to, faults);
        }
        "distance" => {
            let delay = Duration::from_millis(words.number(1)) / 2;
            let faults = Faults { delay_min: delay, delay_max: delay, ..Faults::default() };
            fixture.network.set_all_faults(faults);
        }
        _ => fixture.reset(words.number(1), words.number(2)),
    }
    String::new()
}

async fn lifecycle(fixture: &mut ScriptCluster, words: &Words<'_>) -> String {
    let number = words.number(1);
    match words.word(0) {
        "kill" => fixture.kill(number).await,
        "restart" => {
            if let Err(error) = fixture.restart(number).await {
                return fixture.without_directory(&show_error(&error));
            }
        }
        "stop" => {
            let replica = fixture.replica(number).clone();
            replica.run(replica.cluster.shutdown()).await.unwrap();
            fixture.kill(number).await;
        }
        "pause" => simulation::pause(number),
        "resume" => simulation::resume(number),
        "stopped" => {
            let replica = fixture.replica(number).clone();
            let cause = replica.run(replica.cluster.stopped()).await;
            return fixture.without_directory(&cause.to_string());
        }
        _ => {
            let member = words.via(fixture).number;
            let name = words.setting("name").map_or_else(|| format!("node{number}"), str::to_owned);
            let promotion = match () {
                () if words.flag("manual") => Promotion::Manual,
                () if words.flag("never") => Promotion::Never,
                () => Promotion::Auto,
            };
            let origin = Origin::Join(vec![address(member)]);
            let replace = words.flag("replace");
            fixture.start(StartOptions { number, name, origin, promotion, replace }).await.unwrap();
            if words.word(0) == "join" {
                return String::new();
            }
            let replica = fixture.replica(number).clone();
            if let Err(error) = replica.run(replica.cluster.wait_ready(DEADLINE / 2)).await {
                return show_error(&error);
            }
            let status = replica.status().expect("the replica is ready");
            return format!("{} has the id {}", status.name, status.node_id);
        }
    }
    String::new()
}

async fn member_change(fixture: &ScriptCluster, words: &Words<'_>) -> String {
    let replica = words.via(fixture);
    let id = NodeId(words.number(1));
    let cluster = &replica.cluster;
    let result = match words.word(0) {
        "remove" => replica.run(cluster.remove(id)).await.map(|()| "ok".into()),
        "promote" => replica.run(cluster.promote(id)).await.map(|()| "ok".into()),
        _ => {
            let moved = replica.run(cluster.transfer_leadership(Some(id))).await;
            moved.map(|leader| format!("leader {leader}"))
        }
    };
    result.unwrap_or_else(|error| show_error(&error))
}

fn view(fixture: &ScriptCluster, words: &Words<'_>) -> String {
    match words.word(0) {
        "members" => match words.via(fixture).cluster.members() {
            Ok(members) => members.iter().map(member).collect::<Vec<_>>().join("\n"),
            Err(error) => show_error(&error),
        },
        "term" => words
            .via(fixture)
            .status()
            .map_or("no term".into(), |status| format!("term {}", status.term)),
        "events" => {
            let replica = fixture.replica(words.number(1));
            let events = replica.cluster.events(0).unwrap().events;
            let wanted = |kind: &str| words.plain.len() == 2 || words.flag(kind);
            let events = events.iter().filter(|event| wanted(event.kind.as_str()));
            let lines = events.map(|event| format!("{}: {}", event.kind.as_str(), event.text));
            lines.collect::<Vec<_>>().join("\n")
        }
        "health" => {
            let health = fixture.replica(words.number(1)).cluster.health().unwrap();
            let findings = health.findings.iter().map(|one| format!("{}: {}", one.kind, one.text));
            let lines: Vec<_> = [health.summary.clone()].into_iter().chain(findings).collect();
            mask_milliseconds(&lines.join("\n"))
        }
        "history" => {
            let lines = words.replicas(1, fixture).into_iter().map(|replica| {
                let (number, metrics) = (replica.number, replica.cluster.metrics());
                format!(
                    "n{number} {} bytes, compacted={} swept={}",
                    metrics.history_bytes, metrics.compacted_revision, metrics.swept_revision
                )
            });
            lines.collect::<Vec<_>>().join("\n")
        }
        _ => {
            let lines = words.replicas(1, fixture).into_iter().map(|replica| {
                let number = replica.number;
                match replica.cluster.status() {
                    Ok(status) => format!(
                        "n{number} {} {} term={} rev={}",
                        status.raft_state.as_str(),
                        status.membership.as_str(),
                        status.term,
                        status.revision
                    ),
                    Err(error) => format!("n{number} {}", show_error(&error)),
                }
            });
            lines.collect::<Vec<_>>().join("\n")
        }
    }
}

fn member(member: &MemberStatus) -> String {
    let alive = if member.alive { "alive" } else { "dead" };
    let leader = if member.leader { " leader" } else { "" };
    let (id, known) = (member.id, &member.member);
    format!(
        "{id} {} at {} {} {alive}{leader}",
        known.name,
        known.peer_address,
        member.membership.as_str()
    )
}

/// Replaces each number of milliseconds in `text` by `N`, because it depends on the seed.
fn mask_milliseconds(text: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;

    while let Some((before, after)) = rest.split_once(" ms") {
        masked += before.trim_end_matches(|letter: char| letter.is_ascii_digit());
        masked += "N ms";
        rest = after;
    }
    masked + rest
}
