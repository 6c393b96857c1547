//! Deploys a service that embeds an older Axon with this one, rolls back, and deploys it again.
//!
//! The service has standbys, and each process serves calls, none of which may fail. Nobody makes an
//! administrative call: the last release of the service finishes the upgrade by itself.

use super::old_program;
use crate::TestRun;
use crate::scaling::{Release, ScaledService, Volume};
use axon_core::serve::CLUSTER_VERSION;
use axon_testkit::harness::{Check, WAIT_MAX};
use axon_testkit::try_until;

const STANDBYS: usize = 2;
/// These leave so many stopped standbys that the cluster removes the earlier ones after 30 s,
/// instead of after 10 minutes.
const LATER_DEPLOYS: usize = 4;

pub async fn run(run: &TestRun) -> Check<String> {
    let program = old_program(run, "examples/scaled_service")?;
    let old = Release { program, cluster_version: None };
    let new = Release::current()?;
    let next = Release { cluster_version: Some(CLUSTER_VERSION), ..new.clone() };

    let mut service = ScaledService::create(run, old.clone()).await?;
    service.add(STANDBYS).await?;

    // Each build opens the directories of the other, and joins a cluster that the other leads. If
    // the cluster version were raised too early, the old build would not start.
    let deploys = [
        ("forward", &new, Volume::Kept),
        ("back", &old, Volume::Kept),
        ("forward", &new, Volume::Emptied),
        ("back", &old, Volume::New),
        ("forward", &new, Volume::New),
    ];
    for (direction, release, volume) in deploys {
        service.release = release.clone();
        let deployed = service.deploy(volume).await;
        deployed
            .map_err(|error| format!("rolling {direction} with {volume:?} volumes: {error}"))?;
    }

    // The stopped processes of the old release hold the upgrade up until they are removed. Those of
    // the new release must not.
    service.release = next;
    for _ in 0..LATER_DEPLOYS {
        service.deploy(Volume::New).await?;
    }
    let finished = format!("cluster version {CLUSTER_VERSION} is finished");
    let is_finished = async || Ok(service.has_printed(&finished).then_some(()));
    try_until("the service has finished the upgrade", WAIT_MAX, is_finished).await?;

    service.deploy(Volume::Emptied).await?;

    let adds = service.finish().await?;
    Ok(format!("{adds} adds, none failed; the service went to cluster version {CLUSTER_VERSION}"))
}
