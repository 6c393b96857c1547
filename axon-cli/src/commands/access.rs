//! `user`, `token`, `auth` and `whoami`.

use crate::connection::{Axon, Consent};
use crate::failure::{Failure, FailureCode, Result};
use crate::terminal::{self, Table, cell};
use crate::values::{encoded, escaped, timestamp};
use axon_core::wire::kv::time;
use axon_server::cli::notation::format_permissions;
use axon_server::wire::access::PermissionDocument;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::PathBuf;

pub(super) fn text(value: &Value) -> String {
    cell(value.as_str())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Formats a list of permissions as `axon role set --allow` takes it.
pub(super) fn describe_permissions(list: &Value) -> String {
    let decode = |document| PermissionDocument::deserialize(document).ok()?.permission().ok();
    match items(list).map(decode).collect::<Option<Vec<_>>>() {
        Some(permissions) => format_permissions(&permissions),
        // A newer node knows other permissions.
        None => list.to_string(),
    }
}

/// The users, the roles or the tokens, as the API lists them.
pub(super) struct Collection {
    /// `user`, `role` or `token`. Its plural names both the path and the list in the response.
    kind: &'static str,
    /// The query of the request, with its `?`; or empty.
    query: String,
}

impl Collection {
    const USERS: Self = Self { kind: "user", query: String::new() };
    pub(super) const ROLES: Self = Self { kind: "role", query: String::new() };

    /// Returns the tokens of `user`, or else those of the caller.
    fn tokens(user: Option<&str>) -> Self {
        let query = user.map(|user| format!("?user={}", encoded(user))).unwrap_or_default();
        Self { kind: "token", query }
    }

    async fn fetch(&self, axon: &Axon) -> Result<Value> {
        axon.get(&format!("/v1/{}s{}", self.kind, self.query)).await
    }

    fn entries<'a>(&self, document: &'a Value) -> impl Iterator<Item = &'a Value> {
        items(&document[format!("{}s", self.kind)])
    }

    pub(super) async fn print<const N: usize>(
        &self,
        axon: &Axon,
        headings: [&'static str; N],
        row: fn(&Value) -> [String; N],
    ) -> Result {
        let document = self.fetch(axon).await?;
        if axon.json {
            return terminal::json(&document);
        }
        Table::new(headings, self.entries(&document).map(row)).print()
    }

    /// Creates or changes the user or the role `name`.
    pub(super) async fn put(
        &self,
        axon: &Axon,
        name: &str,
        verb: Verb,
        body: &Value,
    ) -> Result<Value> {
        let target = format!("/v1/{}s/{}", self.kind, encoded(name));
        let condition = match verb {
            Verb::Add => ("if-none-match", "*"),
            Verb::Set => ("if-match", "*"),
        };

        let answer = axon.send_with("PUT", &target, &[condition], Some(body)).await;
        answer.map_err(|failure| self.suggest(failure))
    }

    /// Adds a hint if the name was taken or unknown.
    fn suggest(&self, failure: Failure) -> Failure {
        let kind = self.kind;
        match failure.exit {
            FailureCode::Condition => {
                failure.hint(format!("use `axon {kind} set` to change an existing {kind}"))
            }
            FailureCode::Absent => {
                failure.hint(format!("run `axon {kind} ls` to list the {kind}s"))
            }
            _ => failure,
        }
    }

    pub(super) async fn remove(&self, axon: &Axon, name: &str, consent: &Consent) -> Result {
        let kind = self.kind;
        if !consent.confirm(axon, format!("permanently delete {kind} {name}")).await? {
            return Ok(());
        }

        let answer = axon.send("DELETE", &format!("/v1/{kind}s/{}", encoded(name)), None).await?;
        axon.done(&answer, format_args!("removed {kind} {name}"))
    }
}

/// Which subcommand writes: `add` never changes what exists, and `set` never creates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Add,
    Set,
}

/// Manage users
///
/// Once you create the first user, every request must be authenticated. Give that user a role with
/// the admin permission, and then run `axon login`.
#[derive(Subcommand)]
pub enum UserCommand {
    /// List the users
    Ls,
    /// Create a user
    Add(UserSettings),
    /// Change a user's roles or password
    Set(UserSettings),
    /// Delete a user and revoke their tokens
    Rm {
        /// The user name
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct UserSettings {
    /// The user name
    name: String,
    /// The complete list of the user's roles
    #[arg(long, value_name = "ROLE,...", value_delimiter = ',')]
    roles: Option<Vec<String>>,
    /// Prompt for a password. A user without a password can use tokens
    #[arg(long, group = "secret")]
    password: bool,
    /// Read the password from a file, or - for standard input
    #[arg(long, value_name = "FILE", group = "secret")]
    password_file: Option<PathBuf>,
    /// Remove the user's password
    #[arg(long, group = "secret")]
    no_password: bool,
}

impl UserCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        match self {
            Self::Ls => {
                Collection::USERS.print(axon, ["NAME", "PASSWORD", "ROLES"], user_row).await
            }
            Self::Add(settings) => settings.store(axon, Verb::Add).await,
            Self::Set(settings) => settings.store(axon, Verb::Set).await,
            Self::Rm { name, consent } => Collection::USERS.remove(axon, &name, &consent).await,
        }
    }
}

fn user_row(user: &Value) -> [String; 3] {
    let has_password = if user["has_password"] == true { "yes" } else { "no" };
    let roles: Vec<_> = items(&user["roles"]).map(text).collect();
    [text(&user["name"]), has_password.into(), roles.join(",")]
}

impl UserSettings {
    async fn store(mut self, axon: &Axon, verb: Verb) -> Result {
        let name = &self.name;

        // `--roles ''` removes all roles.
        if let Some(roles) = &mut self.roles {
            roles.retain(|role| !role.is_empty());
        }

        // A missing password leaves the old one, and null removes it.
        let mut body = json!({ "roles": self.roles });
        if self.password {
            body["password"] = terminal::new_password(name)?.into();
        } else if let Some(file) = &self.password_file {
            body["password"] = terminal::read_password(file)?.into();
        } else if self.no_password {
            body["password"] = Value::Null;
        }

        let answer = Collection::USERS.put(axon, name, verb, &body).await?;
        let outcome = match verb {
            Verb::Add => "created",
            Verb::Set => "changed",
        };
        axon.done(&answer, format_args!("{outcome} user {name}"))
    }
}

/// Turn authentication on or off
///
/// Users, roles and tokens are kept. Creating or changing a user also turns authentication on.
#[derive(Subcommand)]
pub enum AuthCommand {
    /// Require the token of a user for every request
    Enable,
    /// Give full access to every client that can connect, unless the nodes have their own token
    ///
    /// Such nodes go on asking for that token, or for the token of a user, who keeps the same
    /// permissions.
    Disable(Consent),
}

impl AuthCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        if let Self::Disable(consent) = &self
            && !consent.confirm(axon, "turn authentication off").await?
        {
            return Ok(());
        }

        let enforced = matches!(self, Self::Enable);
        let body = json!({ "enforced": enforced });
        let answer = axon.send("PUT", "/v1/authentication", Some(&body)).await?;
        axon.done(&answer, if enforced { "authentication is on" } else { "authentication is off" })
    }
}

/// Manage the tokens that applications authenticate with
#[derive(Subcommand)]
pub enum TokenCommand {
    /// List named tokens and login tokens
    Ls {
        /// List another user's tokens, or '*' for all users
        #[arg(long)]
        user: Option<String>,
    },
    /// Create a token and print it
    Add(NewTokenArgs),
    /// Rotate a token and print the new one. The old token remains valid for an hour
    Set(NewTokenArgs),
    /// Revoke a token
    Rm {
        #[command(flatten)]
        token: TokenName,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct TokenName {
    /// The name of the token
    name: String,
    /// The user who owns the token. Default: the current user
    #[arg(long)]
    user: Option<String>,
}

#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct NewTokenArgs {
    #[command(flatten)]
    token: TokenName,
    /// Number of days until the token expires. Default: 90, or the lifetime of the token being
    /// replaced
    #[arg(long, value_name = "N")]
    days: Option<u16>,
}

impl TokenCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        match self {
            Self::Ls { user } => {
                let headings = ["USER", "NAME", "EXPIRES", "USED"];
                Collection::tokens(user.as_deref()).print(axon, headings, token_row).await
            }
            Self::Add(token) => token.create(axon, Verb::Add).await,
            Self::Set(token) => token.create(axon, Verb::Set).await,
            Self::Rm { token, consent } => token.revoke(axon, &consent).await,
        }
    }
}

fn token_row(token: &Value) -> [String; 4] {
    let name = token["name"].as_str().unwrap_or("(login)");
    let when = |field: &str| cell(token[field].as_u64().map(time).map(timestamp));
    [text(&token["user"]), name.into(), when("expires"), when("used")]
}

impl NewTokenArgs {
    async fn create(self, axon: &Axon, verb: Verb) -> Result {
        let TokenName { name, user } = self.token;
        let rotate = verb == Verb::Set;
        let mut body = json!({ "name": name, "rotate": rotate, "expires_in_days": self.days });
        if let Some(user) = user {
            body["user"] = user.into();
        }

        let answer = axon.send("POST", "/v1/tokens", Some(&body)).await;
        let answer = answer.map_err(|failure| Collection::tokens(None).suggest(failure))?;
        if axon.json {
            return terminal::json(&answer);
        }
        terminal::line(escaped(text(&answer["token"])))?;

        // This goes to standard error, because scripts store the output as the token.
        if let Some(expires) = answer["expires"].as_u64() {
            terminal::say(format_args!("the token expires at {}", timestamp(time(expires))));
        }
        Ok(())
    }
}

impl TokenName {
    async fn revoke(self, axon: &Axon, consent: &Consent) -> Result {
        let Self { name, user } = self;
        let me: Value = axon.get("/v1/me").await?;
        let Some(user) = user.as_deref().or(me["user"].as_str()) else {
            return Err(FailureCode::Usage.because("you are not signed in as a user: pass --user"));
        };
        if !consent.confirm(axon, format!("revoke {user}'s token {name}")).await? {
            return Ok(());
        }

        let target = format!("/v1/tokens/{}/{}", encoded(user), encoded(&name));
        let answer = axon.send("DELETE", &target, None).await?;
        axon.done(&answer, format_args!("revoked {user}'s token {name}"))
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
        describe_permissions(&me["permissions"])
    };
    let id = axon.client.cluster_id();
    let cluster = match me["cluster"]["name"].as_str() {
        Some(name) => format!("{} ({id})", escaped(name)),
        None => id.to_string(),
    };

    terminal::line(format_args!("cluster      {cluster} at {}", escaped(&axon.label)))?;
    terminal::line(format_args!("user         {}", escaped(text(&me["user"]))))?;
    terminal::line(format_args!("permissions  {}", escaped(permissions)))
}
