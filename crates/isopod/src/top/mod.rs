//! `isopod top`: an overview of nodes, the busiest pods, failing pods and recent events.
//!
//! In a terminal, it is redrawn every two seconds until `q` is pressed; otherwise it is printed once.

mod gather;
mod terminal;
mod view;

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use crate::access::AccessFlags;
use gather::Sources;
use terminal::Terminal;

/// The refresh interval.
const EVERY: Duration = Duration::from_secs(2);

/// Flags of `isopod top`.
#[derive(Args, Debug, Clone)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    access: AccessFlags,
}

/// Runs the command.
pub(crate) async fn run(args: TopArgs) -> Result<()> {
    let access = args.access.open().await?;
    let sources = Sources::open(&access).await?;
    let Some(mut terminal) = Terminal::take() else {
        for line in view::lines(&sources.glance().await, None) {
            println!("{line}");
        }
        return Ok(());
    };
    loop {
        terminal.draw(&view::lines(&sources.glance().await, Some(terminal.size())));
        tokio::select! {
            () = tokio::time::sleep(EVERY) => {}
            () = terminal.ended() => return Ok(()),
        }
    }
}
