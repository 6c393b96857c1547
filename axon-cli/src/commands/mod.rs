//! The tree of commands. The doc comments of commands and arguments are their help.
#![allow(clippy::doc_markdown, rustdoc::bare_urls, reason = "help is plain text")]

mod access;
mod archive;
mod backup;
mod bench;
mod bulk;
mod children;
mod cluster;
mod config;
mod contexts;
mod copy;
mod doctor;
mod edit;
mod export;
mod history;
mod import;
mod import_file;
mod keys;
mod lease;
mod list;
mod lock;
mod man;
mod migrate;
mod quota;
mod remove;
mod role;
mod scope;
mod syntax;
mod top;
mod undo_offer;
mod unlock;
mod upgrade;
mod watch;
mod watch_command;

pub use man::examples_of;

use crate::connection::GlobalArgs;
use crate::failure::Result;
use crate::terminal;
use clap::{CommandFactory, Parser, Subcommand};

/// Read, write and manage an Axon cluster
///
/// A key argument refers to a single key, even if it ends with /. Add --prefix to include all keys
/// that begin with it. The ls, du, quota and migrate prefix commands always take a prefix, so they
/// don't need the flag.
///
/// Keys and prefixes are literal. To select keys by a pattern, pass --match to ls, rm or watch. In
/// a pattern, * matches any text without a /, /**/ matches any number of folders, {a,b} matches a
/// or b, ? and [a-z] match one byte, and a backslash makes the next character literal.
///
/// You can also type set for put, list for ls, and delete or del for rm and remove.
///
/// axon connects to the first of these that is set: --endpoints or --context, AXON_ENDPOINTS or
/// AXON_CONTEXT, or the current context. The default is 127.0.0.1:9000. The current context's
/// credentials are only sent to that context's addresses. An address without a scheme uses TLS,
/// unless it is on this machine and no CA is configured.
///
/// A duration is a number of seconds, or has a unit, such as 500ms or 2h. A time can be "now", a
/// relative time such as 10m (ten minutes ago), or a timestamp with a time zone, such as
/// 2030-01-31T14:05:00Z or 2030-01-31T15:05:00+01:00. Times are printed in UTC.
///
/// Exit codes: 0 success; 1 failure; 2 invalid usage; 3 not found; 4 condition not met; 5 access
/// denied; 6 cluster unavailable, write not applied; 7 outcome unknown; 130 interrupted.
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
    Rm(remove::Remove),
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
    Unlock(unlock::Unlock),
    Elect(lock::Elect),
    Leader(lock::LeaderArgs),
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// Show the members, their roles and their health
    Status,
    /// Diagnose cluster problems and suggest fixes
    ///
    /// Shows whether the cluster is accepting writes, how many failures it can tolerate, and how to
    /// resolve each finding. Exits with code 1 if there are any warnings or critical findings.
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
    Role(role::RoleCommand),
    #[command(subcommand)]
    Token(access::TokenCommand),
    #[command(subcommand)]
    Auth(access::AuthCommand),
    Login(contexts::LoginArgs),
    /// Sign out of a context and remove its token
    Logout,
    /// Show the current cluster, user and permissions
    Whoami,
    #[command(subcommand)]
    Context(contexts::ContextCommand),
    /// Print the completion script for a shell
    Completion {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Print the version of this program
    Version,
    #[command(hide = true)]
    Man(man::ManArgs),
    #[command(hide = true, name = "kill-on-expiry")]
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
            CliCommand::Unlock(args) => args.run(&connect().await?).await,
            CliCommand::Elect(args) => args.run(&connect().await?).await,
            CliCommand::Leader(args) => args.run(&connect().await?).await,
            CliCommand::Lease(args) => args.run(&connect().await?).await,
            CliCommand::Status => cluster::status(&connect().await?).await,
            CliCommand::Doctor => doctor::run(&options).await,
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
            CliCommand::Auth(args) => args.run(&connect().await?).await,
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
