//! Decides which cluster is meant, and sends requests to it.

use crate::context::{Context, Contexts};
use crate::failure::{Exit, Failure, Result, malformed};
use crate::values::{self, quoted};
use crate::{interrupt, terminal};
use axon_core::client::{Client, Connect};
use axon_core::{Error, Store};
use clap::Args;
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ENDPOINT_DEFAULT: &str = "127.0.0.1:9000";
/// How long a command waits for a node that it does not need.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of all commands.
#[derive(Args)]
#[allow(clippy::doc_markdown, rustdoc::bare_urls, reason = "help is plain text")]
#[command(next_help_heading = "Options of all commands", about = None, long_about = None)]
pub struct Options {
    /// Addresses of nodes: HOST:PORT, http://HOST:PORT or https://HOST:PORT. Env: AXON_ENDPOINTS
    #[arg(short, long, global = true, value_name = "ADDRESS,...", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Use this context instead of the current one. Env: AXON_CONTEXT
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// The cluster's CA, in PEM. Env: AXON_CA
    #[arg(long, global = true, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// A client certificate, in PEM
    #[arg(long, global = true, value_name = "FILE", requires = "cert_key")]
    cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    cert_key: Option<PathBuf>,
    /// A file with a token; - for standard input. Env: AXON_TOKEN, the token itself
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// How long each request may take
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = values::duration)]
    timeout: Duration,
    /// Print JSON, as /v1 does; lists and streams have a document on each line
    #[arg(long, global = true)]
    pub json: bool,
    /// Repeat a write of unknown outcome, so that it is applied once
    #[arg(long, global = true, value_name = "KEY", hide = true)]
    idempotency_key: Option<String>,
}

impl Options {
    /// Returns a variable of the environment, unless a flag has chosen a context.
    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok().filter(|value| !value.is_empty() && self.context.is_none())
    }

    /// Returns the context that is meant, and its name. The credentials of the current one go only to its addresses.
    pub fn resolve(&self) -> Result<(Option<String>, Context)> {
        let listed =
            self.variable("AXON_ENDPOINTS").map(|list| list.split(',').map(Into::into).collect());
        let endpoints: Option<Vec<String>> =
            Some(self.endpoints.clone()).filter(|given| !given.is_empty()).or(listed);
        let mut all = Contexts::load()?;
        let name = self.context.clone().or(self.variable("AXON_CONTEXT")).or(all.current.take());
        let usage = |absent| Failure { exit: Exit::Usage, ..absent };
        let stored = name.as_ref().map(|name| all.get(name).map_err(usage).cloned()).transpose()?;
        let (name, context) = match (stored, endpoints) {
            (Some(stored), None) => (name, stored),
            (Some(stored), Some(endpoints)) if self.context.is_some() => {
                (name, Context { endpoints, ..stored })
            }
            (Some(stored), Some(given)) if given.iter().all(|it| stored.endpoint(it).is_some()) => {
                let endpoints =
                    given.iter().filter_map(|it| stored.endpoint(it)).cloned().collect();
                (name, Context { endpoints, ..stored })
            }
            (_, endpoints) => {
                let endpoints = endpoints.unwrap_or_else(|| vec![ENDPOINT_DEFAULT.into()]);
                (None, Context { endpoints, ..Context::default() })
            }
        };
        Ok((name, self.with_credentials(context)?))
    }

    /// Replaces the credentials of `context` by those of the flags and the environment.
    pub fn with_credentials(&self, mut context: Context) -> Result<Context> {
        if let Some(path) = self.ca.clone().or(self.variable("AXON_CA").map(Into::into)) {
            context.ca = Some(String::from_utf8_lossy(&terminal::read(&path)?).into());
        }
        if let (Some(certificate), Some(key)) = (&self.cert, &self.cert_key) {
            context.identity = Some((std::path::absolute(certificate)?, std::path::absolute(key)?));
        }
        let token = self.token_file.as_deref().map(terminal::secret).transpose()?;
        context.token = token.or(self.variable("AXON_TOKEN")).or(context.token);
        Ok(context)
    }

    /// Prepares a connection to the cluster of `context`.
    pub fn request(&self, context: &Context) -> Result<Connect> {
        let mut request = Store::connect(&context.endpoints).timeout(self.timeout);
        if let Some(id) = &context.cluster_id {
            let invalid = |_| Exit::Failed.because("the context has an invalid cluster id");
            request = request.cluster_id(id.parse().map_err(invalid)?);
        }
        if let Some(ca) = &context.ca {
            request = request.ca(ca.as_bytes());
        }
        if let Some((certificate, key)) = &context.identity {
            request = request.identity(terminal::read(certificate)?, terminal::read(key)?);
        }
        Ok(context.token.iter().fold(request, Connect::token))
    }

    pub async fn connect(&self) -> Result<Axon> {
        let (name, context) = self.resolve()?;
        let client = self.request(&context)?.client().await?;
        if context.cluster_id.is_none() && context.endpoints.len() > 1 {
            // Otherwise the first address that answers would decide.
            let request = |endpoint: &String| {
                let one = self
                    .request(&Context { endpoints: vec![endpoint.clone()], ..context.clone() })?;
                Ok(one.cluster_id(client.cluster_id()).timeout(CHECK_TIMEOUT).client())
            };
            for answer in
                join_all(context.endpoints.iter().map(request).collect::<Result<Vec<_>>>()?).await
            {
                if let Err(error @ Error::OtherCluster { .. }) = answer {
                    return Err(Failure::from(error).hint("give the addresses of one cluster only"));
                }
            }
        }
        let label = match name {
            Some(name) => format!("context {name} ({})", client.endpoint()),
            None => client.endpoint(),
        };
        let (store, json, idempotency_key) =
            (client.store(), self.json, self.idempotency_key.clone());
        Ok(Axon { client, store, label, json, command: self.command(), idempotency_key })
    }

    /// Returns the beginning of a command for the same cluster.
    fn command(&self) -> String {
        let path = |path: &Option<PathBuf>| path.as_deref().and_then(Path::to_str).map(Into::into);
        let flags: [(_, Option<String>); 6] = [
            ("--context", self.context.clone()),
            ("-e", (!self.endpoints.is_empty()).then(|| self.endpoints.join(","))),
            ("--ca", path(&self.ca)),
            ("--cert", path(&self.cert)),
            ("--cert-key", path(&self.cert_key)),
            ("--token-file", path(&self.token_file)),
        ];
        let given = flags
            .into_iter()
            .filter_map(|(flag, value)| Some([flag.into(), quoted(value?.as_bytes())]));
        ["axon".to_owned()].into_iter().chain(given.flatten()).collect::<Vec<_>>().join(" ")
    }
}

/// A connection, and how to present what it returns.
pub struct Axon {
    pub client: Client,
    pub store: Store,
    /// Names the cluster in questions.
    pub label: String,
    /// `axon` with the options that reach this cluster, for suggestions.
    pub command: String,
    pub json: bool,
    idempotency_key: Option<String>,
}

/// Sends a `GET`.
pub async fn get<T: DeserializeOwned>(client: &Client, target: &str) -> Result<T> {
    serde_json::from_slice(&client.request("GET", target, None).await?).map_err(malformed)
}

impl Axon {
    pub async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T> {
        get(&self.client, target).await
    }

    /// Sends an administrative request.
    pub async fn send(&self, method: &str, target: &str, body: Option<&Value>) -> Result<Value> {
        let advice = "the change may have been made: check that before you repeat it";
        let answer = interrupt::writing(advice, self.client.request(method, target, body)).await?;
        serde_json::from_slice(&answer).map_err(malformed)
    }

    /// Runs the only write of this command. If its outcome is unknown, the report has a command that repeats it safely.
    pub async fn write_once<T>(
        &self,
        write: impl AsyncFnOnce(Store) -> Result<T, Error>,
    ) -> Result<T> {
        let mut words: Vec<_> =
            std::env::args_os().skip(1).map(|word| quoted(word.as_bytes())).collect();
        let key = self.idempotency_key.clone().unwrap_or_else(|| {
            let key = format!("{:032x}", rand::random::<u128>());
            words.insert(0, format!("--idempotency-key {key}"));
            key
        });
        let advice =
            format!("this repeats the write unless it was applied:\n  axon {}", words.join(" "));
        interrupt::writing(advice, write(self.store.with_idempotency_key(key)?)).await
    }

    /// Reports a change: as JSON, or in words.
    pub fn done(&self, document: &impl Serialize, words: impl Display) -> Result {
        if self.json {
            return terminal::json(document);
        }
        terminal::say(words);
        Ok(())
    }
}

/// The options of a change that needs a yes.
#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct Consent {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only show what would be done
    #[arg(long)]
    pub dry_run: bool,
}

impl Consent {
    /// Reports whether to do `action`, such as "delete 3 keys". Fails if the user declines.
    pub fn allows(&self, axon: &Axon, action: impl Display) -> Result<bool> {
        let action = format!("{action} in {}", axon.label);
        match self {
            Self { dry_run: true, .. } => terminal::say(format_args!("would {action}")),
            Self { yes: true, .. } => {}
            _ => terminal::confirm(&format!("{action}?"))?,
        }
        Ok(!self.dry_run)
    }
}
