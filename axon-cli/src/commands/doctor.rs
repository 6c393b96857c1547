//! `doctor`: checks of the cluster, each with its remedy.

use super::archive;
use super::cluster::{Survey, ask};
use crate::connection::Axon;
use crate::failure::{Exit, Result};
use crate::terminal;
use crate::values::{counted, escaped, size, timestamp};
use axon_core::wire::kv::time;
use axon_server::wire::Status;
use console::style;
use futures_util::future::join_all;
use serde::de::IgnoredAny;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

const CLOCK_SKEW_MS: i64 = 2_000;
const SLOW_SYNC_MS: f64 = 100.0;
const DISTANT_MS: f64 = 50.0;
/// A disk is short of space with less than a tenth free, unless that is this much.
const AMPLE_BYTES: u64 = 5 << 30;
const EXPIRES_SOON: Duration = Duration::from_hours(14 * 24);

/// What is wrong, and what to do.
type Finding = (String, String);
type Check = fn(&Survey) -> Vec<Finding>;

const CHECKS: [(&str, Check); 12] = [
    ("redundancy", redundancy),
    ("members", members),
    ("membership", |survey| warnings(survey, &["membership_differs", "other_cluster"])),
    ("elections", |survey| warnings(survey, &["repeated_elections"])),
    ("clocks", clocks),
    ("disk latency", |survey| each(survey, slow_disk)),
    ("disk space", disk_space),
    ("quotas", |survey| warnings(survey, &["quota_nearly_full"])),
    ("distance", distance),
    ("versions", versions),
    ("certificates", |survey| each(survey, expiring_certificate)),
    ("archive", archive_problems),
];

pub async fn run(axon: &Axon) -> Result {
    let (survey, mut problems) = (Survey::take(axon).await?, 0);
    if !axon.json {
        terminal::line(survey.headline())?;
    }
    let archive = archive::best_view(&survey).map(|(_, archive)| archive::summary(archive));

    // A cluster without an archive has nothing to report there, unless it expects one.
    let checks = CHECKS.into_iter().map(|(name, check)| (name, check(&survey)));
    let checks = checks
        .filter(|(name, findings)| *name != "archive" || archive.is_some() || !findings.is_empty());
    for (name, findings) in
        [("readiness", readiness(axon, &survey).await)].into_iter().chain(checks)
    {
        problems += findings.len() as u64;
        if findings.is_empty() && !axon.json {
            terminal::line(format_args!("{}       {name}", style("ok").green()))?;
        }
        for (text, remedy) in findings {
            if axon.json {
                terminal::json(
                    &serde_json::json!({ "check": name, "problem": text, "remedy": remedy }),
                )?;
            } else {
                let [text, remedy] = [text, remedy].map(escaped);
                terminal::line(format_args!(
                    "{}  {name}: {text}\n         {remedy}",
                    style("problem").red().bold()
                ))?;
            }
        }
    }
    match archive {
        _ if axon.json => {}
        Some(lines) => {
            lines.iter().try_for_each(|line| terminal::line(format_args!("         {line}")))?;
        }
        None => terminal::line(format_args!(
            "{}      archive: --archive turns continuous backup on",
            style("off").yellow()
        ))?,
    }
    if problems == 0 {
        Ok(())
    } else {
        Err(Exit::Failed.because(format!("found {}", counted(problems, "problem"))))
    }
}

fn each(survey: &Survey, check: fn(&Status) -> Option<Finding>) -> Vec<Finding> {
    survey.statuses().filter_map(check).collect()
}

/// Asks the members that run whether they can serve.
async fn readiness(axon: &Axon, survey: &Survey) -> Vec<Finding> {
    let running = survey.members.iter().filter(|(_, status)| status.is_ok());
    let asking = running.map(async |(member, _)| {
        let failure = ask::<IgnoredAny>(axon, member, "/readyz").await.err()?;
        let remedy = if survey.view.voters.contains(&member.id) {
            "restart no other voter until it is ready"
        } else {
            "send its clients to other nodes until it is ready"
        };
        Some((format!("{} is not ready: {}", member.name, failure.message), remedy.into()))
    });
    join_all(asking).await.into_iter().flatten().collect()
}

fn redundancy(survey: &Survey) -> Vec<Finding> {
    let quorum = &survey.view.quorum;
    let (alive, needed, voters) = (quorum.alive, quorum.needed, quorum.voters);
    // Only the replicas know of voters that are full or behind, but they warn with a delay.
    let reported = warnings(survey, &["no_fault_tolerance"]);
    let (text, remedy) = if alive < needed {
        (
            format!("no quorum: {alive} of {voters} voters are up, {needed} are needed"),
            "start the voters that are down; if they are lost, see `axon-server recover --help`",
        )
    } else if alive > needed || !reported.is_empty() {
        return reported;
    } else if alive < voters {
        (
            format!("no further voter may fail: {alive} of {voters} are up"),
            "start or replace those that are down",
        )
    } else {
        (
            format!(
                "no redundancy: the cluster has {}, and stops if one fails",
                counted(voters as u64, "voter")
            ),
            "grow it to three with `axon member invite`",
        )
    };
    vec![(text, remedy.into())]
}

fn members(survey: &Survey) -> Vec<Finding> {
    let findings = survey.members.iter().filter_map(|(member, status)| {
        let (name, id) = (&member.name, member.id);
        let peer = survey.view.peers.iter().find(|peer| peer.id == id);
        let cause = peer.and_then(|peer| peer.error.as_deref()).unwrap_or("no response");
        Some(match (status, survey.is_alive(member)) {
            (Err(_), false) => (
                format!("{name} (id {id}) is down: {cause}"),
                format!("start it; if it is lost, run `axon member remove {name}`, then `axon member invite`"),
            ),
            (Ok(_), false) => (
                format!("{name} runs, but {} cannot reach it: {cause}", survey.view.name),
                format!("check the network and the firewall for {}", member.peer_address),
            ),
            (Err(_), true) if member.address.is_empty() => return None,
            (Err(failure), true) => (
                format!("{name} was not checked: {}", failure.message),
                "check that it runs, and that this machine can reach the address that it advertises".into(),
            ),
            (Ok(status), true) => (
                format!("the data of {name} may be corrupt: {}", status.integrity.corruption.as_ref()?),
                "check its disk and its memory; its log says whether it has rejoined".into(),
            ),
        })
    });
    findings.collect()
}

/// Returns the members' own warnings of these `kinds`, each once.
fn warnings(survey: &Survey, kinds: &[&str]) -> Vec<Finding> {
    let mut seen = BTreeSet::new();
    let all =
        survey.statuses().flat_map(|status| status.warnings.iter().map(|it| (&status.name, it)));
    let new = all.filter(|(_, it)| kinds.contains(&it.kind.as_str()) && seen.insert(&it.text));
    let finding = new.map(|(name, warning)| {
        let remedy = match warning.kind.as_str() {
            "membership_differs" => {
                "make --members agree with `axon member ls`, and restart the nodes one by one"
            }
            "no_fault_tolerance" => "stop no voter until the warning is cleared",
            "quota_nearly_full" => "`axon quota ls` shows the usage, and `axon du PREFIX` what takes the space",
            "disk_too_small" => {
                "to replace it, stop it, empty its data directory, and start it with --join or a new invitation"
            }
            _ => "`axon events` shows what has happened",
        };
        (format!("{name} reports: {}", warning.text), remedy.into())
    });
    finding.collect()
}

fn name_of(survey: &Survey, id: axon_core::NodeId) -> &str {
    survey
        .members
        .iter()
        .find(|(member, _)| member.id == id)
        .map_or("a member", |(member, _)| &member.name)
}

fn clocks(survey: &Survey) -> Vec<Finding> {
    let peers = survey.view.peers.iter().filter(|peer| peer.alive);
    let mut offsets: Vec<_> =
        peers.filter_map(|peer| Some((peer.clock_offset_ms?, peer.id))).collect();
    offsets.push((0, survey.view.node_id));
    offsets.sort_unstable();
    let median = offsets[offsets.len() / 2].0;
    let skewed = offsets.into_iter().filter_map(|(offset, id)| {
        let ahead = Some(offset.saturating_sub(median)).filter(|it| it.saturating_abs() >= CLOCK_SKEW_MS)?;
        let (seconds, side) = (ahead.unsigned_abs() / 1_000, if ahead > 0 { "ahead of" } else { "behind" });
        let text = format!("the clock of {} is {seconds} s {side} the others", name_of(survey, id));
        Some((text, "synchronize it with NTP: tokens, certificates and the times in the history depend on it".into()))
    });
    skewed.collect()
}

fn slow_disk(Status { name, sync_p99_ms, .. }: &Status) -> Option<Finding> {
    let remedy = "move its data directory to an SSD that nothing else keeps busy";
    (*sync_p99_ms >= SLOW_SYNC_MS)
        .then(|| (format!("{name} takes up to {sync_p99_ms:.0} ms to sync its log"), remedy.into()))
}

fn disk_space(survey: &Survey) -> Vec<Finding> {
    [each(survey, low_space), warnings(survey, &["disk_too_small"])].concat()
}

fn low_space(Status { name, disk, .. }: &Status) -> Option<Finding> {
    let disk =
        disk.as_ref().filter(|disk| disk.low || disk.free < AMPLE_BYTES.min(disk.total / 10))?;
    let effect = if disk.low { ", too little for writes" } else { "" };
    let text = format!("{name} has {} of {} free{effect}", size(disk.free), size(disk.total));
    Some((
        text,
        "enlarge the disk or free space on it; `axon du` shows what the store holds".into(),
    ))
}

fn distance(survey: &Survey) -> Vec<Finding> {
    let voters =
        survey.view.peers.iter().filter(|peer| peer.alive && survey.view.voters.contains(&peer.id));
    let distant = voters.filter_map(|peer| {
        let round_trip = peer.round_trip_ms.filter(|millis| *millis >= DISTANT_MS)?;
        let text = format!("a round trip from {} to {} takes {round_trip:.0} ms", survey.view.name, name_of(survey, peer.id));
        let remedy = "writes wait for the nearest majority: keep the leader there, with --prefer-follower on distant voters";
        Some((text, remedy.into()))
    });
    distant.collect()
}

fn versions(survey: &Survey) -> Vec<Finding> {
    if survey.statuses().all(|status| status.version == survey.view.version) {
        return Vec::new();
    }
    let each: Vec<_> = survey
        .statuses()
        .map(|status| format!("{} runs {}", status.name, status.version))
        .collect();
    vec![(
        each.join(", "),
        "upgrade the others, one at a time; then see `axon upgrade status`".into(),
    )]
}

fn expiring_certificate(Status { name, certificate_expires, .. }: &Status) -> Option<Finding> {
    let expires =
        certificate_expires.map(time).filter(|at| *at < SystemTime::now() + EXPIRES_SOON)?;
    let remedy = "replace the files of --tls-cert and --tls-key; an invited node needs a running member with the secret";
    Some((format!("the certificate of {name} expires at {}", timestamp(expires)), remedy.into()))
}

fn archive_problems(survey: &Survey) -> Vec<Finding> {
    let remedy = "check the bucket, its credentials and the key; `axon backup save` takes a backup meanwhile";
    archive::problems(survey).into_iter().map(|text| (text, remedy.into())).collect()
}
