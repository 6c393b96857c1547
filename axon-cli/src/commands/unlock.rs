//! `unlock`: breaks a lock, or ends a leadership.

use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use crate::interrupt;
use crate::values::Raw;
use axon_core::Revision;
use clap::Args;
use serde_json::json;

/// Break a lock, or end the term of an election's leader
///
/// The next waiter acquires the lock at once, although the former holder may still be working.
/// Unless that holder provided its own lease, its lease ends too, with all keys attached to it.
#[derive(Args)]
pub struct Unlock {
    /// The name of the lock or the election
    name: Raw,
    /// Release only the holder or the waiter with this fencing token
    #[arg(long)]
    token: Option<u64>,
    #[command(flatten)]
    consent: Consent,
}

impl Unlock {
    pub async fn run(self, axon: &Axon) -> Result {
        let Self { name, token, consent } = self;
        let token = match token {
            Some(token) => Revision(token),
            None => holder_token(axon, &name).await?,
        };

        if !consent.confirm(axon, format_args!("release {name} with the token {token}")).await? {
            return Ok(());
        }

        // Without the token, a second run would release the next holder.
        let advice = format!(
            "the lock may have been released; to be sure, run the command again with --token {token}"
        );
        interrupt::writing(advice, axon.store.unlock(&name, token)).await?;
        axon.done(
            &json!({ "token": token }),
            format_args!("released {name} with the token {token}"),
        )
    }
}

async fn holder_token(axon: &Axon, name: &Raw) -> Result<Revision> {
    match axon.store.election(name).leader().await? {
        Some(holder) => Ok(holder.create_revision),
        None => Err(FailureCode::Absent.because(format!("{name} is not held"))),
    }
}
