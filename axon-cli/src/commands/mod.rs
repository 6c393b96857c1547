//! The tree of commands. The doc comments of commands and arguments are their help.
#![allow(clippy::doc_markdown, rustdoc::bare_urls, reason = "help is plain text")]

mod access;
mod archive;
mod backup;
mod bench;
mod bulk;
mod cluster;
mod config;
mod contexts;
mod copy;
mod doctor;
mod export;
mod history;
mod import;
mod keys;
mod lease;
mod list;
mod lock;
mod migrate;
mod quota;
mod scope;
mod top;
mod upgrade;
mod watch;

use crate::connection::Options;
use crate::failure::Result;
use crate::terminal;
use clap::{Parser, Subcommand};

/// Read, write and operate an Axon cluster
///
/// An argument names one key, even if it ends with /. With the switch --prefix, it names all
/// keys that begin with it. Only ls, du, quota and migrate prefix do not need the flag, because
/// they take nothing but a prefix.
///
/// Every ls is also called list, and every rm or remove is also called delete or del.
///
/// The cluster is that of --endpoints or --context, else of AXON_ENDPOINTS or AXON_CONTEXT, else
/// the current context, else 127.0.0.1:9000. The credentials of the current context go only to its
/// own addresses. An address without a scheme uses TLS, unless it is on this machine and there is
/// no CA.
///
/// A time is now, a duration ago, such as 10m, or has an offset, such as 2030-01-31T14:05:00Z or
/// 2030-01-31T15:05:00+01:00. Times are printed in UTC.
///
/// Exit codes: 0 done; 1 failed; 2 usage; 3 absent; 4 a condition does not hold; 5 denied; 6
/// cluster unavailable, not applied; 7 outcome unknown; 130 interrupted.
#[derive(Parser)]
#[command(name = "axon", version)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    options: Options,
}

/// The heading of each group of commands in the help, and the name of its first command.
pub const GROUPS: [(&str, &str); 7] = [
    ("Keys", "get"),
    ("History", "history"),
    ("Locks and leases", "lock"),
    ("Monitoring", "status"),
    ("Administration", "member"),
    ("Access control", "user"),
    ("Sessions and setup", "login"),
];

#[derive(Subcommand)]
enum Command {
    Get(keys::Get),
    Put(keys::Put),
    Rm(copy::Remove),
    Ls(list::List),
    Du(list::Usage),
    Edit(keys::Edit),
    Cp(copy::Copy),
    Mv(copy::Move),
    Watch(watch::Watch),
    Add(keys::Add),
    Txn(keys::Transact),
    Export(export::Export),
    Import(import::Import),
    History(history::History),
    Diff(history::Diff),
    Undo(history::UndoChanges),
    Lock(lock::Lock),
    Elect(lock::Elect),
    #[command(subcommand)]
    Lease(lease::Lease),
    /// Show the members, their roles and their health
    Status,
    /// Find what is wrong with the cluster, and say what to do
    ///
    /// Prints whether the cluster takes writes, how many failures it tolerates, and each finding
    /// with its remedy. Exits with 1 if a finding is a warning or critical.
    Doctor,
    Top(top::Top),
    Events(cluster::Events),
    Bench(bench::Bench),
    #[command(subcommand)]
    Member(cluster::Member),
    #[command(subcommand)]
    Config(config::Config),
    #[command(subcommand)]
    Quota(quota::Quota),
    #[command(subcommand)]
    Backup(backup::Backup),
    Migrate(migrate::Migrate),
    #[command(subcommand)]
    Upgrade(upgrade::Upgrade),
    #[command(subcommand)]
    User(access::User),
    #[command(subcommand)]
    Role(access::Role),
    #[command(subcommand)]
    Token(access::Token),
    Login(contexts::Login),
    /// End the session of a context, and forget its token
    Logout,
    /// Show the cluster, your user and its permissions
    Whoami,
    #[command(subcommand)]
    Context(contexts::Command),
    /// Print the completion script for a shell
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    #[command(hide = true)]
    Watchdog(lock::Watchdog),
}

impl Cli {
    /// Runs the command. `parser` is passed in for completion scripts, because it depends on `Cli`.
    pub async fn run(self, parser: fn() -> clap::Command) -> Result {
        let Self { command, options } = self;
        let connect = async || options.connect().await;

        match command {
            Command::Get(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            Command::Put(args) => args.run(&connect().await?).await,
            Command::Rm(args) => args.run(&connect().await?).await,
            Command::Ls(args) => args.run(&options.connect_to_read(&args.consistency).await?).await,
            Command::Du(args) => args.run(&options.connect_to_read(&args.consistency).await?).await,
            Command::Edit(args) => args.run(&connect().await?).await,
            Command::Cp(args) => args.run(&connect().await?).await,
            Command::Mv(args) => args.run(&connect().await?).await,
            Command::Watch(args) => args.run(&connect().await?).await,
            Command::Add(args) => args.run(&connect().await?).await,
            Command::Txn(args) => args.run(&connect().await?).await,
            Command::Export(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            Command::Import(args) => args.run(&connect().await?).await,
            Command::History(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            Command::Diff(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            Command::Undo(args) => args.run(&connect().await?).await,
            Command::Lock(args) => args.run(&connect().await?).await,
            Command::Elect(args) => args.run(&connect().await?).await,
            Command::Lease(args) => args.run(&connect().await?).await,
            Command::Status => cluster::status(&connect().await?).await,
            Command::Doctor => doctor::run(&connect().await?).await,
            Command::Top(args) => args.run(&connect().await?).await,
            Command::Events(args) => args.run(&connect().await?).await,
            Command::Bench(args) => args.run(&connect().await?).await,
            Command::Member(args) => args.run(&connect().await?).await,
            Command::Config(args) => args.run(&connect().await?).await,
            Command::Quota(args) => args.run(&connect().await?).await,
            Command::Backup(args) => args.run(&options).await,
            Command::Migrate(args) => args.run(&connect().await?).await,
            Command::Upgrade(args) => args.run(&connect().await?).await,
            Command::User(args) => args.run(&connect().await?).await,
            Command::Role(args) => args.run(&connect().await?).await,
            Command::Token(args) => args.run(&connect().await?).await,
            Command::Login(args) => args.run(options).await,
            Command::Logout => contexts::logout(&options).await,
            Command::Whoami => access::whoami(&connect().await?).await,
            Command::Context(args) => args.run(&options).await,
            Command::Completion { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut parser(), "axon", &mut script);
                terminal::write(&script)
            }
            Command::Watchdog(args) => args.run(),
        }
    }
}
