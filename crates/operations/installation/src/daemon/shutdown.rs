//! Graceful shutdown on SIGTERM and SIGINT.

use crate::daemon::restart;
use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Waits for SIGTERM, SIGINT or a [restart](restart::request). For a restart, the requests in flight finish first.
/// For a stop, the virtual IPs move to other machines first, unless a second signal cuts that short.
pub async fn stop_signal() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => restart::terminate().await,
        _ = interrupt.recv() => restart::cancel(),
        () = restart::requested() => return Ok(()),
    }
    if !isopod_connections::handover::is_restarting() {
        // On a thread of its own, since a failing disk may block it.
        std::thread::spawn(crate::process::mark_own_stop);
        tokio::select! {
            () = isopod_connections::handover::depart() => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
    Ok(())
}

/// Runs a component, and cancels its token on SIGTERM or SIGINT.
pub async fn until_signal<F>(part: impl FnOnce(CancellationToken) -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    let shutdown = CancellationToken::new();
    let mut work = std::pin::pin!(part(shutdown.clone()));
    tokio::select! {
        ended = &mut work => return ended,
        signal = stop_signal() => signal?,
    }
    shutdown.cancel();
    work.await
}

/// Waits until `shutdown` or until one component exits, and then stops the others.
pub async fn until_one_ends(mut parts: JoinSet<Result<()>>, shutdown: &CancellationToken) -> Result<()> {
    let ended = tokio::select! {
        () = shutdown.cancelled() => None,
        ended = parts.join_next() => ended,
    };
    if !shutdown.is_cancelled() {
        isopod_connections::handover::leave_to_supervisor();
    }
    shutdown.cancel();
    while parts.join_next().await.is_some() {}
    match ended {
        None => Ok(()),
        Some(result) => result.context("a component panicked")?,
    }
}
