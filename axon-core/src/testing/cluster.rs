//! Three replicas in one process, for the tests of a service.
//!
//! They are real replicas: only their disks and their network are in memory. So elections, lost leaders,
//! partitions and restarts take as long, and have the same results, as in production.

use super::faulty_disk::FaultyDisk;
use crate::Cluster;
use crate::error::Error;
use crate::storage::builtin::DiskEngine;
use crate::store::Store;
use crate::transport::memory::{Cut, MemNetwork};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const REPLICAS: usize = 3;
const CACHE_BYTES: usize = 1 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long a replica may take to start. A test that waits longer is stuck.
const START_DEADLINE: Duration = Duration::from_secs(30);

/// Three replicas in memory, numbered 0 to 2. Replica 0 is the first leader.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
/// use axon_core::testing::TestCluster;
///
/// let mut cluster = TestCluster::start().await?;
/// cluster.store(0).put("greeting", "hello").await?;
///
/// cluster.isolate(0);
/// cluster.store(1).put("greeting", "still here").await?;
/// cluster.heal().await?;
/// assert_eq!(cluster.store(0).get("greeting").await?.expect("it exists").value, "still here");
///
/// cluster.stop(2).await?;
/// cluster.restart(2).await?;
/// assert!(cluster.store(2).get("greeting").await?.is_some());
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct TestCluster {
    replicas: Vec<Cluster>,
    disks: Vec<FaultyDisk>,
    network: MemNetwork,
    /// Contains only the identities of the replicas.
    directory: TempDir,
}

impl TestCluster {
    /// Starts three replicas. Returns when all of them vote and are ready.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// If a replica does not start.
    pub async fn start() -> Result<Self, Error> {
        let directory = tempfile::tempdir().map_err(|error| {
            let cause = format!("cannot create a temporary directory: {error}");
            Error::Halted { cause }
        })?;
        let disks = (0..REPLICAS).map(|_| FaultyDisk::new()).collect();
        let mut cluster =
            Self { replicas: Vec::new(), disks, network: MemNetwork::new(), directory };
        cluster.builder(0).create_cluster().await?;
        for number in 0..REPLICAS {
            let replica = cluster.builder(number).start().await?;
            replica.wait_ready(START_DEADLINE).await?;
            cluster.replicas.push(replica);
        }
        let first = cluster.replicas[0].clone();
        let all_vote = async {
            while first.status()?.voters.len() < REPLICAS {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            Ok::<_, Error>(())
        };
        first.runtime().run(all_vote).await?;
        Ok(cluster)
    }

    /// Returns replica `number`.
    ///
    /// # Panics
    /// If `number` is greater than 2, as all methods with a number.
    #[must_use]
    pub fn replica(&self, number: usize) -> &Cluster {
        &self.replicas[number]
    }

    /// Returns the store of replica `number`.
    #[must_use]
    pub fn store(&self, number: usize) -> Store {
        self.replicas[number].store()
    }

    /// Cuts replica `number` off from the others, as a network partition does: nothing arrives, and nothing
    /// reports an error.
    pub fn isolate(&self, number: usize) {
        self.network.isolate(&name(number), Some(Cut::Stall));
    }

    /// Connects all replicas again. Returns when those that run are ready.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Cluster::wait_ready`].
    pub async fn heal(&self) -> Result<(), Error> {
        self.network.heal();
        for replica in &self.replicas {
            match replica.wait_ready(START_DEADLINE).await {
                Ok(()) | Err(Error::ShutDown) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Stops replica `number`. Its data stays.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Cluster::shutdown`].
    pub async fn stop(&self, number: usize) -> Result<(), Error> {
        self.replicas[number].shutdown().await
    }

    /// Starts replica `number` again, with its data. Returns when it is ready. Stops it first if it runs.
    ///
    /// Stores of the former replica stay stopped: take a new one.
    ///
    /// Not cancel safe: if the future is dropped, the replica may stay stopped.
    ///
    /// # Errors
    /// As [`Builder::start`](crate::Builder::start) and [`Cluster::wait_ready`].
    pub async fn restart(&mut self, number: usize) -> Result<(), Error> {
        self.stop(number).await?;
        let replica = self.builder(number).start().await?;
        replica.wait_ready(START_DEADLINE).await?;
        self.replicas[number] = replica;
        Ok(())
    }

    /// Lets cluster time jump ahead, so that what is stored for a while expires: history soon, idempotency keys
    /// with the next write. Timeouts, leases and elections keep the usual clock.
    pub fn advance(&self, time: Duration) {
        for replica in &self.replicas {
            replica.advance_cluster_time(time);
        }
    }

    fn builder(&self, number: usize) -> crate::cluster::Builder {
        let name = name(number);
        let disk = Arc::new(self.disks[number].clone());
        let builder = Cluster::builder()
            .data_dir(self.directory.path().join(&name))
            .transport(Arc::new(self.network.transport(&name)))
            .storage(Arc::new(DiskEngine::on(disk, CACHE_BYTES)))
            .name(name);
        if number == 0 { builder } else { builder.join([self::name(0), self::name(1)]) }
    }
}

fn name(number: usize) -> String {
    format!("replica-{number}")
}
