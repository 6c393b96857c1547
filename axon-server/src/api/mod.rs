//! The APIs.

pub(crate) mod etcd;
pub(crate) mod rest;
