//! The file of contexts: named clusters with their credentials.

use crate::failure::{Exit, Failure, Result};
use crate::terminal::NewFile;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::env::{home_dir, var_os};
use std::path::PathBuf;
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
        self.endpoints.iter().find(|it| *it == address || it.rsplit("://").next() == Some(address))
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct Contexts {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
}

fn path() -> Option<PathBuf> {
    let variable = |name| var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = variable("XDG_CONFIG_HOME").or_else(|| Some(home_dir()?.join(".config")));
    variable("AXON_CONTEXTS_FILE").or_else(|| Some(directory?.join("axon/contexts.json")))
}

impl Contexts {
    pub fn load() -> Result<Self> {
        let Some(path) = path() else { return Ok(Self::default()) };
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            loaded => loaded
                .map_err(|error| Failure::of_file(&path)(error).hint("repair or remove that file")),
        }
    }

    /// Applies `change` to the file. Other commands wait meanwhile.
    pub fn update(change: impl FnOnce(&mut Self) -> Result) -> Result {
        let path = path()
            .ok_or_else(|| Exit::Failed.because("no home directory: set AXON_CONTEXTS_FILE"))?;
        let lock = || {
            let directory = std::path::absolute(&path)?.with_file_name("");
            fs::create_dir_all(&directory)?;
            let directory = fs::File::open(directory)?;
            directory.lock().map(|()| directory)
        };
        let _lock = lock().map_err(Failure::of_file(&path))?;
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
