//! `role`.

use super::access::{Collection, Verb, describe_permissions, text};
use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use axon_core::KeyRange;
use axon_core::access::Permission;
use axon_server::cli::input::split_list;
use axon_server::cli::notation::{format_permissions, parse_key, parse_permissions, parse_prefix};
use axon_server::wire::access::PermissionDocument;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

/// Manage roles, which are named sets of permissions
///
/// Permissions are written as in the dashboard, and separated by commas: read shop/* (a prefix;
/// the * is optional), write =lock (one key), read a..m (a range without its end), read * (all
/// keys), monitor (view the cluster's status), operator (change the membership) and admin (manage
/// users). Inside a key, write a comma, a space, a * or any other byte as \xNN.
#[derive(Subcommand)]
pub enum RoleCommand {
    /// List the roles, with their permissions as --allow takes them
    Ls,
    /// Create a role
    Add(Permissions),
    /// Replace all of a role's permissions
    Set(Permissions),
    /// Delete a role
    Rm {
        /// The role name
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct Permissions {
    /// The role name
    name: String,
    /// Allow reading keys with this prefix (can be repeated)
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    read: Vec<KeyRange>,
    /// Allow writing keys with this prefix (can be repeated)
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    write: Vec<KeyRange>,
    /// Allow reading this exact key (can be repeated)
    #[arg(long, value_name = "KEY", value_parser = key)]
    read_key: Vec<KeyRange>,
    /// Allow writing this exact key (can be repeated)
    #[arg(long, value_name = "KEY", value_parser = key)]
    write_key: Vec<KeyRange>,
    /// Allow any permissions, such as 'read shop/*, monitor' (see `axon help role`). In a list
    /// without spaces, read and write apply to all keys
    #[arg(long, value_name = "PERMISSION,...", value_parser = non_empty)]
    allow: Vec<String>,
}

/// Empty variables in a script must not take all permissions away.
fn non_empty(list: &str) -> Result<String, &'static str> {
    if split_list(list).next().is_none() { Err("the list is empty") } else { Ok(list.into()) }
}

/// With an empty variable, `--read "$PREFIX*"` must not grant all keys.
fn prefix(text: &str) -> Result<KeyRange, String> {
    if text == "*" {
        return Err("the prefix is empty; for all keys, pass --allow 'read *' or 'write *'".into());
    }
    parse_prefix(text).map(KeyRange::prefix)
}

fn key(text: &str) -> Result<KeyRange, String> {
    parse_key(text).map(KeyRange::key)
}

impl RoleCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        match self {
            Self::Ls => Collection::ROLES.print(axon, ["NAME", "PERMISSIONS"], role_row).await,
            Self::Add(permissions) => permissions.store(axon, Verb::Add).await,
            Self::Set(permissions) => permissions.store(axon, Verb::Set).await,
            Self::Rm { name, consent } => Collection::ROLES.remove(axon, &name, &consent).await,
        }
    }
}

fn role_row(role: &Value) -> [String; 2] {
    [text(&role["name"]), describe_permissions(&role["permissions"])]
}

impl Permissions {
    async fn store(self, axon: &Axon, verb: Verb) -> Result {
        let Self { name, read, write, read_key, write_key, allow } = self;
        let invalid = |reason| FailureCode::Usage.because(format!("--allow: {reason}"));

        let mut permissions = Vec::new();
        permissions.extend(read.into_iter().chain(read_key).map(Permission::Read));
        permissions.extend(write.into_iter().chain(write_key).map(Permission::Write));
        permissions.extend(parse_permissions(&allow.join(",")).map_err(invalid)?);

        let documents: Vec<_> = permissions.iter().map(PermissionDocument::new).collect();
        let body = json!({ "permissions": documents });
        let answer = Collection::ROLES.put(axon, &name, verb, &body).await?;

        let allowed = format_permissions(&permissions);
        axon.done(&answer, format_args!("role {name} allows: {allowed}"))
    }
}
