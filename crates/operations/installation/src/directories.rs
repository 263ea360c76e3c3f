//! `--data-dir` and `--run-dir`.

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use std::path::PathBuf;

/// The default of `--data-dir`.
pub const DATA_DIR: &str = "/var/lib/isopod";
/// The default of `--run-dir`.
pub const RUN_DIR: &str = "/run/isopod";

/// The data and run directories of a server or agent.
#[derive(Args, Debug, Clone)]
pub struct Directories {
    /// Directory for persistent state
    #[arg(long, global = true, default_value = DATA_DIR, value_parser = absolute(), value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Directory for runtime state that need not survive a reboot
    #[arg(long, global = true, default_value = RUN_DIR, value_parser = absolute(), value_name = "DIR")]
    pub run_dir: PathBuf,
}

/// Processes and mounts are matched by absolute path.
fn absolute() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(std::path::absolute::<PathBuf>)
}
