//! `isopod token create|list|delete`.

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use futures::future::LocalBoxFuture;
use isopod_api::duration;
use isopod_client::{Clock, SystemClock};
use isopod_installation::admin;
use isopod_installation::directories::Directories;
use isopod_membership::tokens;
use std::time::Duration;

/// Maximum lifetime of a token, which gives access to the cluster's CAs.
const TTL_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Flags of `isopod token`.
#[derive(Args, Debug, Clone)]
pub struct TokenArgs {
    #[command(flatten)]
    directories: Directories,
    #[command(subcommand)]
    command: TokenCommand,
}

/// Subcommands of `isopod token`.
#[derive(Subcommand, Debug, Clone)]
enum TokenCommand {
    /// Create and print a join token for a server, or with --node for an agent
    Create {
        /// Create an agent token, which gives no access to the cluster's keys
        #[arg(long)]
        node: bool,
        /// Lifetime of the token, at most one week
        #[arg(long, default_value = "1h", value_name = "DURATION")]
        ttl: String,
    },
    /// List tokens with their IDs and expiry times
    List,
    /// Delete a token
    Delete {
        /// Token ID: the second part of the token
        id: String,
    },
}

/// Runs the command.
pub fn run(args: TokenArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let data_dir = &args.directories.data_dir;
        let client = admin::admin_client(data_dir).await?;
        match &args.command {
            TokenCommand::Create { node, ttl } => {
                let ttl = duration::parse(ttl).context("--ttl")?;
                if ttl.is_zero() || ttl > TTL_MAX {
                    bail!("--ttl: must be greater than 0 and at most one week (168h)");
                }
                let now = SystemClock.now();
                let token = match node {
                    true => tokens::create_for_node(&client, data_dir, now, ttl).await?,
                    false => tokens::create_for_server(&client, data_dir, now, ttl).await?,
                };
                println!("{token}");
                if let Some(hint) = isopod_network::firewall::other_nodes_hint().await {
                    eprintln!("note: {hint}");
                }
            }
            TokenCommand::List => {
                let known = tokens::list(&client).await?;
                println!("{:<8} {:<8} EXPIRES", "ID", "USAGE");
                for token in known {
                    let end = if token.end.is_empty() { "never" } else { &token.end };
                    println!("{:<8} {:<8} {}", token.id, token.purpose, end);
                }
            }
            TokenCommand::Delete { id } => tokens::delete(&client, id).await?,
        }
        Ok(())
    })
}
