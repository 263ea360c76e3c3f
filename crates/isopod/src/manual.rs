//! Man pages and shell completions, generated from the command-line declarations.

use anyhow::{Context, Result};
use clap::{Args, Command};
use clap_complete::Shell;
use std::path::PathBuf;

/// Flags of `isopod completion`.
#[derive(Args, Debug, Clone)]
pub(crate) struct CompletionArgs {
    /// Shell to generate the script for
    shell: Shell,
}

/// Flags of `isopod man-pages`.
#[derive(Args, Debug, Clone)]
pub(crate) struct ManPagesArgs {
    /// Output directory; created if missing
    directory: PathBuf,
}

/// Prints a shell completion script.
pub(crate) fn completion(args: &CompletionArgs, mut cli: Command) {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut cli, "isopod", &mut script);
    print!("{}", String::from_utf8_lossy(&script));
}

/// Writes a manual page for each command that users see.
pub(crate) fn man_pages(args: &ManPagesArgs, cli: Command) -> Result<()> {
    let directory = &args.directory;
    let written = std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(cli, directory));
    written.with_context(|| format!("failed to write manual pages to {}", directory.display()))
}
