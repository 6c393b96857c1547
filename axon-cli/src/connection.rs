//! Decides which cluster is meant, and sends requests to it.
//!
//! As in `kubectl`, addresses and credentials may come from a named context
//! ([`Contexts`]).

use crate::context::{ClusterContext, Contexts};
use crate::failure::{Failure, FailureCode, Result, malformed};
use crate::values::{self, quoted};
use crate::{interrupt, retry_key, terminal};
use axon_core::client::{Client, Connect};
use axon_core::serve::Names;
use axon_core::{ClusterId, Error, ReadConsistency, Store};
use axon_server::cli::args::reject_typos;
use axon_server::cli::input::split_list;
use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use rand::seq::SliceRandom;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ENDPOINT_DEFAULT: &str = "127.0.0.1:9000";
/// How long a command waits for a node that it does not need.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of all commands.
#[derive(Args)]
#[allow(clippy::doc_markdown, rustdoc::bare_urls, reason = "help is plain text")]
#[command(next_help_heading = "Global options", about = None, long_about = None)]
pub struct GlobalArgs {
    /// Node addresses, as HOST:PORT, http://HOST:PORT or https://HOST:PORT. Env: AXON_ENDPOINTS
    #[arg(short, long, global = true, value_name = "ADDRESS,...", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Use this context instead of the current one. Env: AXON_CONTEXT
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// The cluster's CA certificate, in PEM format. Env: AXON_CA
    #[arg(long, global = true, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// A client certificate, in PEM format
    #[arg(long, global = true, value_name = "FILE", requires = "cert_key")]
    cert: Option<PathBuf>,
    /// The private key for --cert
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    cert_key: Option<PathBuf>,
    /// Read a token from this file, or - for standard input. Env: AXON_TOKEN (the token itself)
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The timeout for each request
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = values::duration)]
    timeout: Duration,
    /// Print JSON in the format of the /v1 API. Lists and streams have one document per line
    #[arg(long, global = true)]
    json: bool,
    /// The output format; -o json is the same as --json
    #[arg(short = 'o', long = "output", global = true, value_name = "FORMAT")]
    output_format: Option<OutputFormat>,
    /// Retry a write whose outcome is unknown, without applying it twice
    #[arg(long, global = true, value_name = "KEY", hide = true)]
    idempotency_key: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    Text,
    Json,
}

/// The option of commands that only read.
#[derive(Args, Default)]
#[command(about = None, long_about = None)]
pub struct ConsistencyArgs {
    /// Read from a single node, even without a quorum. The result may be stale
    #[arg(long)]
    local: bool,
}

/// The cluster that a command is meant for.
pub struct TargetCluster {
    /// The name of the stored context that is in use, if any.
    pub name: Option<String>,
    pub context: ClusterContext,
}

impl GlobalArgs {
    /// Reports whether the user asked for JSON output.
    pub fn wants_json(&self) -> bool {
        self.json || self.output_format == Some(OutputFormat::Json)
    }

    /// Returns a variable of the environment, unless a flag has chosen a context.
    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok().filter(|value| !value.is_empty() && self.context.is_none())
    }

    /// Returns the cluster that the flags, the environment and the stored contexts select.
    pub fn resolve(&self) -> Result<TargetCluster> {
        self.check_variables()?;
        let endpoints = self.given_endpoints();
        let named = self.context.clone().or(self.variable("AXON_CONTEXT"));

        // Explicit endpoints may belong to the current context, but they also work without one.
        let is_optional = endpoints.is_some() && named.is_none();
        let mut all = if is_optional && !Contexts::is_accessible() {
            Contexts::default()
        } else {
            Contexts::load()?
        };
        let name = named.or(all.current.take());

        if let Some(name) = name {
            let stored =
                all.get(&name).map_err(|absent| Failure { exit: FailureCode::Usage, ..absent })?;
            if let Some(context) = self.adapt(stored, endpoints.as_deref()) {
                return Ok(TargetCluster {
                    name: Some(name),
                    context: self.with_credentials(context)?,
                });
            }
        }

        let endpoints = endpoints.unwrap_or_else(|| vec![ENDPOINT_DEFAULT.into()]);
        let context = ClusterContext { endpoints, ..ClusterContext::default() };
        Ok(TargetCluster { name: None, context: self.with_credentials(context)? })
    }

    /// Fails if a variable was meant to choose the cluster, but would be ignored. The command would
    /// go to another cluster.
    fn check_variables(&self) -> Result {
        const CHOICES: [&str; 2] = ["AXON_ENDPOINTS", "AXON_CONTEXT"];

        let is_chosen = CHOICES.iter().any(|name| self.variable(name).is_some());
        if is_chosen || self.context.is_some() || !self.endpoints.is_empty() {
            return Ok(());
        }

        if let Some(name) = CHOICES.iter().find(|name| std::env::var_os(name).is_some()) {
            return Err(FailureCode::Usage.because(format!("{name} is empty: set it, or unset it")));
        }
        let known = [CHOICES[0], CHOICES[1], "AXON_CONTEXTS_FILE"].map(String::from);
        reject_typos(&known, &std::env::vars_os().collect())
            .map_err(|reason| FailureCode::Usage.because(reason))
    }

    /// Returns the addresses of `--endpoints`, or else those of `AXON_ENDPOINTS`.
    fn given_endpoints(&self) -> Option<Vec<String>> {
        let list = if self.endpoints.is_empty() {
            self.variable("AXON_ENDPOINTS")?
        } else {
            self.endpoints.join(",")
        };
        Some(split_list(&list).map(Into::into).collect())
    }

    /// Returns the `stored` context with the `given` endpoints, or `None` if it does not apply.
    ///
    /// Its credentials go to other addresses than its own only if `--context` names it.
    fn adapt(&self, stored: &ClusterContext, given: Option<&[String]>) -> Option<ClusterContext> {
        let Some(given) = given else { return Some(stored.clone()) };

        let endpoints = if self.context.is_some() {
            given.to_vec()
        } else {
            given.iter().map(|address| stored.endpoint(address).cloned()).collect::<Option<_>>()?
        };
        Some(stored.with_only(endpoints))
    }

    /// Replaces the credentials of `context` by those of the flags and the environment.
    pub fn with_credentials(&self, mut context: ClusterContext) -> Result<ClusterContext> {
        if let Some(path) = self.ca.clone().or(self.variable("AXON_CA").map(Into::into)) {
            context.ca = Some(terminal::read_pem(&path)?.encode());
        }
        if let (Some(certificate), Some(key)) = (&self.cert, &self.cert_key) {
            context.identity = Some((std::path::absolute(certificate)?, std::path::absolute(key)?));
        }

        if let Some(file) = &self.token_file {
            context.token = Some(terminal::read_token(file)?);
        } else if let Some(text) = self.variable("AXON_TOKEN") {
            let invalid = |reason| FailureCode::Usage.because(format!("AXON_TOKEN {reason}"));
            context.token = Some(terminal::parse_token(text.trim()).map_err(invalid)?);
        }
        Ok(context)
    }

    /// Prepares a connection to the cluster of `context`.
    pub fn request(&self, context: &ClusterContext) -> Result<Connect> {
        let mut request = Store::connect(context.addresses()).in_order().timeout(self.timeout);
        if let Some(id) = &context.cluster_id {
            let invalid = |_| FailureCode::Failed.because("the context has an invalid cluster id");
            request = request.cluster_id(id.parse().map_err(invalid)?);
        }

        if let Some(ca) = &context.ca {
            request = request.ca(ca.as_bytes());
        }
        if let Some((certificate, key)) = &context.identity {
            request = request.identity(terminal::read(certificate)?, terminal::read(key)?);
        }
        if let Some(token) = &context.token {
            request = request.token(token);
        }
        Ok(request)
    }

    /// Connects to the cluster that is [meant](Self::resolve).
    pub async fn connect(&self) -> Result<Axon> {
        let target = self.resolve()?;

        // This spreads the watches of many machines over the nodes. The other members stay last,
        // because their addresses may mean nothing on this network.
        let mut shuffled = target.context.clone();
        shuffled.endpoints.shuffle(&mut rand::rng());

        let client = self.reach(&target, &shuffled).await?;
        Ok(self.axon(&target, client))
    }

    /// Connects for a command that only reads: with `--local`, to the first node that answers.
    pub async fn connect_to_read(&self, consistency: &ConsistencyArgs) -> Result<Axon> {
        if !consistency.local {
            return self.connect().await;
        }

        // No other node may answer a later request, or the warning would be wrong.
        let target = self.resolve()?;
        let node = self.reach(&target, &target.context).await?.endpoint();
        let request = self.request(&target.context.with_only(vec![node.clone()]))?;
        let client = request.without_discovery().client().await?;
        let store = client.store().with_consistency(ReadConsistency::Local);

        let revision = store.snapshot().await?.revision();
        terminal::say(format_args!(
            "warning: reading only from {node}, which is at revision {revision}; the result may \
             be stale"
        ));
        Ok(Axon { store, is_local: true, ..self.axon(&target, client) })
    }

    /// Connects to `target` at the addresses of `ordered`, and lets its stored context learn the
    /// cluster and its current members.
    async fn reach(&self, target: &TargetCluster, ordered: &ClusterContext) -> Result<Client> {
        let TargetCluster { name, context } = target;
        let client = self.request(ordered)?.client().await?;

        // With a known cluster id, the client itself rejects the nodes of another cluster.
        if context.cluster_id.is_none() && context.endpoints.len() > 1 {
            self.check_same_cluster(context, client.cluster_id()).await?;
        }

        // The command does not depend on this, and the file may be read-only.
        if let Some(name) = name {
            let _ = Contexts::learn(name, context, client.cluster_id(), &client.members());
        }
        Ok(client)
    }

    fn axon(&self, target: &TargetCluster, client: Client) -> Axon {
        let label = match &target.name {
            Some(name) => format!("context {name} ({})", client.endpoint()),
            None => client.endpoint(),
        };
        Axon {
            store: client.store(),
            client,
            label,
            command: self.command(),
            json: self.wants_json(),
            is_local: false,
            idempotency_key: self.idempotency_key.clone(),
        }
    }

    /// Fails if an endpoint of `context` is of another cluster than `cluster_id`. Otherwise the
    /// first address that answers would decide which cluster is changed.
    async fn check_same_cluster(&self, context: &ClusterContext, cluster_id: ClusterId) -> Result {
        let mut attempts = Vec::new();
        for endpoint in &context.endpoints {
            let single = context.with_only(vec![endpoint.clone()]);
            let request = self.request(&single)?.cluster_id(cluster_id).timeout(CHECK_TIMEOUT);
            attempts.push(request.client());
        }

        for answer in join_all(attempts).await {
            if let Err(error @ Error::OtherCluster { .. }) = answer {
                return Err(Failure::from(error)
                    .hint("make sure that all endpoints belong to the same cluster"));
            }
        }
        Ok(())
    }

    /// Returns `axon` with the flags that reach the same cluster.
    fn command(&self) -> String {
        let mut words = vec![Names::current().client.to_owned()];
        let mut add = |flag: &str, value: &str| {
            words.push(format!("{flag} {}", quoted(value.as_bytes())));
        };

        if let Some(name) = &self.context {
            add("--context", name);
        }
        if !self.endpoints.is_empty() {
            add("-e", &self.endpoints.join(","));
        }
        for (flag, path) in [
            ("--ca", &self.ca),
            ("--cert", &self.cert),
            ("--cert-key", &self.cert_key),
            ("--token-file", &self.token_file),
        ] {
            if let Some(path) = path.as_deref().and_then(Path::to_str) {
                add(flag, path);
            }
        }
        words.join(" ")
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
    /// Whether reads are of one node's own state.
    is_local: bool,
    idempotency_key: Option<String>,
}

/// Sends a `GET`, and decodes the JSON of its response.
pub async fn get<T: DeserializeOwned>(client: &Client, target: &str) -> Result<T> {
    let answer = client.request("GET", target, None).await?;
    serde_json::from_slice(&answer).map_err(malformed)
}

impl Axon {
    pub async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T> {
        get(&self.client, target).await
    }

    /// Returns the [`label`](Self::label), preceded by the cluster's name if that is known.
    async fn describe_cluster(&self) -> String {
        if let Ok(me) = self.get::<Value>("/v1/me").await
            && let Some(name) = me["cluster"]["name"].as_str()
        {
            return format!("cluster \"{name}\" at {}", self.label);
        }
        self.label.clone()
    }

    /// Returns the parameter of a query that reads as [`store`](Self::store) does.
    pub const fn consistency(&self) -> &'static str {
        if self.is_local { "consistency=local" } else { "consistency=linearizable" }
    }

    /// Sends an administrative request.
    pub async fn send(&self, method: &str, target: &str, body: Option<&Value>) -> Result<Value> {
        self.send_with(method, target, &[], body).await
    }

    /// Sends an administrative request with further `headers`.
    pub async fn send_with(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Value> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = self.client.request_with(method, target, headers, body.into());

        let advice = "the change may have been applied; check before you try again";
        let answer = interrupt::writing(advice, request).await?;
        serde_json::from_slice(&answer).map_err(malformed)
    }

    /// Runs the only write of this command, under an idempotency key. If its outcome is unknown,
    /// the report says how to repeat it safely.
    pub async fn write_once<T>(
        &self,
        write: impl AsyncFnOnce(Store) -> Result<T, Error>,
    ) -> Result<T> {
        let key = self.idempotency_key.clone().unwrap_or_else(retry_key::generate);
        retry_key::check_reusable(&key)?;

        // The command line itself is not shown, because its value may be a secret.
        let advice = format!(
            "to retry within {} without applying the write twice, begin the same command with:\n  \
             axon --idempotency-key {}",
            humantime::format_duration(retry_key::REUSE_WITHIN),
            quoted(key.as_bytes())
        );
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
    /// Show what would happen without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

impl Consent {
    /// Asks the user to confirm `action`, such as "delete 3 keys", unless `--yes` was passed. Fails
    /// if the user declines. A dry run only prints the action, and returns `false`.
    pub async fn confirm(&self, axon: &Axon, action: impl Display) -> Result<bool> {
        if self.yes && !self.dry_run {
            return Ok(true);
        }

        let cluster = axon.describe_cluster().await;
        if self.dry_run {
            terminal::say(format_args!("would {action} in {cluster}"));
            return Ok(false);
        }
        terminal::confirm(&format!("{action} in {cluster}?"))?;
        Ok(true)
    }
}
