//! `login`, `logout` and `context`.

use crate::connection::{Options, get};
use crate::context::{Context, Contexts};
use crate::failure::{Exit, Result, malformed};
use crate::terminal::{self, Table, cell};
use axon_core::client::Client;
use axon_core::wire::Endpoints;
use axon_server::wire::access::NewToken;
use clap::{Args, Subcommand};
use serde_json::json;
use std::path::PathBuf;

/// Adds what `client` has found to `context`: the cluster's id, and further members for when a node is down.
async fn learn(client: &Client, context: &mut Context) -> Result {
    let found: Endpoints = get(client, "/v1/endpoints").await?;
    for member in found.members {
        if context.endpoint(&member).is_none() {
            context.endpoints.push(client.member(&member)?.endpoint());
        }
    }
    context.cluster_id = Some(found.cluster_id);
    Ok(())
}

/// Sign in, and make the cluster the current context
///
/// The context has the addresses of all members, the cluster's id, the CA, and a token: that of --token-file, or of a
/// session of 12 hours. The password is not stored.
#[derive(Args)]
pub struct Login {
    /// The address of a node. Default: the cluster that other commands would use
    url: Option<String>,
    /// Sign in as this user, with a password
    #[arg(long)]
    user: Option<String>,
    /// Read the password from a file instead of asking; - for standard input
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// The name of the context. Default: the one that the cluster has, or its address
    #[arg(long)]
    name: Option<String>,
}

impl Login {
    pub async fn run(self, mut options: Options) -> Result {
        options.endpoints = self.url.map_or(options.endpoints, |url| vec![url]);
        let (name, mut context) = options.resolve()?;
        context.token.take_if(|_| self.user.is_some());
        let mut request = options.request(&context)?;
        let mut credentials = None;
        if let Some(user) = self.user {
            // A wrong address must fail before anybody types a password.
            match request.clone().client().await {
                Err(error) if error.kind() != axon_core::ErrorKind::Denied => {
                    return Err(error.into());
                }
                _ => {}
            }
            let password =
                terminal::password(self.password_file.as_deref(), &format!("Password of {user}"))?;
            credentials = Some(json!({ "user": user, "password": password }));
            request = request.password(user, password);
        }
        let client = request.client().await?;
        learn(&client, &mut context).await?;
        if let Some(credentials) = credentials {
            let answer = client.request("POST", "/v1/login", Some(&credentials)).await?;
            context.token =
                Some(serde_json::from_slice::<NewToken>(&answer).map_err(malformed)?.token);
            // The client has a session of its own, unless the cluster asks for none.
            let _ = client.request("POST", "/v1/logout", None).await;
        }
        Contexts::update(|all| {
            let known = all
                .contexts
                .iter()
                .find(|(_, it)| it.cluster_id == context.cluster_id)
                .map(|(name, _)| name.clone());
            let name = self.name.or(name).or(known).unwrap_or_else(|| context.endpoints[0].clone());
            let pinned = all.contexts.get(&name).and_then(|it| it.cluster_id.clone());
            if pinned.is_some() && pinned != context.cluster_id {
                let message = format!("context {name} is for another cluster");
                return Err(Exit::Condition
                    .because(message)
                    .hint("choose another --name, or `axon context rm` it"));
            }
            terminal::say(format_args!("signed in; the current context is {name}"));
            all.contexts.insert(name.clone(), context);
            all.current = Some(name);
            Ok(())
        })
    }
}

pub async fn logout(options: &Options) -> Result {
    let (name, context) = options.resolve()?;
    let name = name.ok_or_else(|| Exit::Usage.because("no context is in use"))?;
    Contexts::update(|all| all.get(&name).map(|stored| stored.token = None))?;
    terminal::say(format_args!("context {name} has no token any more"));
    let request = options.request(&context)?;
    match async { request.client().await?.request("POST", "/v1/logout", None).await }.await {
        Err(error) if error.is_retryable() => {
            crate::interrupt::set_state("the session stays valid until it expires");
            Err(error.into())
        }
        // Only sessions can be ended, and only once.
        _ => Ok(()),
    }
}

/// Name clusters, and switch between them
///
/// A context remembers the id of its cluster: commands fail if another one answers at its addresses. Contexts are in
/// ~/.config/axon/contexts.json, or in the file that AXON_CONTEXTS_FILE names.
#[derive(Subcommand)]
pub enum Command {
    /// Connect to a cluster, and store it with --ca, --cert and --token-file
    Add {
        /// The name of the context
        name: String,
        /// The addresses of one or more nodes
        #[arg(value_name = "ADDRESS", required = true, value_delimiter = ',')]
        addresses: Vec<String>,
    },
    /// Make a context the current one
    Use {
        /// The name of the context
        name: String,
    },
    /// List the contexts
    Ls,
    /// Forget a context
    Rm {
        /// The name of the context
        name: String,
    },
}

impl Command {
    pub async fn run(self, options: &Options) -> Result {
        match self {
            Self::Add { name, addresses } => {
                let mut context = options
                    .with_credentials(Context { endpoints: addresses, ..Context::default() })?;
                learn(&options.request(&context)?.client().await?, &mut context).await?;
                Contexts::update(|all| match all.contexts.insert(name.clone(), context) {
                    Some(_) => Err(Exit::Condition.because(format!("context {name} exists"))),
                    None => Ok(()),
                })?;
                terminal::say(format_args!(
                    "added; `axon context use {name}` makes it the current one"
                ));
                Ok(())
            }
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
            Self::Ls => {
                let Contexts { current, contexts } = Contexts::load()?;
                let mut all = contexts
                    .into_iter()
                    .map(|(name, it)| (current.as_ref() == Some(&name), name, it));
                if options.json {
                    return all.try_for_each(|(is_current, name, Context { endpoints, cluster_id, .. })| {
                        terminal::json(&json!({ "name": name, "current": is_current, "endpoints": endpoints, "cluster_id": cluster_id }))
                    });
                }
                let rows = all.map(|(is_current, name, it)| {
                    [
                        if is_current { "*" } else { "" }.into(),
                        name,
                        cell(it.cluster_id),
                        it.endpoints.join(","),
                    ]
                });
                Table::new(["", "NAME", "CLUSTER", "ENDPOINTS"], rows).print()
            }
        }
    }
}
