//! `isopod status`: whether this server or agent is healthy, and what to do if it is not.
//!
//! [`gather`] asks everything at once under one deadline, [`assess`] derives the problems, and [`text`] prints them.
//! [`top`] is the live view of what runs in the cluster, and [`why`] finds the cause of what does not.

#![warn(missing_docs)]

#[macro_use]
extern crate isopod_cli;

mod acme;
pub mod alerts;
mod assess;
mod backups;
mod certificates;
mod crashes;
mod exhaustion;
pub mod gather;
mod local;
mod lost_files;
pub mod registry;
mod report;
mod served_certificates;
mod snapshots;
mod store;
pub mod support_bundle;
pub mod text;
pub mod top;
mod virtual_ips;
mod volumes;
pub mod why;
mod workloads;

use anyhow::{Result, anyhow};
use clap::{Args, ValueEnum};
use futures::future::LocalBoxFuture;
use isopod_installation::directories::Directories;
use isopod_installation::process::Process;
use isopod_installation::runs;
use jiff::Timestamp;
use std::time::Duration;

/// The part of the timeout that is kept for the command's own start and output.
const RESERVE: Duration = Duration::from_millis(400);

/// Flags of `isopod status`.
#[derive(Args, Debug, Clone)]
pub struct StatusArgs {
    /// The directories of the server or agent.
    #[command(flatten)]
    pub directories: Directories,
    /// Output format
    #[arg(long, short, value_enum, default_value = "text", value_name = "FORMAT")]
    output: OutputFormat,
    /// Also list every node, member, certificate and health check
    #[arg(long, short)]
    verbose: bool,
    /// Seconds to wait for answers before reporting a timeout; raise it on a slow machine
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = clap::value_parser!(u16).range(2..))]
    timeout_seconds: u16,
}

#[derive(ValueEnum, Debug, Clone, Copy)]
enum OutputFormat {
    Text,
    Json,
}

/// Prints the state of the cluster; fails unless it is healthy.
pub fn run(args: StatusArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let data_dir = &args.directories.data_dir;
        let stopped = Process::running(data_dir).err().filter(|_| matches!(args.output, OutputFormat::Text));
        // A stopped process gets a report only if that has a crash to show.
        let stopped = match stopped {
            Some(error) if runs::crashes(data_dir, Timestamp::now()).is_empty() => return Err(error),
            other => other,
        };
        let patience = Duration::from_secs(args.timeout_seconds.into()).saturating_sub(RESERVE);
        let report = workloads::report(&args.directories, patience).await?;
        match args.output {
            OutputFormat::Text => print!("{}", text::render(&report, args.verbose)),
            OutputFormat::Json => println!("{}", serde_json::to_string_pretty(&report)?),
        }
        if !report.healthy {
            return Err(stopped.unwrap_or_else(|| anyhow!("not healthy")));
        }
        Ok(())
    })
}
