//! `status`, `events` and `member`.

use crate::connection::{Axon, Consent, get};
use crate::failure::{FailureCode, Result, malformed};
use crate::terminal::{self, Table, cell};
use crate::values::{encoded, escaped, size, timestamp};
use axon_core::NodeId;
use axon_core::serve::Names;
use axon_core::status::{EventKind, Health, HealthState, Membership, Status};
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
/// How many changes of the membership `status` and `doctor` show, and for how long.
const CHANGES_MAX: usize = 5;
const CHANGE_AGE_MAX: Duration = Duration::from_hours(1);

/// Asks `member` itself, at the address that it advertises. If it has none, as when a service has
/// mounted the router, another member passes the question on.
pub async fn ask<T: DeserializeOwned>(
    axon: &Axon,
    member: &MemberStatus,
    target: &str,
) -> Result<T> {
    if member.address.is_empty() {
        if !member.alive {
            return Err(FailureCode::Failed.because("the member is down"));
        }
        let target = format!("{target}?node={}", encoded(&member.name));
        return get(&axon.client.with_timeout(MEMBER_TIMEOUT), &target).await;
    }
    get(&axon.client.member(&member.address)?.with_timeout(MEMBER_TIMEOUT), target).await
}

/// The cluster as its members see it.
pub struct ClusterReport {
    /// The status of the leader if that answers, or else of the node that reaches most voters.
    pub status: Status,
    /// The verdict of the same node.
    pub health: Health,
    pub members: Vec<MemberInfo>,
}

/// A member, and what it says about itself.
pub struct MemberInfo {
    /// Its entry in the list of members.
    pub member: MemberStatus,
    /// Its own status, or why it has not answered.
    pub status: Result<Status>,
}

impl MemberInfo {
    fn serves_no_api(&self) -> bool {
        let is_absent = matches!(&self.status, Err(failure) if failure.exit == FailureCode::Absent);
        is_absent && self.member.address.is_empty()
    }
}

impl ClusterReport {
    /// Asks any node for the members, and then each member for its status.
    pub async fn fetch(axon: &Axon) -> Result<Self> {
        let (first, Members { members, .. }): (NodeStatus, _) =
            tokio::try_join!(axon.get("/v1/status"), axon.get("/v1/members"))?;

        let ask_member = async |member: &MemberStatus| {
            if member.id == first.status.node_id {
                return Ok(first.clone());
            }

            let answer: NodeStatus = ask(axon, member, "/v1/status").await?;
            let id = answer.status.node_id;
            if id != member.id {
                return Err(FailureCode::Failed.because(format!(
                    "a different node (id {id}) responded at this member's address"
                )));
            }
            Ok(answer)
        };
        let answers = join_all(members.iter().map(ask_member)).await;

        let most_recent = answers.iter().flatten().max_by_key(|node| node.status.recency());
        let NodeStatus { status, health, .. } = most_recent.cloned().unwrap_or(first);

        let members = members
            .into_iter()
            .zip(answers)
            .map(|(member, answer)| MemberInfo { member, status: answer.map(|node| node.status) });
        Ok(Self { status, health, members: members.collect() })
    }

    /// Returns the members that have answered.
    pub fn responsive(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|view| view.status.is_ok()).map(|view| &view.member)
    }

    /// Returns the status of each member that has answered.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.members.iter().filter_map(|view| view.status.as_ref().ok())
    }

    /// Reports whether the cluster hears from `member`. The node whose status this is has no entry
    /// among its own peers, and counts as alive.
    pub fn is_alive(&self, member: &MemberStatus) -> bool {
        self.status.peers.iter().find(|peer| peer.id == member.id).is_none_or(|peer| peer.alive)
    }

    /// Returns the state of a member in a word or two.
    pub fn state(&self, view: &MemberInfo) -> String {
        let is_alive = self.is_alive(&view.member);
        match &view.status {
            Ok(status) if is_alive => status.raft_state.as_str().into(),
            Ok(_) => "cut off".into(),
            Err(_) if is_alive && view.serves_no_api() => "up, no API".into(),
            Err(_) if is_alive => "no response".into(),
            Err(_) => "down".into(),
        }
    }

    /// Prints the latest changes that the cluster has made to its membership, with their reasons.
    pub async fn print_recent_changes(&self, axon: &Axon) -> Result {
        // Each change is known only to the member that was the leader then.
        let requests =
            self.responsive().map(|member| ask::<wire::Events>(axon, member, "/v1/events"));
        let logs = join_all(requests).await;

        let mut changes: Vec<_> = logs.into_iter().flatten().flat_map(|log| log.events).collect();
        changes.retain(|event| {
            let age = time(event.time).elapsed().unwrap_or_default();
            event.kind == EventKind::MembershipAdjusted.as_str() && age < CHANGE_AGE_MAX
        });
        changes.sort_by_key(|event| event.time);

        for event in &changes[changes.len().saturating_sub(CHANGES_MAX)..] {
            let when = timestamp(time(event.time));
            terminal::line(format_args!("changed   {when} {}", escaped(&*event.text)))?;
        }
        Ok(())
    }

    /// Returns the state of the cluster in one line.
    pub fn headline(&self) -> String {
        let Status { cluster_id, leader, revision, .. } = &self.status;
        let leader = match leader {
            Some(leader) => format!("leader {}", escaped(&leader.name)),
            None => "no leader".into(),
        };

        let is_migrating = self.health.findings.iter().any(|finding| finding.kind == "migrating");
        let outage = match self.health.state {
            HealthState::NoQuorum => ", NO QUORUM",
            HealthState::ReadOnly => ", READ-ONLY",
            _ if is_migrating => ", FOLLOWING ETCD (only local reads)",
            _ => "",
        };
        let voters =
            format!("{} of {} voters up", self.health.voters.online, self.health.voters.total);
        let members = self.members.iter().map(|view| &view.member);
        let standbys = members.filter(|member| member.membership == Membership::Standby.as_str());
        let standbys = match standbys.filter(|member| self.is_alive(member)).count() {
            0 => String::new(),
            count => format!(", {count} standing by"),
        };
        format!("cluster {cluster_id}, revision {revision}, {leader}, {voters}{standbys}{outage}")
    }
}

pub async fn status(axon: &Axon) -> Result {
    if axon.json {
        return terminal::json(&axon.get::<Value>("/v1/status").await?);
    }

    let cluster = ClusterReport::fetch(axon).await?;
    terminal::line(cluster.headline())?;

    let headings = ["ID", "NAME", "ADDRESS", "ROLE", "STATE", "REVISION", "FREE", "VERSION"];
    let rows = cluster.members.iter().map(|view| status_row(&cluster, view));
    let mut table = Table::new(headings, rows);

    let service_versions = cluster.members.iter().map(|view| view.member.service_version);
    if service_versions.clone().any(|version| version.is_some()) {
        table.add_column("SERVICE", service_versions.map(cell));
    }
    table.print()?;

    let minimum = cluster.status.minimum_service_version;
    if minimum > 0 {
        terminal::line(format_args!("the service needs at least version {minimum}"))?;
    }
    cluster.print_recent_changes(axon).await?;

    // If the cluster hears from a member that has not answered, the cause is on this side.
    for view @ MemberInfo { member, status } in &cluster.members {
        if let Err(failure) = status
            && cluster.is_alive(member)
            && !view.serves_no_api()
        {
            terminal::say(format_args!("{}: {}", member.name, failure.message));
            if let Some(hint) = &failure.hint {
                terminal::say(format_args!("hint: {hint}"));
            }
        }
    }

    if cluster.health.state != HealthState::Healthy {
        terminal::say("the cluster is not healthy; run `axon doctor` for details");
    }
    Ok(())
}

fn status_row(cluster: &ClusterReport, view: &MemberInfo) -> [String; 8] {
    let MemberStatus { id, name, membership, address, version, .. } = view.member.clone();
    let state = cluster.state(view);

    let status = view.status.as_ref().ok();
    let revision = status.map(|status| status.revision);
    let free = status.and_then(|status| status.disk.as_ref()).map(|disk| size(disk.free));

    [id.to_string(), name, address, membership, state, cell(revision), cell(free), cell(version)]
}

/// Show elections, membership changes, disk errors and other events
///
/// Each member keeps its last 1,024 events until it restarts.
#[derive(Args)]
pub struct EventsArgs {
    /// Maximum number of entries to show
    #[arg(short = 'n', long, value_name = "N", default_value_t = 30)]
    limit: usize,
    /// Keep printing new events
    #[arg(short, long)]
    follow: bool,
}

/// The last event of a member that was read.
#[derive(Default)]
struct EventCursor {
    /// Identifies the start of the member. Its events are numbered anew after each start.
    boot: u64,
    seq: u64,
}

/// An event, with the name of the member that has reported it.
struct MemberEvent {
    member: String,
    event: wire::events::Event<'static>,
}

impl EventsArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let mut positions = BTreeMap::new();
        let mut limit = self.limit;

        loop {
            let events = fetch_new_events(axon, &mut positions).await?;
            for event in &events[events.len().saturating_sub(limit)..] {
                event.print(axon)?;
            }
            if !self.follow {
                return Ok(());
            }

            // The limit applies only to the events of the past.
            limit = usize::MAX;
            terminal::flush()?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Returns the events of all members after their `positions`, oldest first, and advances these.
async fn fetch_new_events(
    axon: &Axon,
    positions: &mut BTreeMap<NodeId, EventCursor>,
) -> Result<Vec<MemberEvent>> {
    let Members { members, .. } = axon.get("/v1/members").await?;
    let requests = members.iter().map(|member| ask::<wire::Events>(axon, member, "/v1/events"));
    let mut logs = join_all(requests).await;

    // An empty output would claim that nothing has happened.
    let is_first_round = positions.is_empty();
    if is_first_round && logs.iter().all(Result::is_err) {
        logs.swap_remove(0)?;
    }

    let mut events = Vec::new();
    for (member, log) in members.iter().zip(logs) {
        let position = positions.entry(member.id).or_default();
        match log {
            Ok(log) => {
                for event in log.events {
                    if log.boot != position.boot || event.seq > position.seq {
                        *position = EventCursor { boot: log.boot, seq: event.seq };
                        events.push(MemberEvent { member: member.name.clone(), event });
                    }
                }
            }
            // With --follow, the error would otherwise be repeated every second.
            Err(failure) if is_first_round => {
                terminal::say(format_args!("{}: {}", member.name, failure.message));
            }
            Err(_) => {}
        }
    }

    events.sort_by_key(|reported| reported.event.time);
    Ok(events)
}

impl MemberEvent {
    fn print(&self, axon: &Axon) -> Result {
        let member = &self.member;
        let wire::events::Event { seq, time: millis, kind, text, .. } = &self.event;
        if axon.json {
            return terminal::json(
                &json!({ "member": member, "seq": seq, "time": millis, "kind": kind, "text": text }),
            );
        }

        let when = timestamp(time(*millis));
        let [member, kind, text] = [member.as_str(), kind, text].map(escaped);
        terminal::line(format_args!("{when} {member} {}: {text}", style(kind).bold()))
    }
}

/// Add, remove and replace members
///
/// To replace a failed member, start a node with an empty data directory and the same name and
/// flags, and add --join and --replace. If the new node doesn't have the cluster secret, run `axon
/// member remove NAME` followed by `axon member invite`, which prints the command to start it.
///
/// Change one member at a time, and wait until `axon status` shows the new member as ready.
#[derive(Subcommand)]
pub enum MemberCommand {
    /// List the members
    Ls,
    /// Print the command that starts a new member
    ///
    /// If the cluster has a secret, the command includes a single-use invitation that is valid for
    /// one hour. The node becomes a voter once it has caught up.
    Invite {
        /// The host name or address that the new node advertises. Default: the address it connects
        /// from
        #[arg(long)]
        host: Option<String>,
    },
    /// List open invitations and the nodes that haven't finished joining
    Invitations,
    /// Revoke an invitation
    Uninvite {
        /// The invitation id
        id: String,
    },
    /// Promote a learner or standby to an additional voter
    Promote {
        /// The member's name or id
        member: String,
    },
    /// Remove a member permanently
    ///
    /// The cluster rejects the removal if the remaining voters would not have a quorum.
    Remove {
        /// The member's name or id
        member: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Transfer leadership to another voter
    Lead {
        /// The member's name or id. Default: the most up-to-date voter
        member: Option<String>,
    },
}

impl MemberCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        match self {
            Self::Ls => list(axon).await,
            Self::Invite { host } => invite(axon, host).await,
            Self::Invitations => invitations(axon).await,
            Self::Uninvite { id } => uninvite(axon, &id).await,
            Self::Promote { member } => promote(axon, &member).await,
            Self::Remove { member, consent } => remove(axon, &member, consent).await,
            Self::Lead { member } => transfer_leadership(axon, member.as_deref()).await,
        }
    }
}

async fn uninvite(axon: &Axon, id: &str) -> Result {
    let answer = axon.send("DELETE", &format!("/v1/invitations/{}", encoded(id)), None).await?;
    axon.done(&answer, "revoked the invitation")
}

async fn promote(axon: &Axon, member: &str) -> Result {
    let target = format!("/v1/members/{}/promote", encoded(member));
    let answer = axon.send("POST", &target, None).await?;
    axon.done(&answer, format_args!("{member} is now a voter"))
}

async fn transfer_leadership(axon: &Axon, member: Option<&str>) -> Result {
    let to = match member {
        Some(member) => Some(find(axon, member).await?.id),
        None => None,
    };

    let answer = axon.send("POST", "/v1/leader/transfer", Some(&json!({ "to": to }))).await?;
    axon.done(&answer, format_args!("id {} is the leader", answer["leader"]))
}

/// A member to remove, or a node that is admitted and has not joined yet.
struct Removable {
    id: NodeId,
    name: String,
    /// What the user should know before confirming.
    state: String,
}

async fn find_removable(axon: &Axon, member: &str) -> Result<Removable> {
    match find(axon, member).await {
        Ok(MemberStatus { id, name, membership, alive, .. }) => {
            let state = if alive { "running" } else { "down" };
            Ok(Removable { id, name, state: format!("id {id}, {membership}, {state}") })
        }
        Err(failure) => {
            let id = find_joining(axon, member).await.ok_or(failure)?;
            Ok(Removable { id, name: format!("id {id}"), state: "not joined yet".to_owned() })
        }
    }
}

async fn remove(axon: &Axon, member: &str, consent: Consent) -> Result {
    let Removable { id, name, state } = find_removable(axon, member).await?;
    if consent.dry_run {
        check_removal(axon, &name).await?;
    }
    if !consent.confirm(axon, format_args!("remove {name} ({state})")).await? {
        return Ok(());
    }

    let answer = axon.send("DELETE", &format!("/v1/members/id:{id}"), None).await?;
    axon.done(
        &answer,
        format_args!("removed {name}; to add another member, run `axon member invite`"),
    )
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
        Some(reason) => Err(FailureCode::Failed.because(escaped(reason))),
        None => Ok(()),
    }
}

/// Returns the id in `text` if its node has yet to join, and the user may know that.
async fn find_joining(axon: &Axon, text: &str) -> Option<NodeId> {
    let id = NodeId(text.parse().ok()?);
    let Invitations { joining, .. } = axon.get("/v1/invitations").await.ok()?;
    joining.contains(&id).then_some(id)
}

/// Returns the member with the name or the id `member`.
async fn find(axon: &Axon, member: &str) -> Result<MemberStatus> {
    let Members { mut members, .. } = axon.get("/v1/members").await?;
    let id = member.strip_prefix("id:").unwrap_or(member);
    members.retain(|known| known.name == member || known.id.to_string() == id);

    match &members[..] {
        [one] => Ok(one.clone()),
        [] => Err(FailureCode::Absent
            .because(format!("member {member} not found"))
            .hint("run `axon member ls` to list the members")),
        _ => Err(FailureCode::Usage
            .because(format!("{member} matches several members; specify an id, such as id:3"))),
    }
}

async fn list(axon: &Axon) -> Result {
    let document: Members = axon.get("/v1/members").await?;
    if axon.json {
        return terminal::json(&document);
    }

    let rows = document.members.into_iter().map(|member| {
        let MemberStatus { id, name, membership, address, peer_address, alive, leader, .. } =
            member;
        let state = match (alive, leader) {
            (false, _) => "down",
            (true, true) => "leader",
            (true, false) => "up",
        };
        [id.to_string(), name, membership, state.into(), address, peer_address]
    });
    Table::new(["ID", "NAME", "ROLE", "STATE", "ADDRESS", "PEER ADDRESS"], rows).print()
}

async fn invite(axon: &Axon, host: Option<String>) -> Result {
    let cluster = ClusterReport::fetch(axon).await?;
    let Names { flag_prefix: prefix, variable_prefix, .. } = Names::current();
    let start = start_command(&cluster, host.as_deref().unwrap_or("HOST"));

    if let Some(invitation) = request_invitation(axon, &cluster, host.as_deref()).await? {
        if axon.json {
            return terminal::json(&invitation);
        }
        terminal::say(format_args!(
            "start the new node within an hour; add --{prefix}token-file FILE if it runs on another \
             machine or the other nodes use a token:"
        ));
        let token = escaped(invitation["token"].as_str().unwrap_or_default());

        // Other users of a machine can read the arguments of a process, but not its environment.
        return terminal::line(format_args!("{variable_prefix}JOIN_TOKEN={token} {start}"));
    }

    if cluster.responsive().all(|member| member.address.is_empty()) {
        let failure = FailureCode::Failed.because("no member has an address for invited nodes");
        return Err(failure.hint("start another process of your service instead"));
    }

    let peers: Vec<_> = cluster.responsive().map(|member| escaped(&member.peer_address)).collect();
    let peers = peers.join(",");
    if peers.is_empty() {
        let failure = FailureCode::Failed.because("no running member listens for peers");
        return Err(failure.hint(
            "if this is a standalone node, restart it with `axon-server run --name node1 \
             --data-dir axon-standalone`",
        ));
    }

    if axon.json {
        return terminal::json(&json!({ "join": peers }));
    }
    terminal::say(
        "no running member has a secret, so no invitation was created; start the new node with:",
    );
    terminal::line(format_args!("{start} --{prefix}join {peers}"))
}

/// Asks one member after another for an invitation. Returns `None` if none of them has the secret.
async fn request_invitation(
    axon: &Axon,
    cluster: &ClusterReport,
    host: Option<&str>,
) -> Result<Option<Value>> {
    let body = json!({ "host": host });
    for member in cluster.responsive().filter(|member| !member.address.is_empty()) {
        let node = axon.client.member(&member.address)?;
        match node.request("POST", "/v1/invitations", Some(&body)).await {
            Ok(answer) => return serde_json::from_slice(&answer).map(Some).map_err(malformed),
            // This member does not have the secret.
            Err(error) if error.kind() == axon_core::ErrorKind::Conflict => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
}

/// Returns the command that starts a new member on `host`, without the flag by which it joins.
fn start_command(cluster: &ClusterReport, host: &str) -> String {
    let Names { run, flag_prefix: prefix, .. } = Names::current();
    let run = format!(
        "{run} --{prefix}name NAME --{prefix}data-dir EMPTY_DIR --{prefix}listen {host}:PORT"
    );
    let Some(archive) = cluster.statuses().find_map(|status| status.archive.as_ref()) else {
        return run;
    };

    let key = if archive.encrypted { "archive-key-file FILE" } else { "archive-plaintext" };
    format!("{run} --{prefix}archive {} --{prefix}{key}", escaped(&archive.url))
}

async fn invitations(axon: &Axon) -> Result {
    let Invitations { invitations, joining } = axon.get("/v1/invitations").await?;
    for id in joining {
        terminal::say(format_args!(
            "id {id} was admitted but has not joined yet; to revoke its admission, run `axon \
             member remove {id}`"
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
