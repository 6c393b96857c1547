//! Axon's dashboard: the health, metrics, events, incidents and alerts of a cluster, and the pages
//! that show them.
//!
//! Each node, and the launcher, runs a [`Monitor`]. Once a second, the monitor asks every member
//! for a [`Report`](report::Report). It derives metrics and events from the members that respond,
//! and incidents from the health verdict of `axon-core`. A monitor never uses Raft and never
//! changes the cluster, so it works without a leader or a quorum. `axon-server` has its routes.
//!
//! Each module uses only those above it:
//!
//! | module | |
//! |---|---|
//! | [`wire`] | the JSON types of `/api/v1`, from which those of the pages are generated |
//! | [`files`] | durable and private files |
//! | `availability` | when the cluster is known to have taken writes |
//! | [`report`] | what monitors exchange |
//! | [`events`] | the event log |
//! | `health` | the cluster and its nodes as they are shown: the verdict of `axon-core`, and the reports |
//! | [`plan`] | the effect of an action on the quorum |
//! | `metrics` | 24 hours of rates, latencies and resources |
//! | `incidents` | what needs attention, and which monitor sends the alert |
//! | `history` | the files that keep these across restarts |
//! | `webhook` | the formats of alerts, and their delivery |
//! | [`ring`] | the stream that the pages follow |
//! | `subscribers` | how many streams each user may open |
//! | `monitor` | runs all of these |
//! | [`ui`] | the files of the pages |

mod availability;
pub mod events;
pub mod files;
mod health;
mod history;
mod incidents;
mod metrics;
mod monitor;
pub mod plan;
pub mod report;
pub mod ring;
mod subscribers;
pub mod ui;
mod webhook;
pub mod wire;

pub use monitor::{Delivery, Monitor, Overview, ReportSource};
pub use subscribers::SubscriberPermit;
