//! `login`, `logout` and `context`.

use crate::connection::{GlobalArgs, TargetCluster};
use crate::context::{ClusterContext, Contexts};
use crate::failure::{FailureCode, Result, malformed};
use crate::interrupt;
use crate::terminal::{self, Table, cell};
use axon_core::Error;
use axon_core::client::Client;
use axon_server::cli::input::split_list;
use axon_server::wire::access::NewToken;
use clap::{Args, Subcommand};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Adds the cluster's id to `context`, and the addresses of further members for when a node is
/// down.
fn discover(client: &Client, context: &mut ClusterContext) {
    context.cluster_id = Some(client.cluster_id().to_string());
    context.set_members(client.members());
}

/// Sign in to a cluster and make it the current context
///
/// The context stores the members' addresses, the cluster id, the CA certificate and a token. The
/// token is either read from --token-file, or is a login token that expires after 12 hours of
/// inactivity. Your password is not stored.
#[derive(Args)]
pub struct LoginArgs {
    /// The address of a node. Default: the cluster that other commands would use
    url: Option<String>,
    /// Sign in as this user, with a password
    #[arg(long)]
    user: Option<String>,
    /// Read the password from a file instead of prompting, or - for standard input
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// Change your password after signing in. This signs you out of your other sessions
    #[arg(long, requires = "user", conflicts_with = "password_file")]
    change_password: bool,
    /// The name of the context. Default: the cluster's existing context, or else its address
    #[arg(long)]
    name: Option<String>,
}

impl LoginArgs {
    pub async fn run(self, mut options: GlobalArgs) -> Result {
        if let Some(url) = self.url {
            options.endpoints = vec![url];
        }
        let TargetCluster { name: name_in_use, mut context } = options.resolve()?;

        let name = self.name.or(name_in_use);

        let Some(user) = &self.user else {
            let client = options.request(&context)?.client().await?;
            discover(&client, &mut context);
            return Contexts::update(|all| store_as_current(all, name, context));
        };

        let password = sign_in(&options, &mut context, user, self.password_file.as_deref()).await?;
        Contexts::update(|all| store_as_current(all, name, context.clone()))?;

        if self.change_password {
            change_password(&options, &context, user, &password).await?;
        }
        Ok(())
    }
}

/// Signs in with a password, which it returns. Puts the new login token into `context`.
async fn sign_in(
    options: &GlobalArgs,
    context: &mut ClusterContext,
    user: &str,
    password_file: Option<&Path>,
) -> Result<String> {
    context.token = None;
    let request = options.request(context)?;

    // A wrong address must fail before anybody types a password.
    if let Err(error) = request.clone().client().await
        && error.kind() != axon_core::ErrorKind::Denied
    {
        return Err(error.into());
    }

    let password = terminal::password(password_file, &format!("Password for {user}"))?;
    let credentials = json!({ "user": user, "password": password });
    let client = request.password(user, &password).client().await?;
    discover(&client, context);

    // The client keeps its own token private, so the context needs a login token of its own.
    let answer = client.request("POST", "/v1/login", Some(&credentials)).await?;
    let issued: NewToken = serde_json::from_slice(&answer).map_err(malformed)?;
    context.token = Some(issued.token);

    // Revoke the second login token, which the client has created for itself if the cluster asked
    // for one.
    let _ = client.request("POST", "/v1/logout", None).await;
    Ok(password)
}

/// Asks for a new password of `user`, who is `signed_in`, and sets it. That revokes the login
/// token, so its context gets the next one.
async fn change_password(
    options: &GlobalArgs,
    signed_in: &ClusterContext,
    user: &str,
    current: &str,
) -> Result {
    let client = options.request(signed_in)?.client().await?;
    let body = json!({ "current_password": current, "password": terminal::new_password(user)? });

    let changing = client.request("PUT", "/v1/me/password", Some(&body));
    let answer = interrupt::writing("the password may have been changed", changing).await?;
    terminal::say(format_args!("changed the password for {user}"));

    let issued: NewToken = serde_json::from_slice(&answer).map_err(malformed)?;
    Contexts::update(|all| {
        let stored = all.contexts.values_mut().find(|stored| stored.token == signed_in.token);
        if let Some(stored) = stored {
            stored.token = Some(issued.token);
        }
        Ok(())
    })
}

/// Stores `context` and makes it the current one. Without a `name`, it replaces a context of the
/// same cluster, or else is named after its first address.
fn store_as_current(all: &mut Contexts, name: Option<String>, context: ClusterContext) -> Result {
    let same_cluster =
        all.contexts.iter().find(|(_, stored)| stored.cluster_id == context.cluster_id);
    let name = name
        .or_else(|| same_cluster.map(|(name, _)| name.clone()))
        .unwrap_or_else(|| context.endpoints[0].clone());

    if let Some(stored) = all.contexts.get(&name)
        && stored.cluster_id.is_some()
        && stored.cluster_id != context.cluster_id
    {
        return Err(FailureCode::Condition
            .because(format!("context {name} is for another cluster"))
            .hint("choose another --name, or remove the context with `axon context rm`"));
    }

    terminal::say(format_args!("signed in; the current context is {name}"));
    all.contexts.insert(name.clone(), context);
    all.current = Some(name);
    Ok(())
}

pub async fn logout(options: &GlobalArgs) -> Result {
    let TargetCluster { name, context } = options.resolve()?;
    let name = name.ok_or_else(|| FailureCode::Usage.because("no context is in use"))?;

    // The token is kept until it is revoked: without it, nobody could try again.
    let request = options.request(&context)?;
    let sign_out = async { request.client().await?.request("POST", "/v1/logout", None).await };

    // A token that the cluster refuses needs no revocation.
    if let Err(error) = sign_out.await
        && !matches!(error, Error::Unauthenticated { .. })
    {
        interrupt::set_state(format!(
            "you are still signed in: try again, or run `axon context rm {name}` to forget the \
             token without revoking it"
        ));
        return Err(error.into());
    }

    Contexts::update(|all| {
        all.get(&name)?.token = None;
        Ok(())
    })?;
    terminal::say(format_args!("removed the token from context {name}"));
    Ok(())
}

/// Save connections to clusters and switch between them
///
/// A context records the cluster id, so commands fail if a different cluster responds at the same
/// address. Contexts are stored in ~/.config/axon/contexts.json, or in the file named by
/// AXON_CONTEXTS_FILE.
///
/// In addition to the addresses you provide, a context stores the addresses of the current members.
/// Every command that you run without -e updates them, so the context keeps working as members are
/// replaced. Connections to members use TLS, except for members on this machine that advertise a
/// plaintext address. If none of the addresses work any more, run `axon login ADDRESS --context
/// NAME`.
#[derive(Subcommand)]
pub enum ContextCommand {
    /// Connect to a cluster and save it as a context, along with any --ca, --cert and --token-file
    Add {
        /// The name of the context
        name: String,
        /// The addresses of one or more nodes
        #[arg(value_name = "ADDRESS", required = true, value_delimiter = ',')]
        addresses: Vec<String>,
    },
    /// Switch to a context
    Use {
        /// The name of the context
        name: String,
    },
    /// List the contexts
    Ls,
    /// Remove a context
    Rm {
        /// The name of the context
        name: String,
    },
}

impl ContextCommand {
    pub async fn run(self, options: &GlobalArgs) -> Result {
        match self {
            Self::Add { name, addresses } => add(options, &name, addresses).await,
            Self::Use { name } => Contexts::update(|all| {
                all.get(&name)?;
                all.current = Some(name);
                Ok(())
            }),
            Self::Rm { name } => Contexts::update(|all| {
                all.get(&name)?;
                all.contexts.remove(&name);
                all.current.take_if(|current| *current == name);
                Ok(())
            }),
            Self::Ls => list(options),
        }
    }
}

async fn add(options: &GlobalArgs, name: &str, endpoints: Vec<String>) -> Result {
    let endpoints = split_list(&endpoints.join(",")).map(Into::into).collect();
    let mut context =
        options.with_credentials(ClusterContext { endpoints, ..ClusterContext::default() })?;
    match options.request(&context)?.client().await {
        Ok(client) => discover(&client, &mut context),
        Err(axon_core::Error::NotReady { .. }) => {
            terminal::say(
                "the node has no cluster yet; the context will record the first that it reaches",
            );
        }
        Err(error) => return Err(error.into()),
    }

    Contexts::update(|all| {
        if all.contexts.contains_key(name) {
            return Err(FailureCode::Condition.because(format!("context {name} already exists")));
        }
        all.contexts.insert(name.to_owned(), context);
        Ok(())
    })?;

    terminal::say(format_args!(
        "added the context; to switch to it, run `axon context use {name}`"
    ));
    Ok(())
}

fn list(options: &GlobalArgs) -> Result {
    let Contexts { current, contexts } = Contexts::load()?;
    let is_current = |name: &str| current.as_deref() == Some(name);

    if options.wants_json() {
        for (name, context) in &contexts {
            terminal::json(&json!({
                "name": name,
                "current": is_current(name),
                "endpoints": context.endpoints,
                "members": context.members,
                "cluster_id": context.cluster_id,
            }))?;
        }
        return Ok(());
    }

    let rows = contexts.into_iter().map(|(name, context)| {
        let mark = if is_current(&name) { "*" } else { "" };
        let addresses: Vec<_> = context.addresses().map(String::as_str).collect();
        [mark.into(), name, cell(context.cluster_id.as_ref()), addresses.join(",")]
    });
    Table::new(["", "NAME", "CLUSTER", "ENDPOINTS"], rows).print()
}
