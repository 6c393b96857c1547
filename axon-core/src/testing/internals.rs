//! Private parts, for Axon's own tests and benchmarks. They are not part of the API, and change
//! without notice.
#![allow(missing_docs, reason = "documented where they are defined")]

/// Declares a module of the same name and contents as each private one.
macro_rules! expose {
    ($($name:ident = $($path:ident)::+;)*) => {
        $(pub mod $name { pub use crate::$($path)::+::*; })*
    };
}

expose! {
    machine = machine;
    mvcc = mvcc;
    runtime = runtime;
    sizes = sizes;
    types = types;
}

pub mod storage {
    expose! {
        builtin = storage::builtin;
        memory = storage::memory;
        redb = storage::redb;
        wal = storage::wal;
    }
}

pub mod transport {
    expose! {
        memory = transport::memory;
        rpc = transport::rpc;
    }
    #[cfg(feature = "tcp")]
    expose! { tcp = transport::tcp; }
}

pub use super::rng::Rng;
pub use super::tamper::tamper;
