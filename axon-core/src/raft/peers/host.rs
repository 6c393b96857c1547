//! Requests between the processes that host replicas. They share the control lane, and mean nothing to Axon.

use super::message::Reply;
use crate::runtime::lock;
use bytes::Bytes;
use std::sync::{Arc, Mutex};

type Respond = dyn Fn(&[u8]) -> Result<Bytes, String> + Send + Sync;

/// The function of the host that responds to other hosts, if it has set one. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Responder(Arc<Mutex<Option<Arc<Respond>>>>);

impl Responder {
    pub(crate) fn set(&self, respond: Arc<Respond>) {
        *lock(&self.0) = Some(respond);
    }

    pub(crate) fn reply(&self, request: &[u8]) -> Reply {
        let Some(respond) = lock(&self.0).clone() else {
            return Reply::Unavailable("its process serves no requests of other members".into());
        };
        respond(request).map_or_else(Reply::Unavailable, Reply::Host)
    }
}
