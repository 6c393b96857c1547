//! etcd's v3 API, so that its tools and client libraries work with Axon: gRPC, and its JSON
//! gateway.
//!
//! A file for each service translates messages into calls of core. The other files are shared:
//!
//! * [`messages`] declares the messages, and [`proto`] derives their encodings. [`items`]
//!   measures a message before it is decoded.
//! * [`rpc`] runs a call in either protocol. It reads with [`requests`], authorizes with
//!   [`access`], and writes with [`format`](mod@format) and [`status`].
//! * [`convert`] translates between messages and core's types.
//! * [`listing`] and [`reply`] answer ranges of any size.
//!
//! `docs/etcd.md` lists the differences from etcd.

mod access;
pub(crate) mod auth;
pub(super) mod cluster;
pub(crate) mod convert;
pub(super) mod election;
mod format;
pub(super) mod health;
mod items;
pub(super) mod kv;
pub(super) mod lease;
mod lister;
mod listing;
pub(super) mod lock;
pub(super) mod maintenance;
pub mod messages;
mod proto;
pub(super) mod range;
pub(super) mod range_stream;
mod reply;
mod requests;
pub(super) mod rpc;
mod sorter;
mod status;
pub(super) mod txn;
pub(super) mod watch;

use crate::service::{Api, Call};
use crate::wire::problem::Problem;
use axum::body::Body;
use axum::http::Response;
use format::Format;
use status::{GrpcCode, GrpcStatus};

pub(super) const API: Api = Api { has_grpc: true, refuse };

/// Like [`API`], for the `Watch` service, which reports an invalid token in its own way.
pub(super) const WATCH_API: Api = Api { refuse: watch::refuse, ..API };

/// Answers a call that does not reach its handler.
fn refuse(call: &Call, problem: Problem) -> Response<Body> {
    Format::of(call).fail(&problem.into())
}

/// Answers a call of a method that does not exist.
pub(super) fn unknown(call: &Call, path: &str) -> Response<Body> {
    let path = path.trim_start_matches('/');
    let (service, method) = path.rsplit_once('/').unwrap_or((path, ""));

    let error = format!("unknown method {method} for service {service}");
    Format::of(call).fail(&GrpcStatus::new(GrpcCode::Unimplemented, error))
}
