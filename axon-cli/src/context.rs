//! The file of contexts: named clusters with their credentials.

use crate::failure::{Failure, FailureCode, Result};
use crate::terminal::NewFile;
use axon_core::ClusterId;
use axon_core::serve::decode_text;
use axon_server::cli::input::parse_path;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::env::{home_dir, var_os};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// How to reach a cluster.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ClusterContext {
    /// The addresses that the user has given. They stay, because one may be a load balancer.
    pub endpoints: Vec<String>,
    /// The URLs of the other members, as the cluster has last reported them.
    #[serde(default)]
    pub members: Vec<String>,
    pub cluster_id: Option<String>,
    /// In PEM.
    pub ca: Option<String>,
    /// The files of a client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    pub token: Option<String>,
}

impl ClusterContext {
    /// Returns the given addresses, and then those of the other members.
    pub fn addresses(&self) -> impl Iterator<Item = &String> {
        self.endpoints.iter().chain(&self.members)
    }

    /// Returns its own form of `address`, which may lack the scheme.
    pub fn endpoint(&self, address: &str) -> Option<&String> {
        self.addresses().find(|own| *own == address || without_scheme(own) == address)
    }

    /// Returns this context with only `endpoints` as its addresses.
    pub fn with_only(&self, endpoints: Vec<String>) -> Self {
        Self { endpoints, members: Vec::new(), ..self.clone() }
    }

    /// Replaces the members by the `reported` ones, unless there are none. Returns whether they
    /// have changed.
    ///
    /// Former members are forgotten: their addresses may go to machines that must not get the
    /// token.
    pub fn set_members(&mut self, mut reported: Vec<String>) -> bool {
        if reported.is_empty() {
            return false;
        }

        reported.retain(|member| {
            self.endpoints.iter().all(|given| without_scheme(given) != without_scheme(member))
        });
        let has_changed = self.members != reported;
        self.members = reported;
        has_changed
    }

    /// Reports whether both name the same cluster or none yet, and trust the same addresses and CA.
    fn trusts_the_same(&self, other: &Self) -> bool {
        let is_same_cluster = self.cluster_id == other.cluster_id;
        is_same_cluster && self.endpoints == other.endpoints && self.ca == other.ca
    }
}

fn without_scheme(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, rest)| rest)
}

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
pub struct Contexts {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, ClusterContext>,
}

/// Returns where the file is; `None` if the user has no home directory.
fn path() -> Option<PathBuf> {
    let variable = |name| var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    if let Some(file) = variable("AXON_CONTEXTS_FILE") {
        return Some(file);
    }

    let directory = variable("XDG_CONFIG_HOME").or_else(|| Some(home_dir()?.join(".config")))?;
    Some(directory.join("axon/contexts.json"))
}

/// Locks the directory of the file at `path` until the result is dropped. A lock on the file itself
/// would not do, because an update replaces the file.
fn lock_directory(path: &Path) -> io::Result<fs::File> {
    let directory = std::path::absolute(path)?.with_file_name("");
    fs::create_dir_all(&directory)?;

    let directory = fs::File::open(directory)?;
    directory.lock()?;
    Ok(directory)
}

impl Contexts {
    /// Reports whether this user may look for the file. A container may set `HOME` to the directory
    /// of another user.
    pub fn is_accessible() -> bool {
        path().is_some_and(|path| path.try_exists().is_ok())
    }

    /// Reads the file. A missing one has no contexts.
    pub fn load() -> Result<Self> {
        let Some(path) = path() else { return Ok(Self::default()) };
        let unusable = Failure::of_file(&path);
        parse_path(&path).map_err(io::Error::other).map_err(&unusable)?;

        let parse = |bytes: &[u8]| -> io::Result<Self> {
            Ok(serde_json::from_str(&decode_text(bytes).map_err(io::Error::other)?)?)
        };
        match fs::read(&path) {
            Ok(bytes) => parse(&bytes).map_err(|error| {
                unusable(error).hint("repair that file, or move it aside: it has your tokens")
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(unusable(error)),
        }
    }

    /// Applies `change` to the file, unless it fails. Other updates wait meanwhile.
    pub fn update(change: impl FnOnce(&mut Self) -> Result) -> Result {
        let path = path().ok_or_else(|| {
            FailureCode::Failed.because("cannot find your home directory; set AXON_CONTEXTS_FILE")
        })?;
        parse_path(&path).map_err(io::Error::other).map_err(Failure::of_file(&path))?;

        // If the file is a link, the directory of its target is locked.
        let path = path.canonicalize().unwrap_or(path);
        let _lock = lock_directory(&path).map_err(Failure::of_file(&path))?;

        let mut contexts = Self::load()?;
        change(&mut contexts)?;

        let mut file = NewFile::create(&path)?;
        file.write(&serde_json::to_vec_pretty(&contexts).map_err(io::Error::from)?)?;
        file.finish()
    }

    /// Stores the `members` that the cluster has reported to a command that has `used` the context
    /// `name`, and its id if the context was added before the cluster existed. Does nothing if flags
    /// have replaced its addresses or its CA.
    pub fn learn(
        name: &str,
        used: &ClusterContext,
        cluster_id: ClusterId,
        members: &[String],
    ) -> Result {
        let apply = |all: &mut Self| {
            let Some(stored) = all.contexts.get_mut(name) else { return false };
            if !stored.trusts_the_same(used) {
                return false;
            }

            let lacks_id = stored.cluster_id.is_none();
            stored.cluster_id.get_or_insert_with(|| cluster_id.to_string());
            stored.set_members(members.to_vec()) || lacks_id
        };
        if !apply(&mut Self::load()?) {
            return Ok(());
        }

        // Under sudo, the new file would belong to root, and its user could no longer read it.
        let owner = path().and_then(|path| path.metadata().ok()).map(|file| file.uid());
        if owner != Some(geteuid().as_raw()) {
            return Ok(());
        }

        // Another command may have changed the file meanwhile, so decide again under the lock.
        Self::update(|all| {
            apply(all);
            Ok(())
        })
    }

    pub fn get(&mut self, name: &str) -> Result<&mut ClusterContext> {
        let absent = || {
            FailureCode::Absent
                .because(format!("context {name} not found"))
                .hint("run `axon context ls` to list your contexts")
        };
        self.contexts.get_mut(name).ok_or_else(absent)
    }
}
