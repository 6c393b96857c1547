//! The settings of a node, as a part of those of a service.

use super::args::prefixed::{self, Texts};
use super::{NodeError, node};
use crate::embed::Server;
use axon_core::Builder;
use axon_core::serve::Names;
use clap::{ArgMatches, Command};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

/// What the users of your program type. Axon's help, errors and findings then name these commands,
/// in the whole process.
pub trait Program: 'static {
    /// The command that has Axon's commands (`axon_cli::Commands`), such as `shop meta`.
    const COMMAND: &'static str;
    /// The command that starts your service with its [`Settings`], such as `shop serve`.
    const RUN: &'static str;
    /// What the flags of the settings begin with: `meta-` gives `--meta-data-dir`.
    const FLAG_PREFIX: &'static str;
    /// What their variables begin with: `SHOP_META_` gives `SHOP_META_DATA_DIR`. A variable with this
    /// prefix that resembles a setting is refused as a typo, so give your own variables another one.
    const VARIABLE_PREFIX: &'static str;
}

/// Returns the names of the program `P`.
#[must_use]
pub const fn names_of<P: Program>() -> Names {
    Names {
        client: P::COMMAND,
        server: P::COMMAND,
        run: P::RUN,
        flag_prefix: P::FLAG_PREFIX,
        variable_prefix: P::VARIABLE_PREFIX,
        ..Names::AXON
    }
}

/// The settings of `axon-server run`, for the replica of your [`Program`]. Only those of the log are
/// missing.
///
/// Flatten it into your `clap` arguments, or deserialize it as a table of your configuration file,
/// or [both](Self::or). A key in that table is the flag without its prefix, such as `data_dir`. Flags
/// override the environment, which overrides the file.
///
/// ```no_run
/// use axon_server::{Program, Settings};
/// use clap::Parser;
///
/// struct Shop;
///
/// impl Program for Shop {
///     const COMMAND: &str = "shop meta";
///     const RUN: &str = "shop";
///     const FLAG_PREFIX: &str = "meta-";
///     const VARIABLE_PREFIX: &str = "SHOP_META_";
/// }
///
/// #[derive(Parser)]
/// struct Arguments {
///     #[command(flatten)]
///     meta: Settings<Shop>,
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), axon_server::NodeError> {
/// let server = Arguments::parse().meta.start().await?;
/// let store = server.replica().store();
/// # drop(store); Ok(()) }
/// ```
pub struct Settings<P> {
    flags: Texts,
    /// From the service's configuration file.
    keys: Texts,
    program: PhantomData<fn() -> P>,
}

impl<P: Program> Settings<P> {
    /// Adds the settings of `fallback` that these lack, such as those of your configuration file.
    #[must_use]
    pub fn or(self, mut fallback: Self) -> Self {
        fallback.flags.extend(self.flags);
        fallback.keys.extend(self.keys);
        fallback
    }

    /// Reads the environment and the files that the settings name, starts the replica, and serves it
    /// like a node. It reloads its secret, its token and its certificates when their files change.
    ///
    /// It returns before the cluster exists or has a quorum. Requests are served by the caller's tokio
    /// runtime.
    ///
    /// Not cancel safe: if the future is dropped, an invitation may be used up.
    ///
    /// # Errors
    /// If a setting is missing, invalid or unsafe, or the replica cannot start.
    ///
    /// # Panics
    /// If called outside of a tokio runtime.
    pub async fn start(self) -> Result<Server, NodeError> {
        self.start_with(|builder| builder).await
    }

    /// Like [`start`](Self::start), and lets you `adjust` the builder for what is no setting, such as
    /// the [version of your service](Builder::service_version). Leave the addresses and the secret as
    /// they are: the API has the same ones.
    ///
    /// Not cancel safe, like `start`.
    ///
    /// # Errors
    /// As `start`.
    pub async fn start_with(
        self,
        adjust: impl FnOnce(Builder) -> Builder,
    ) -> Result<Server, NodeError> {
        let names = names_of::<P>();
        names.adopt();

        let settings = prefixed::read(&self.flags, &self.keys, &names).map_err(NodeError::usage)?;
        Box::pin(node::start(settings, adjust, None)).await
    }
}

/// No settings but those of the environment.
impl<P> Default for Settings<P> {
    fn default() -> Self {
        Self { flags: Texts::new(), keys: Texts::new(), program: PhantomData }
    }
}

impl<P> Clone for Settings<P> {
    fn clone(&self) -> Self {
        Self { flags: self.flags.clone(), keys: self.keys.clone(), program: PhantomData }
    }
}

/// Shows no values, because an invitation is a secret.
impl<P> fmt::Debug for Settings<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut settings = f.debug_struct("Settings");
        settings.field("flags", &self.flags.keys()).field("keys", &self.keys.keys()).finish()
    }
}

impl<P: Program> clap::Args for Settings<P> {
    fn augment_args(command: Command) -> Command {
        command.args(prefixed::args(&names_of::<P>()))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<P: Program> clap::FromArgMatches for Settings<P> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self { flags: prefixed::flags_in(matches, &names_of::<P>()), ..Self::default() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.flags.extend(prefixed::flags_in(matches, &names_of::<P>()));
        Ok(())
    }
}

/// Rejects unknown keys and malformed values. A relative path starts at the working directory.
impl<'de, P> Deserialize<'de> for Settings<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let table = BTreeMap::<String, toml::Value>::deserialize(deserializer)?;
        let keys = table.iter().map(|(key, value)| prefixed::entry(key, value));
        Ok(Self {
            keys: keys.collect::<Result<_, _>>().map_err(D::Error::custom)?,
            ..Self::default()
        })
    }
}
