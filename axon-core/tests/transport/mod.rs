//! Connections between replicas: the transports, their authentication, and requests over them.

mod certificates;
mod conformance;
mod rpc;
mod tls;
mod unauthenticated;
