//! `user`, `role`, `token` and `whoami`.

use crate::connection::Axon;
use crate::failure::{Exit, Result};
use crate::terminal::{self, Table, cell};
use crate::values::{encoded, escaped, timestamp};
use axon_core::wire::kv::time;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::path::PathBuf;

fn text(value: &Value) -> String {
    cell(value.as_str())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn joined(list: &Value, describe: fn(&Value) -> String) -> String {
    items(list).map(describe).collect::<Vec<_>>().join(", ")
}

fn permission(it: &Value) -> String {
    let allow = text(&it["allow"]);
    match ["key", "prefix", "start", "end"].map(|name| it[name].as_str()) {
        [Some(key), ..] => format!("{allow} {key}"),
        [_, Some(prefix), ..] => format!("{allow} {prefix}*"),
        [_, _, None, None] if allow == "read" || allow == "write" => format!("{allow} *"),
        [_, _, None, None] => allow,
        [_, _, start, end] => {
            format!("{allow} {}..{}", start.unwrap_or_default(), end.unwrap_or_default())
        }
    }
}

/// Prints the list `member` of the document at `target`.
async fn list<const N: usize>(
    axon: &Axon,
    (target, member): (&str, &str),
    headings: [&'static str; N],
    row: fn(&Value) -> [String; N],
) -> Result {
    let document: Value = axon.get(target).await?;
    if axon.json {
        terminal::json(&document)
    } else {
        Table::new(headings, items(&document[member]).map(row)).print()
    }
}

/// Fails unless the user, role or token `name` is new, or exists, as expected. A `PUT` does not tell them apart.
async fn expect(axon: &Axon, kind: &str, query: &str, name: &str, is_new: bool) -> Result {
    let document: Value = axon.get(&format!("/v1/{kind}s{query}")).await?;
    match (items(&document[format!("{kind}s")]).any(|it| it["name"] == name), is_new) {
        (true, true) => Err(Exit::Condition
            .because(format!("{kind} {name} exists"))
            .hint(format!("`axon {kind} set` changes it"))),
        (false, false) => Err(Exit::Absent
            .because(format!("no {kind} {name}"))
            .hint(format!("`axon {kind} add` creates it"))),
        _ => Ok(()),
    }
}

async fn remove(axon: &Axon, kind: &str, name: &str) -> Result {
    let answer = axon.send("DELETE", &format!("/v1/{kind}s/{}", encoded(name)), None).await?;
    axon.done(&answer, format_args!("removed {kind} {name}"))
}

/// Manage users
///
/// With the first user, each request needs one. Give it a role with admin, then run `axon login`.
#[derive(Subcommand)]
pub enum User {
    /// List the users
    Ls,
    /// Create a user
    Add(UserSettings),
    /// Change the roles or the password of a user
    Set(UserSettings),
    /// Delete a user and its tokens
    Rm {
        /// The user
        name: String,
    },
}

#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct UserSettings {
    /// The user
    name: String,
    /// All its roles
    #[arg(long, value_name = "ROLE,...", value_delimiter = ',')]
    roles: Option<Vec<String>>,
    /// Ask for its password. A user without one needs tokens
    #[arg(long, group = "secret")]
    password: bool,
    /// Read its password from a file; - for standard input
    #[arg(long, value_name = "FILE", group = "secret")]
    password_file: Option<PathBuf>,
    /// Remove its password
    #[arg(long, group = "secret")]
    no_password: bool,
}

impl User {
    pub async fn run(self, axon: &Axon) -> Result {
        let (is_new, UserSettings { name, roles, password, password_file, no_password }) =
            match self {
                Self::Ls => {
                    let row = |it: &Value| {
                        let password = if it["has_password"] == true { "yes" } else { "no" };
                        [text(&it["name"]), password.into(), joined(&it["roles"], text)]
                    };
                    return list(axon, ("/v1/users", "users"), ["NAME", "PASSWORD", "ROLES"], row)
                        .await;
                }
                Self::Rm { name } => return remove(axon, "user", &name).await,
                Self::Add(settings) => (true, settings),
                Self::Set(settings) => (false, settings),
            };
        expect(axon, "user", "", &name, is_new).await?;
        let mut body = json!({ "roles": roles.map(|roles| roles.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>()) });
        if password || password_file.is_some() {
            let given =
                terminal::password(password_file.as_deref(), &format!("New password of {name}"))?;
            if password && given != terminal::password(None, "Repeat the password")? {
                return Err(Exit::Failed.because("the passwords differ; nothing was changed"));
            }
            body["password"] = given.into();
        } else if no_password {
            body["password"] = Value::Null;
        }
        let answer =
            axon.send("PUT", &format!("/v1/users/{}", encoded(&name)), Some(&body)).await?;
        axon.done(
            &answer,
            format_args!("{} user {name}", if is_new { "created" } else { "changed" }),
        )
    }
}

/// Manage roles: named sets of permissions
#[derive(Subcommand)]
pub enum Role {
    /// List the roles
    Ls,
    /// Create a role
    Add(Permissions),
    /// Replace all permissions of a role
    Set(Permissions),
    /// Delete a role
    Rm {
        /// The role
        name: String,
    },
}

#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct Permissions {
    /// The role
    name: String,
    /// Allow reading the keys with this prefix; may be repeated
    #[arg(long, value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    read: Vec<String>,
    /// Allow changing the keys with this prefix; may be repeated
    #[arg(long, value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    write: Vec<String>,
    /// Allow reading or writing all keys, seeing the status (monitor), changing members (operator), or managing users (admin)
    #[arg(long, value_name = "WHAT,...", value_delimiter = ',', value_parser = ["read", "write", "monitor", "operator", "admin"])]
    allow: Vec<String>,
}

impl Role {
    pub async fn run(self, axon: &Axon) -> Result {
        let (is_new, Permissions { name, read, write, allow }) = match self {
            Self::Ls => {
                let row = |it: &Value| [text(&it["name"]), joined(&it["permissions"], permission)];
                return list(axon, ("/v1/roles", "roles"), ["NAME", "PERMISSIONS"], row).await;
            }
            Self::Rm { name } => return remove(axon, "role", &name).await,
            Self::Add(permissions) => (true, permissions),
            Self::Set(permissions) => (false, permissions),
        };
        expect(axon, "role", "", &name, is_new).await?;
        let below = |allow, prefixes: Vec<_>| {
            prefixes.into_iter().map(move |it| json!({ "allow": allow, "prefix": it }))
        };
        let others = allow.iter().map(|allow| json!({ "allow": allow }));
        let permissions: Value =
            below("read", read).chain(below("write", write)).chain(others).collect();
        let words = format!("role {name} allows: {}", joined(&permissions, permission));
        let body = json!({ "permissions": permissions });
        axon.done(
            &axon.send("PUT", &format!("/v1/roles/{}", encoded(&name)), Some(&body)).await?,
            words,
        )
    }
}

/// Manage the tokens with which programs sign in
#[derive(Subcommand)]
pub enum Token {
    /// List tokens and sessions
    Ls {
        /// Those of another user; '*' for all
        #[arg(long)]
        user: Option<String>,
    },
    /// Create a token, and print it
    Add(NewToken),
    /// Replace a token, and print the new one. The old one stays valid for an hour
    Set(NewToken),
    /// Revoke a token
    Rm(TokenName),
}

#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct TokenName {
    /// The name of the token
    name: String,
    /// Its user. Default: you
    #[arg(long)]
    user: Option<String>,
}

#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct NewToken {
    #[command(flatten)]
    token: TokenName,
    /// After how many days it expires
    #[arg(long, value_name = "N", default_value_t = 90)]
    days: u16,
}

impl Token {
    pub async fn run(self, axon: &Axon) -> Result {
        let query = |user: &Option<String>| {
            user.as_ref().map(|it| format!("?user={}", encoded(it))).unwrap_or_default()
        };
        let (is_new, NewToken { token: TokenName { name, user }, days }) = match self {
            Self::Ls { user } => {
                let row = |it: &Value| {
                    let when = |name| cell(it[name].as_u64().map(time).map(timestamp));
                    [
                        text(&it["user"]),
                        it["name"].as_str().unwrap_or("(session)").into(),
                        when("expires"),
                        when("used"),
                    ]
                };
                let target = format!("/v1/tokens{}", query(&user));
                return list(axon, (&target, "tokens"), ["USER", "NAME", "EXPIRES", "USED"], row)
                    .await;
            }
            Self::Rm(TokenName { name, user }) => {
                let user =
                    user.or(axon.get::<Value>("/v1/me").await?["user"].as_str().map(Into::into));
                let user = user.ok_or_else(|| {
                    Exit::Usage.because("you are not signed in as a user: pass --user")
                })?;
                let answer = axon
                    .send(
                        "DELETE",
                        &format!("/v1/tokens/{}/{}", encoded(&user), encoded(&name)),
                        None,
                    )
                    .await?;
                return axon.done(&answer, format_args!("revoked token {name} of {user}"));
            }
            Self::Add(token) => (true, token),
            Self::Set(token) => (false, token),
        };
        expect(axon, "token", &query(&user), &name, is_new).await?;
        let body = json!({ "user": user, "name": name, "expires_in_days": days });
        let answer = axon.send("POST", "/v1/tokens", Some(&body)).await?;
        if axon.json {
            terminal::json(&answer)
        } else {
            terminal::line(escaped(text(&answer["token"])))
        }
    }
}

pub async fn whoami(axon: &Axon) -> Result {
    let me: Value = axon.get("/v1/me").await?;
    if axon.json {
        return terminal::json(&me);
    }
    let permissions = if me["unrestricted"] == true {
        "all".into()
    } else {
        joined(&me["permissions"], permission)
    };
    let [label, user, permissions] =
        [axon.label.clone(), text(&me["user"]), permissions].map(escaped);
    terminal::line(format_args!("cluster      {} at {label}", axon.client.cluster_id()))?;
    terminal::line(format_args!("user         {user}\npermissions  {permissions}"))
}
