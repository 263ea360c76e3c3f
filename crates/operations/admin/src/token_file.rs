//! `--write-node-token`: hands agents a join token through a shared file, where nobody can run `isopod token create`.

use anyhow::{Context, Result};
use isopod_backoff::Backoff;
use isopod_client::{Client, Clock, SystemClock};
use isopod_membership::tokens;
use nix::unistd::{AccessFlags, access};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The default of `isopod token create`. Agents need the token only for their first start.
const TTL: Duration = Duration::from_secs(60 * 60);

/// Writes a new agent token to `file` in the background. A full store or a webhook may refuse it, which is no reason to
/// stop the server.
pub fn write_token(file: PathBuf, client: Client, data_dir: PathBuf, shutdown: &CancellationToken) {
    isopod_files::blocking::spawn(shutdown.clone().run_until_cancelled_owned(async move {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
        while let Err(error) = write(&file, &client, &data_dir).await {
            tracing::warn!(error = format!("{error:#}"), "--write-node-token failed, retrying");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        tracing::info!(file = %file.display(), "wrote a join token for agents");
    }));
}

async fn write(file: &Path, client: &Client, data_dir: &Path) -> Result<()> {
    // Checked first, so that a wrong path leaves no unused token behind at each attempt.
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    access(directory, AccessFlags::W_OK)
        .with_context(|| format!("cannot write to {}", directory.display()))?;
    let token = tokens::create_for_node(client, data_dir, SystemClock.now(), TTL).await?;
    Ok(isopod_pki::write_private(file, format!("{token}\n").as_bytes())?)
}
