//! Observes the cluster, and never changes it.
//!
//! [`event_collector`] and [`metrics_collector`] poll the nodes, and [`metrics_history`] keeps 24 hours. [`health`] and
//! [`incidents`] assess the state, and [`alerts`] calls the webhook. [`live`] runs them all and feeds the stream.

pub mod alerts;
pub mod event_collector;
pub mod health;
pub mod incidents;
pub mod live;
pub mod metrics_collector;
pub mod metrics_history;
