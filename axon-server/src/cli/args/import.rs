//! The options of `import-etcd`. They do not come from a settings file; the token can come from `AXON_TOKEN`.

use super::access::{TOKEN_VARIABLE, token};
use super::{ArgsError, Environment, args_error};
use axum::http::HeaderValue;
use clap::{ArgMatches, Args, Command as Parser, FromArgMatches};
use std::path::PathBuf;

const HELP: &str = "\
Copies the keys and values of one revision, then follows etcd's changes until
interrupted. To switch over, stop all writers to etcd and press Ctrl-C: the
command copies the last changes, prints a summary and exits. A second Ctrl-C
aborts at once. The command is idempotent: a rerun writes only the differences.

  axon-server import-etcd --from 10.0.0.1:2379,10.0.0.2:2379

Exit codes:
  0  everything was copied
  1  failed, or stopped early, with one line of explanation
  2  invalid command line";

/// The options of `import-etcd`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Import {
    /// etcd endpoints: HOST:PORT, or https://HOST:PORT with TLS
    #[arg(long, value_name = "ENDPOINT,...", value_delimiter = ',', num_args = 1.., required = true)]
    pub from: Vec<String>,

    /// Axon endpoints
    #[arg(long, value_name = "ENDPOINT,...", value_delimiter = ',', num_args = 1..,
          default_value = "127.0.0.1:9000")]
    pub to: Vec<String>,

    /// Exit after the initial copy instead of following changes
    #[arg(long)]
    pub once: bool,

    /// Delete keys that exist only in Axon. By default such keys are an error
    #[arg(long)]
    pub delete: bool,

    /// Also copy leased keys, as keys that never expire. By default they are skipped: they are usually locks or
    /// leader keys, which their owners recreate
    #[arg(long)]
    pub leased: bool,

    /// PEM CA bundle for https:// endpoints
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,

    /// PEM client certificate (mTLS)
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    pub cert: Option<PathBuf>,

    /// PEM private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,

    /// File with Axon's bearer token
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,

    /// The header that carries the token.
    #[arg(skip)]
    pub authorization: Option<HeaderValue>,
}

impl Import {
    pub(super) fn parser() -> Parser {
        Self::augment_args(Parser::new("import-etcd"))
            .about("Copy the keys of a running etcd cluster, then follow its changes")
            .after_help(HELP)
    }

    pub(super) fn from(
        flags: &ArgMatches,
        environment: Environment<'_>,
    ) -> Result<Self, ArgsError> {
        let mut args = Self::from_arg_matches(flags).map_err(|error| args_error(&error))?;
        let variable = environment(TOKEN_VARIABLE).filter(|text| !text.is_empty());
        if let Some((_, text)) = token(args.token_file.as_deref(), TOKEN_VARIABLE, variable)? {
            let mut header = HeaderValue::try_from(format!("Bearer {text}"))
                .expect("a token has printable ASCII characters");
            header.set_sensitive(true);
            args.authorization = Some(header);
        }
        Ok(args)
    }
}
