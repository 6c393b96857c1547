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
mod edit;
mod export;
mod history;
mod import;
mod keys;
mod lease;
mod list;
mod lock;
mod man;
mod migrate;
mod quota;
mod scope;
mod top;
mod upgrade;
mod watch;

pub use man::examples_of;

use crate::connection::GlobalArgs;
use crate::failure::Result;
use crate::terminal;
use clap::{CommandFactory, Parser, Subcommand};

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
    command: CliCommand,
    #[command(flatten)]
    options: GlobalArgs,
}

/// The heading of each group of commands in the help, and the name of its first command.
pub const GROUPS: [(&str, &str); 7] = [
    ("Keys", "get"),
    ("History", "history"),
    ("Locks and leases", "lock"),
    ("Monitoring", "status"),
    ("Administration", "member"),
    ("Access control", "user"),
    ("Login and setup", "login"),
];

#[derive(Subcommand)]
enum CliCommand {
    Get(keys::Get),
    Put(keys::PutArgs),
    Rm(copy::Remove),
    Ls(list::ListArgs),
    Du(list::DuArgs),
    Edit(edit::EditArgs),
    Cp(copy::Copy),
    Mv(copy::Move),
    Watch(watch::WatchArgs),
    Add(keys::AddArgs),
    Txn(keys::Transact),
    Export(export::ExportArgs),
    Import(import::ImportArgs),
    History(history::HistoryArgs),
    Diff(history::Diff),
    Undo(history::UndoChanges),
    Lock(lock::LockArgs),
    Elect(lock::Elect),
    Leader(lock::LeaderArgs),
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// Show the members, their roles and their health
    Status,
    /// Find what is wrong with the cluster, and say what to do
    ///
    /// Prints whether the cluster takes writes, how many failures it tolerates, and each finding
    /// with its remedy. Exits with 1 if a finding is a warning or critical.
    Doctor,
    Top(top::Top),
    Events(cluster::EventsArgs),
    Bench(bench::Bench),
    #[command(subcommand)]
    Member(cluster::MemberCommand),
    #[command(subcommand)]
    Config(config::ConfigCommand),
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    Migrate(migrate::MigrateArgs),
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    #[command(subcommand)]
    User(access::UserCommand),
    #[command(subcommand)]
    Role(access::RoleCommand),
    #[command(subcommand)]
    Token(access::TokenCommand),
    Login(contexts::LoginArgs),
    /// Sign out of a context, and forget its token
    Logout,
    /// Show the cluster, your user and its permissions
    Whoami,
    #[command(subcommand)]
    Context(contexts::ContextCommand),
    /// Print the completion script for a shell
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the version of this program
    Version,
    #[command(hide = true)]
    Man(man::ManArgs),
    #[command(hide = true)]
    Watchdog(lock::Watchdog),
}

impl Cli {
    /// Runs the command. `parser` is passed in for completion scripts, because it depends on `Cli`.
    pub async fn run(self, parser: fn() -> clap::Command) -> Result {
        let Self { command, options } = self;
        let connect = async || options.connect().await;

        match command {
            CliCommand::Get(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            CliCommand::Put(args) => args.run(&connect().await?).await,
            CliCommand::Rm(args) => args.run(&connect().await?).await,
            CliCommand::Ls(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            CliCommand::Du(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            CliCommand::Edit(args) => args.run(&connect().await?).await,
            CliCommand::Cp(args) => args.run(&connect().await?).await,
            CliCommand::Mv(args) => args.run(&connect().await?).await,
            CliCommand::Watch(args) => args.run(&connect().await?).await,
            CliCommand::Add(args) => args.run(&connect().await?).await,
            CliCommand::Txn(args) => args.run(&connect().await?).await,
            CliCommand::Export(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            CliCommand::Import(args) => args.run(&connect().await?).await,
            CliCommand::History(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            CliCommand::Diff(args) => {
                args.run(&options.connect_to_read(&args.consistency).await?).await
            }
            CliCommand::Undo(args) => args.run(&connect().await?).await,
            CliCommand::Lock(args) => args.run(&connect().await?).await,
            CliCommand::Elect(args) => args.run(&connect().await?).await,
            CliCommand::Leader(args) => args.run(&connect().await?).await,
            CliCommand::Lease(args) => args.run(&connect().await?).await,
            CliCommand::Status => cluster::status(&connect().await?).await,
            CliCommand::Doctor => doctor::run(&connect().await?).await,
            CliCommand::Top(args) => args.run(&connect().await?).await,
            CliCommand::Events(args) => args.run(&connect().await?).await,
            CliCommand::Bench(args) => args.run(&connect().await?).await,
            CliCommand::Member(args) => args.run(&connect().await?).await,
            CliCommand::Config(args) => args.run(&connect().await?).await,
            CliCommand::Quota(args) => args.run(&connect().await?).await,
            CliCommand::Backup(args) => args.run(&options).await,
            CliCommand::Migrate(args) => args.run(&connect().await?).await,
            CliCommand::Upgrade(args) => args.run(&connect().await?).await,
            CliCommand::User(args) => args.run(&connect().await?).await,
            CliCommand::Role(args) => args.run(&connect().await?).await,
            CliCommand::Token(args) => args.run(&connect().await?).await,
            CliCommand::Login(args) => args.run(options).await,
            CliCommand::Logout => contexts::logout(&options).await,
            CliCommand::Whoami => access::whoami(&connect().await?).await,
            CliCommand::Context(args) => args.run(&options).await,
            CliCommand::Completion { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut parser(), "axon", &mut script);
                terminal::write(&script)
            }
            CliCommand::Version => print_version(&options),
            CliCommand::Man(args) => args.run(<Self as CommandFactory>::command()),
            CliCommand::Watchdog(args) => args.run(),
        }
    }
}

fn print_version(options: &GlobalArgs) -> Result {
    let version = env!("CARGO_PKG_VERSION");
    if options.wants_json() {
        return terminal::json(&serde_json::json!({ "version": version }));
    }
    terminal::line(format_args!("axon {version}"))
}
