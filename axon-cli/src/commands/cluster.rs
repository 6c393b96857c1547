//! `status`, `events` and `member`.

use crate::connection::{Axon, Consent, get};
use crate::failure::{Exit, Result, malformed};
use crate::terminal::{self, Table, cell};
use crate::values::{encoded, escaped, size, timestamp};
use axon_core::NodeId;
use axon_core::status::{Health, HealthState, Status};
use axon_core::wire::kv::time;
use axon_server::wire::cluster::MemberStatus;
use axon_server::wire::{self, Invitations, ListedInvitation, Members, NodeStatus};
use clap::{Args, Subcommand};
use console::style;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a single member may take to answer.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks `member` itself, at the address that it advertises.
pub async fn ask<T: DeserializeOwned>(
    axon: &Axon,
    member: &MemberStatus,
    target: &str,
) -> Result<T> {
    if member.address.is_empty() {
        return Err(Exit::Failed.because("it has no API"));
    }
    get(&axon.client.member(&member.address)?.with_timeout(MEMBER_TIMEOUT), target).await
}

/// The cluster as its members see it.
pub struct Survey {
    /// The status of the leader if that answers, or else of the node that reaches most voters.
    pub view: Status,
    /// The verdict of the same node.
    pub health: Health,
    pub members: Vec<(MemberStatus, Result<Status>)>,
}

impl Survey {
    pub async fn take(axon: &Axon) -> Result<Self> {
        let (first, Members { members, .. }): (NodeStatus, _) =
            tokio::try_join!(axon.get("/v1/status"), axon.get("/v1/members"))?;

        let ask_member = async |member: &MemberStatus| {
            if member.id == first.status.node_id {
                return Ok(first.clone());
            }

            let answer: NodeStatus = ask(axon, member, "/v1/status").await?;
            let id = answer.status.node_id;
            if id != member.id {
                return Err(Exit::Failed.because(format!("id {id} answers at its address")));
            }
            Ok(answer)
        };
        let answers = join_all(members.iter().map(ask_member)).await;

        let best = answers.iter().flatten().max_by_key(|node| node.status.recency());
        let NodeStatus { status: view, health } = best.cloned().unwrap_or(first);

        let statuses = answers.into_iter().map(|answer| answer.map(|node| node.status));
        Ok(Self { view, health, members: members.into_iter().zip(statuses).collect() })
    }

    /// Returns the status of each member that has answered.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.members.iter().filter_map(|(_, status)| status.as_ref().ok())
    }

    /// Reports whether the cluster hears from `member`.
    pub fn is_alive(&self, member: &MemberStatus) -> bool {
        self.view.peers.iter().find(|peer| peer.id == member.id).is_none_or(|peer| peer.alive)
    }

    pub fn state(&self, member: &MemberStatus, status: &Result<Status>) -> String {
        match status {
            Ok(_) if !self.is_alive(member) => "cut off".into(),
            Ok(status) => status.raft_state.as_str().into(),
            Err(_) if self.is_alive(member) => "no answer".into(),
            Err(_) => "down".into(),
        }
    }

    pub fn headline(&self) -> String {
        let Status { cluster_id, leader, revision, .. } = &self.view;
        let leader = leader
            .as_ref()
            .map_or("no leader".into(), |leader| format!("leader {}", escaped(&leader.name)));

        let outage = match self.health.state {
            HealthState::NoQuorum => ", NO QUORUM",
            HealthState::ReadOnly => ", READ-ONLY",
            _ => "",
        };
        let voters =
            format!("{} of {} voters up", self.health.voters.online, self.health.voters.total);
        format!("cluster {cluster_id}, revision {revision}, {leader}, {voters}{outage}")
    }
}

pub async fn status(axon: &Axon) -> Result {
    if axon.json {
        return terminal::json(&axon.get::<Value>("/v1/status").await?);
    }
    let survey = Survey::take(axon).await?;
    terminal::line(survey.headline())?;
    let rows = survey.members.iter().map(|(member, status)| {
        let MemberStatus { id, name, membership, address, version, .. } = member.clone();
        let (state, status) = (survey.state(member, status), status.as_ref().ok());
        let free = status.and_then(|it| it.disk.as_ref()).map(|disk| size(disk.free));
        [
            id.to_string(),
            name,
            address,
            membership,
            state,
            cell(status.map(|it| it.revision)),
            cell(free),
            cell(version),
        ]
    });
    Table::new(["ID", "NAME", "ADDRESS", "ROLE", "STATE", "REVISION", "FREE", "VERSION"], rows)
        .print()?;

    // The cluster hears from these members, so the cause is on this side.
    for (member, status) in &survey.members {
        if let Err(failure) = status
            && survey.is_alive(member)
        {
            terminal::say(format_args!("{}: {}", member.name, failure.message));
            if let Some(hint) = &failure.hint {
                terminal::say(format_args!("hint: {hint}"));
            }
        }
    }

    if survey.health.state != HealthState::Healthy {
        terminal::say("something is wrong: `axon doctor` says what to do");
    }
    Ok(())
}

/// Show elections, membership changes, disk errors and other events
///
/// Each member remembers its last 1,024 events since its start.
#[derive(Args)]
pub struct Events {
    /// How many to show
    #[arg(short = 'n', long, value_name = "N", default_value_t = 30)]
    limit: usize,
    /// Keep printing new events
    #[arg(short, long)]
    follow: bool,
}

impl Events {
    pub async fn run(self, axon: &Axon) -> Result {
        // The start and the number of each member's last event.
        let (mut seen, mut limit) = (BTreeMap::<NodeId, (u64, u64)>::new(), self.limit);
        loop {
            let Members { members, .. } = axon.get("/v1/members").await?;
            let logs =
                join_all(members.iter().map(|it| ask::<wire::Events>(axon, it, "/v1/events")))
                    .await;
            let (mut events, is_first) = (Vec::new(), seen.is_empty());
            for (member, log) in members.iter().zip(logs) {
                let last = seen.entry(member.id).or_default();
                match log {
                    Ok(log) => {
                        for event in log.events {
                            if last.0 != log.boot || last.1 < event.seq {
                                *last = (log.boot, event.seq);
                                events.push((&member.name, event));
                            }
                        }
                    }
                    Err(failure) if is_first => {
                        terminal::say(format_args!("{}: {}", member.name, failure.message));
                    }
                    Err(_) => {}
                }
            }
            events.sort_by_key(|(_, event)| event.time);
            for (member, event) in &events[events.len().saturating_sub(limit)..] {
                let wire::events::Event { seq, time: millis, kind, text } = event;
                if axon.json {
                    terminal::json(
                        &json!({ "member": member, "seq": seq, "time": millis, "kind": kind, "text": text }),
                    )?;
                } else {
                    let [member, kind, text] = [member.as_str(), kind, text].map(escaped);
                    terminal::line(format_args!(
                        "{} {member} {}: {text}",
                        timestamp(time(*millis)),
                        style(kind).bold()
                    ))?;
                }
            }
            if !self.follow {
                return Ok(());
            }
            terminal::flush()?;
            limit = usize::MAX;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Add, remove and replace members
///
/// To replace a dead member: `axon member remove NAME`, then `axon member invite`, which prints how to start the new node.
/// Change one member at a time, and wait until `axon status` shows the new one as a voter.
#[derive(Subcommand)]
pub enum Member {
    /// List the members
    Ls,
    /// Prepare the start of a new member, and print its command line
    ///
    /// If the cluster has a secret, that includes an invitation for one node and one hour. The node becomes a voter when it
    /// has caught up.
    Invite {
        /// The name or address that the new node advertises. Default: the address from which it connects
        #[arg(long)]
        host: Option<String>,
    },
    /// List the invitations that can still be used, and the nodes that have yet to join
    Invitations,
    /// Revoke an invitation
    Uninvite {
        /// Its id
        id: String,
    },
    /// Make a learner a voter
    Promote {
        /// The name or the id
        member: String,
    },
    /// Remove a member permanently
    ///
    /// It is refused if the other voters would have no quorum.
    Remove {
        /// The name or the id
        member: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Hand the leadership to another voter
    Lead {
        /// The name or the id. Default: the voter with the smallest lag
        member: Option<String>,
    },
}

impl Member {
    pub async fn run(self, axon: &Axon) -> Result {
        match self {
            Self::Ls => list(axon).await,
            Self::Invite { host } => invite(axon, host).await,
            Self::Invitations => invitations(axon).await,
            Self::Uninvite { id } => {
                let target = format!("/v1/invitations/{}", encoded(&id));
                axon.done(&axon.send("DELETE", &target, None).await?, "revoked the invitation")
            }
            Self::Promote { member } => {
                let answer = axon
                    .send("POST", &format!("/v1/members/{}/promote", encoded(&member)), None)
                    .await?;
                axon.done(&answer, format_args!("{member} is a voter"))
            }
            Self::Remove { member, consent } => remove(axon, &member, consent).await,
            Self::Lead { member } => {
                let to = match member {
                    Some(member) => Some(find(axon, &member).await?.id),
                    None => None,
                };
                let answer =
                    axon.send("POST", "/v1/leader/transfer", Some(&json!({ "to": to }))).await?;
                axon.done(&answer, format_args!("id {} is the leader", answer["leader"]))
            }
        }
    }
}

async fn remove(axon: &Axon, member: &str, consent: Consent) -> Result {
    let (id, name, state) = match find(axon, member).await {
        Ok(MemberStatus { id, name, membership, alive, .. }) => {
            let state = if alive { "running" } else { "down" };
            (id, name, format!("id {id}, {membership}, {state}"))
        }
        Err(failure) => {
            let Some(id) = find_joining(axon, member).await else { return Err(failure) };
            (id, format!("id {id}"), "not joined yet".to_owned())
        }
    };

    if consent.dry_run {
        check_removal(axon, &name).await?;
    }
    if !consent.allows(axon, format_args!("remove {name} ({state})"))? {
        return Ok(());
    }

    let answer = axon.send("DELETE", &format!("/v1/members/id:{id}"), None).await?;
    axon.done(&answer, format_args!("removed {name}; `axon member invite` adds another member"))
}

/// Fails if the cluster would reject the removal of `name`.
async fn check_removal(axon: &Axon, name: &str) -> Result {
    let path = format!("/api/v1/nodes/{name}/plan?action=decommission");

    // A node without the dashboard has no plans, and neither has one that is not a member yet.
    let Ok(plan) = axon.get::<Value>(&path).await else {
        terminal::say("this node cannot tell whether the cluster would allow the removal");
        return Ok(());
    };

    match plan["reason"].as_str() {
        Some(reason) => Err(Exit::Failed.because(escaped(reason))),
        None => Ok(()),
    }
}

/// Returns the id in `text` if its node has yet to join, and the user may know that.
async fn find_joining(axon: &Axon, text: &str) -> Option<NodeId> {
    let id = NodeId(text.parse().ok()?);
    let Invitations { joining, .. } = axon.get("/v1/invitations").await.ok()?;
    joining.contains(&id).then_some(id)
}

async fn find(axon: &Axon, member: &str) -> Result<MemberStatus> {
    let Members { mut members, .. } = axon.get("/v1/members").await?;
    let id = member.strip_prefix("id:").unwrap_or(member);
    members.retain(|known| known.name == member || known.id.to_string() == id);
    match &members[..] {
        [one] => Ok(one.clone()),
        [] => Err(Exit::Absent
            .because(format!("no member {member}"))
            .hint("`axon member ls` lists them")),
        _ => Err(Exit::Usage
            .because(format!("{member} means several members: name one by its id, as in id:3"))),
    }
}

async fn list(axon: &Axon) -> Result {
    let document: Members = axon.get("/v1/members").await?;
    if axon.json {
        return terminal::json(&document);
    }
    let rows = document.members.into_iter().map(|it| {
        let state = if !it.alive {
            "down"
        } else if it.leader {
            "leader"
        } else {
            "up"
        };
        [it.id.to_string(), it.name, it.membership, state.into(), it.address, it.peer_address]
    });
    Table::new(["ID", "NAME", "ROLE", "STATE", "ADDRESS", "PEER ADDRESS"], rows).print()
}

async fn invite(axon: &Axon, host: Option<String>) -> Result {
    let survey = Survey::take(axon).await?;
    let start = start_command(&survey, host.as_deref().unwrap_or("HOST"));
    let running =
        || survey.members.iter().filter(|(_, status)| status.is_ok()).map(|(member, _)| member);
    // Only a node with the secret can invite.
    for member in running() {
        let (node, body) = (axon.client.member(&member.address)?, json!({ "host": host }));
        let invitation: Value = match node.request("POST", "/v1/invitations", Some(&body)).await {
            Ok(answer) => serde_json::from_slice(&answer).map_err(malformed)?,
            Err(error) if error.kind() == axon_core::ErrorKind::Conflict => continue,
            Err(error) => return Err(error.into()),
        };
        if axon.json {
            return terminal::json(&invitation);
        }
        terminal::say(
            "start the new node within an hour; on another machine, or if the others have a token, add --token-file FILE:",
        );
        return terminal::line(format_args!(
            "{start} --join-token {}",
            escaped(invitation["token"].as_str().unwrap_or_default())
        ));
    }
    let peers = running().map(|member| escaped(&member.peer_address)).collect::<Vec<_>>().join(",");
    if axon.json {
        return terminal::json(&json!({ "join": peers }));
    }
    terminal::say(
        "no running member has a secret, so there is no invitation; start the new node with:",
    );
    terminal::line(format_args!("{start} --join {peers}"))
}

/// Returns the command that starts a new member on `host`, without the flag by which it joins.
fn start_command(survey: &Survey, host: &str) -> String {
    let run = format!("axon-server run --name NAME --data-dir EMPTY_DIR --listen {host}:PORT");
    let Some(archive) = survey.statuses().find_map(|status| status.archive.as_ref()) else {
        return run;
    };

    let key = if archive.encrypted { "--archive-key-file FILE" } else { "--archive-plaintext" };
    format!("{run} --archive {} {key}", escaped(&archive.url))
}

async fn invitations(axon: &Axon) -> Result {
    let Invitations { invitations, joining } = axon.get("/v1/invitations").await?;
    for id in joining {
        terminal::say(format_args!(
            "id {id} is admitted, and has not joined yet; `axon member remove {id}` revokes it"
        ));
    }

    if axon.json {
        return invitations.iter().try_for_each(terminal::json);
    }

    let row = |ListedInvitation { id, host, expires }| {
        [escaped(id), cell(host.map(escaped)), timestamp(time(expires))]
    };
    Table::new(["ID", "HOST", "EXPIRES"], invitations.into_iter().map(row)).print()
}
