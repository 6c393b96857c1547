//! The options of `import-etcd`. They do not come from a settings file; the token can come from `AXON_TOKEN`.

use super::access::{TOKEN_VARIABLE, token};
use super::{ArgsError, Environment, args_error};
use axum::http::HeaderValue;
use clap::{ArgMatches, Args, Command as Parser, FromArgMatches};
use std::path::PathBuf;

const HELP: &str = "\
The copy has the keys and values of one revision. After it, the command copies
every change until it is interrupted. To switch over, stop the programs that
write to etcd, then press Ctrl-C: the command copies the last changes, reports
what it did, and exits. A second Ctrl-C stops it at once. It can be repeated, and
then writes only what differs.

  axon-server import-etcd --from 10.0.0.1:2379,10.0.0.2:2379

Exit codes:
  0  everything was copied
  1  failed, or stopped early, with one line of explanation
  2  invalid command line";

/// The options of `import-etcd`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Import {
    /// The members of the etcd cluster: HOST:PORT, or https://HOST:PORT with TLS
    #[arg(long, value_name = "ENDPOINT,...", value_delimiter = ',', num_args = 1.., required = true)]
    pub from: Vec<String>,

    /// The nodes of the Axon cluster
    #[arg(long, value_name = "ENDPOINT,...", value_delimiter = ',', num_args = 1..,
          default_value = "127.0.0.1:9000")]
    pub to: Vec<String>,

    /// Exit after the copy, without the changes that follow it
    #[arg(long)]
    pub once: bool,

    /// Remove keys that etcd does not have. Without it, they are an error
    #[arg(long)]
    pub delete: bool,

    /// Also copy keys with a lease, without the lease: they never expire. Without it, they are left out, because
    /// they are locks, leaders and the like, which their owners create again
    #[arg(long)]
    pub leased: bool,

    /// Trusted authorities for https://, in PEM
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,

    /// The certificate to show, in PEM
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    pub cert: Option<PathBuf>,

    /// The private key of --cert, in PEM
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,

    /// The file with Axon's token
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
                .expect("a token has visible ASCII characters");
            header.set_sensitive(true);
            args.authorization = Some(header);
        }
        Ok(args)
    }
}
