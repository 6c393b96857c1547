//! The name server. A name may have several addresses, and a change takes a while to appear.

use axon_core::internals::runtime;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The records of all names, oldest first. Clones share them.
#[derive(Clone, Default)]
pub struct Dns(Arc<Mutex<BTreeMap<String, Vec<Record>>>>);

struct Record {
    visible_from: Instant,
    addresses: Vec<String>,
}

impl Dns {
    /// Makes `name` resolve to `addresses` once `lag` has passed.
    pub fn publish(&self, name: &str, addresses: Vec<String>, lag: Duration) {
        let record = Record { visible_from: runtime::now() + lag, addresses };
        self.0.lock().unwrap().entry(name.to_owned()).or_default().push(record);
    }

    /// Returns the addresses of `name`. Without a visible record, a name resolves to itself.
    pub fn resolve(&self, name: &str) -> Vec<String> {
        let names = self.0.lock().unwrap();
        let mut records = names.get(name).into_iter().flatten();

        match records.rfind(|record| record.visible_from <= runtime::now()) {
            Some(record) => record.addresses.clone(),
            None => vec![name.to_owned()],
        }
    }
}
