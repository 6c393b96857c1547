//! Keeps the clients that were left behind from writing to etcd after the switch.
//!
//! The fence is a `NOSPACE` alarm, under which etcd refuses puts and new leases, but not deletes.
//! It has a member id of its own, so it is never confused with a real alarm. It also stops
//! `migrate back`, which lifts it for each batch, and notices if a client writes meanwhile.

use super::client::{GrpcClient, message_contains};
use axon_server::etcd::{AlarmAction, AlarmRequest, AlarmResponse, AlarmType};
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::Status;

/// The member that the alarm names.
pub const MEMBER_ID: u64 = u64::from_be_bytes(*b"axongone");
/// How often a write lifts the fence. Another command may raise it again in between.
const LIFTS_MAX: usize = 4;

/// The fence of one etcd cluster.
pub struct Fence {
    client: GrpcClient,
    /// Whether this command has lifted it for a write.
    is_lifted: AtomicBool,
}

impl Fence {
    pub const fn new(client: GrpcClient) -> Self {
        Self { client, is_lifted: AtomicBool::new(false) }
    }

    pub async fn raise(&self) -> Result<(), Status> {
        self.send(AlarmAction::ACTIVATE).await
    }

    pub async fn remove(&self) -> Result<(), Status> {
        self.send(AlarmAction::DEACTIVATE).await
    }

    /// Makes a `write`, and lifts the fence if that is in its way. Call [`restore`](Self::restore)
    /// after the last write.
    pub async fn pass<T>(&self, write: impl AsyncFn() -> Result<T, Status>) -> Result<T, Status> {
        for _ in 0..LIFTS_MAX {
            match write().await {
                Err(status) if message_contains(&status, "database space exceeded") => {}
                result => return result,
            }
            self.is_lifted.store(true, Ordering::Relaxed);
            self.remove().await?;
        }
        write().await
    }

    /// Raises the fence again, if this command has lifted it.
    pub async fn restore(&self) -> Result<(), Status> {
        if self.is_lifted.load(Ordering::Relaxed) {
            self.raise().await?;
            self.is_lifted.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn send(&self, action: i32) -> Result<(), Status> {
        let request = AlarmRequest { action, member_id: MEMBER_ID, alarm: AlarmType::NOSPACE };
        self.client.call::<_, AlarmResponse>("Maintenance/Alarm", request).await.map(drop)
    }
}
