//! `isopod top`: an overview of nodes, the busiest pods, failing pods and recent events.
//!
//! In a terminal, it is redrawn every two seconds until `q` is pressed; otherwise it is printed once.

mod gather;
mod terminal;
mod view;

use futures::future::LocalBoxFuture;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use gather::Sources;
use isopod_installation::access::AccessFlags;
use terminal::Terminal;

/// The refresh interval.
const EVERY: Duration = Duration::from_secs(2);

/// Flags of `isopod top`.
#[derive(Args, Debug, Clone)]
pub struct TopArgs {
    #[command(flatten)]
    access: AccessFlags,
}

/// Runs the command.
pub fn run(args: TopArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let access = args.access.open().await?;
        let sources = Sources::open(&access).await?;
        let Some(mut terminal) = Terminal::take() else {
            for line in view::lines(&sources.overview().await, None) {
                println!("{line}");
            }
            return Ok(());
        };
        loop {
            terminal.draw(&view::lines(&sources.overview().await, Some(terminal.size())));
            tokio::select! {
                () = tokio::time::sleep(EVERY) => {}
                () = terminal.ended() => return Ok(()),
            }
        }
    })
}
