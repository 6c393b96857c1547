//! The file of contexts: named clusters with their credentials.

use crate::failure::{Exit, Failure, Result};
use crate::terminal::NewFile;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::env::{home_dir, var_os};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// How to reach a cluster.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Context {
    pub endpoints: Vec<String>,
    pub cluster_id: Option<String>,
    /// In PEM.
    pub ca: Option<String>,
    /// The files of a client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    pub token: Option<String>,
}

impl Context {
    /// Returns its endpoint for `address`, which may lack the scheme.
    pub fn endpoint(&self, address: &str) -> Option<&String> {
        self.endpoints.iter().find(|endpoint| {
            let without_scheme = endpoint.rsplit("://").next();
            *endpoint == address || without_scheme == Some(address)
        })
    }
}

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
pub struct Contexts {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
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
    /// Reads the file. A missing one has no contexts.
    pub fn load() -> Result<Self> {
        let Some(path) = path() else { return Ok(Self::default()) };
        let unusable = |error| Failure::of_file(&path)(error).hint("repair or remove that file");

        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::from).map_err(unusable),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(unusable(error)),
        }
    }

    /// Applies `change` to the file, unless it fails. Other updates wait meanwhile.
    pub fn update(change: impl FnOnce(&mut Self) -> Result) -> Result {
        let path = path()
            .ok_or_else(|| Exit::Failed.because("no home directory: set AXON_CONTEXTS_FILE"))?;
        let _lock = lock_directory(&path).map_err(Failure::of_file(&path))?;

        let mut contexts = Self::load()?;
        change(&mut contexts)?;

        let mut file = NewFile::create(&path)?;
        file.write(&serde_json::to_vec_pretty(&contexts).map_err(io::Error::from)?)?;
        file.finish()
    }

    pub fn get(&mut self, name: &str) -> Result<&mut Context> {
        let absent = || {
            Exit::Absent.because(format!("no context {name}")).hint("`axon context ls` lists them")
        };
        self.contexts.get_mut(name).ok_or_else(absent)
    }
}
