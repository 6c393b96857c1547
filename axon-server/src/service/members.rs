//! Asks the servers of other members for their status, usage and reports.
//!
//! The questions travel over the connections between the replicas, not over HTTP: peers are
//! already authenticated, and an embedded replica has no known URL.

use super::Node;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::access::Permission;
use axon_core::config::validate_name;
use axon_core::status::RecentEvents;
use axon_core::{Error, KeyRange};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};

/// A request for a JSON document. The node that sends it has authorized its client.
#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    Status,
    Members,
    Counters,
    /// The events after this one.
    Events {
        after: u64,
    },
    /// The usage, with only the prefixes that `user` may read. `None` sees all of them.
    Usage {
        user: Option<Arc<str>>,
    },
    #[cfg(feature = "dashboard")]
    Report(Box<axon_dashboard::report::ReportQuery>),
}

impl Node {
    /// Returns the answer of the member `name`, or of this node if `name` is `None`.
    pub(crate) async fn ask_member(
        &self,
        name: Option<&str>,
        question: Question,
    ) -> Result<Bytes, Problem> {
        let Some(name) = name.filter(|name| *name != self.cluster.config().name) else {
            return Ok(self.answer(question)?);
        };

        validate_name(name)
            .map_err(|_| Problem::bad_request("`node` must be the name of a member"))?;

        // Members are sorted by id. If several have this name, ask the one with the highest id.
        let member = self.cluster.members()?.into_iter().rfind(|status| status.member.name == name);
        let member = member.ok_or_else(|| Error::unknown_member(name))?;

        // Otherwise each request would wait for its deadline.
        if !member.alive {
            return Err(Error::not_ready(format!("{name} is unreachable")).into());
        }

        match self.cluster.ask_host(member.id, wire::encode(&question)).await? {
            Some(answer) => Ok(answer),
            None if member.member.address.is_empty() => {
                Err(Problem::new(Code::NotFound, format!("{name} serves no API")))
            }
            None => Err(Error::not_ready(format!("{name} is starting")).into()),
        }
    }

    fn answer(&self, question: Question) -> Result<Bytes, Error> {
        let cluster = &self.cluster;
        Ok(match question {
            Question::Status => wire::encode(&wire::NodeStatus {
                status: cluster.status()?,
                health: cluster.health()?,
                client_certificates: self.options.client_certificates(),
            }),
            Question::Members => {
                wire::encode(&wire::Members::new(cluster.members()?, cluster.seen()?))
            }
            Question::Counters => wire::encode(&super::metrics::counters(self)),
            Question::Events { after } => {
                let RecentEvents { events, boot, .. } = cluster.events(after)?;
                wire::encode(&wire::Events::new(boot, &events))
            }
            Question::Usage { user } => {
                let access = cluster.access()?;
                let is_visible = |prefix: &[u8]| {
                    // A prefix reveals a part of a key, or all of it.
                    let needed = Permission::Read(KeyRange::key(prefix));
                    user.as_ref().is_none_or(|user| access.allows(user, &needed))
                };
                wire::encode(&self.usage.report(is_visible))
            }
            #[cfg(feature = "dashboard")]
            Question::Report(query) => {
                let disabled = || Error::not_ready("its dashboard is disabled");
                let monitor = self.monitor.as_ref().ok_or_else(disabled)?;
                wire::encode(&monitor.report(cluster, super::metrics::counters(self), *query)?)
            }
        })
    }
}

/// Answers the question of another member.
pub(super) fn respond(node: &Weak<Node>, request: &[u8]) -> Result<Bytes, String> {
    let node = node.upgrade().ok_or("its server has stopped")?;
    let question = serde_json::from_slice(request).map_err(|error| error.to_string())?;
    node.answer(question).map_err(|error| error.to_string())
}
