//! The `wait` commands of scripts.

use super::fixture::{ScriptCluster, ScriptReplica, until};
use super::words::Words;
use axon_core::{Error, NodeId};

pub async fn wait(fixture: &ScriptCluster, words: &Words<'_>) -> String {
    match words.word(1) {
        "leader" => wait_leader(&words.replicas(2, fixture), words.location).await,
        "any" => {
            wait_leader(&words.replicas(3, fixture), words.location).await;
            String::new()
        }
        "voters" => {
            let voters = words.numbers(2);
            let on = words.plain.iter().position(|word| *word == "on");
            let on = on.map_or_else(Vec::new, |at| words.numbers(at + 1));
            wait_voters(fixture, words, &voters, &on).await;
            String::new()
        }
        "members" => {
            let replica = words.via(fixture);
            let wanted = words.number(2) as usize;
            until(words.location, || {
                let count = replica.cluster.members().map_or(0, |members| members.len());
                if count == wanted { Ok(String::new()) } else { Err(format!("{count} members")) }
            })
            .await
        }
        "ready" => {
            let replicas = words.replicas(2, fixture);
            until(words.location, || {
                let each = replicas.iter().map(|replica| replica.cluster.readiness());
                let all: Result<(), Error> = each.collect();
                all.map(|()| String::new()).map_err(|error| error.to_string())
            })
            .await
        }
        "rev" => {
            let replica = fixture.replica(words.number(2));
            let wanted = words.number(3);
            until(words.location, || {
                let revision = replica.status().map_or(0, |status| status.revision.0);
                if revision >= wanted { Ok(String::new()) } else { Err(format!("{revision}")) }
            })
            .await
        }
        "swept" => {
            until(words.location, || {
                let replicas = fixture.replicas.values();
                let swept = replicas.map(|one| one.cluster.metrics().swept_revision.0).min();
                let done = swept >= Some(words.number(2));
                if done { Ok(String::new()) } else { Err(format!("{swept:?}")) }
            })
            .await
        }
        "scrubbed" => wait_scrubbed(fixture.replica(words.number(2)), words.location).await,
        "dead" | "alive" => {
            let replica = words.via(fixture);
            let id = NodeId(words.number(2));
            let wanted = words.word(1) == "alive";
            until(words.location, || {
                let members = replica.cluster.members().map_err(|error| error.to_string())?;
                let found = members.iter().any(|member| member.id == id && member.alive == wanted);
                if found { Ok(String::new()) } else { Err(format!("{members:?}")) }
            })
            .await
        }
        "equal" => wait_equal(fixture, words.location).await,
        other => panic!("{}: unknown condition: {other}", words.location),
    }
}

async fn wait_scrubbed(replica: &ScriptReplica, location: &str) -> String {
    until(location, || {
        let integrity = replica.status().map(|status| status.integrity);
        let scrubbed = integrity.as_ref().is_some_and(|known| known.scrubbed_index.is_some());
        if scrubbed { Ok(String::new()) } else { Err(format!("{integrity:?}")) }
    })
    .await
}

pub async fn wait_leader(replicas: &[ScriptReplica], location: &str) -> String {
    until(location, || {
        let views = replicas.iter().map(|replica| {
            let status = replica.status()?;
            let leader = status.leader?.id;
            Some((leader, leader == status.node_id && status.raft_state.is_leader()))
        });
        let views: Vec<Option<(NodeId, bool)>> = views.collect();
        let leaders: Vec<NodeId> =
            views.iter().flatten().filter(|(_, is_leader)| *is_leader).map(|(id, _)| *id).collect();
        match leaders[..] {
            [leader] if views.iter().all(|view| view.is_some_and(|(known, _)| known == leader)) => {
                Ok(format!("leader {leader}"))
            }
            _ => Err(format!("{views:?}")),
        }
    })
    .await
}

pub async fn wait_voters(fixture: &ScriptCluster, words: &Words<'_>, voters: &[u64], on: &[u64]) {
    let replicas = fixture.replicas.values();
    let replicas = replicas.filter(|one| on.is_empty() || on.contains(&one.number));
    let replicas: Vec<ScriptReplica> = replicas.cloned().collect();
    let wanted: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
    until(words.location, || {
        let views = replicas.iter().map(|replica| {
            let status = replica.status();
            status.map(|status| (status.voters, status.learners))
        });
        let views: Vec<_> = views.collect();
        let agreed = views
            .iter()
            .all(|views| views.as_ref().is_some_and(|view| view.0 == wanted && view.1.is_empty()));
        if agreed { Ok(()) } else { Err(format!("{views:?}")) }
    })
    .await;
}

async fn wait_equal(fixture: &ScriptCluster, location: &str) -> String {
    until(location, || {
        let views = fixture.replicas.values().map(|replica| {
            let status = replica.status();
            status.map(|status| (status.applied_index, status.revision, status.state_hash))
        });
        let views: Vec<_> = views.collect();
        let equal = views.windows(2).all(|two| two[0] == two[1]) && views[0].is_some();
        if equal { Ok(String::new()) } else { Err(format!("{views:?}")) }
    })
    .await
}
