//! A whole product in one program. `shop serve` runs it with an embedded replica, and `shop meta`
//! has the commands that create, secure, back up and repair its cluster:
//!
//! ```text
//! shop serve --meta-name one --meta-data-dir ./data --meta-members 127.0.0.1:9001
//! shop meta create-cluster --members 127.0.0.1:9001
//! shop meta doctor
//! ```

use axon_cli::Commands;
use axon_server::{NodeError, Program, Settings};
use clap::Parser;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

struct Shop;

impl Program for Shop {
    const COMMAND: &str = "shop meta";
    const RUN: &str = "shop serve";
    const FLAG_PREFIX: &str = "meta-";
    const VARIABLE_PREFIX: &str = "SHOP_META_";
}

#[derive(Parser)]
enum Command {
    /// Run the shop
    Serve {
        /// Open a till, which customers reach at this address
        #[arg(long)]
        till: Option<String>,
        #[command(flatten)]
        meta: Settings<Shop>,
    },
    /// Operate the store of the shop's metadata
    Meta(Commands<Shop>),
}

async fn serve(till: Option<String>, meta: Settings<Shop>) -> Result<(), NodeError> {
    tracing_subscriber::fmt().with_env_filter("axon=info").with_writer(std::io::stderr).init();
    let mut terminations = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    let server = meta.start_with(|builder| builder.service_version(1)).await?;
    let replica = server.replica();

    let working = async {
        let store = replica.store().wait_for_cluster(Duration::MAX);
        let key = format!("tills/{}", replica.config().name);
        let _registration = match till {
            Some(address) => Some(store.register(key, address, Duration::from_secs(10)).await?),
            None => None,
        };
        Err(replica.stopped().await)
    };
    tokio::select! {
        failure = working => failure?,
        _ = terminations.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    Ok(server.shutdown().await?)
}

#[tokio::main]
async fn main() -> ExitCode {
    match Command::parse() {
        Command::Meta(commands) => commands.run(),
        Command::Serve { till, meta } => match serve(till, meta).await {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("shop: {error}");
                ExitCode::from(error.exit_code())
            }
        },
    }
}
