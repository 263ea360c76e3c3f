//! Runs blocking work in a pod's network namespace.

use nix::sched::{CloneFlags, setns};

use crate::error::{Context, Error};

/// Runs `work` in the network namespace that is pinned at `path`, or in the node's.
pub(crate) async fn run_in<T: Send + 'static>(
    path: Option<String>,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // A thread of its own: one that has entered a namespace must do nothing else afterwards.
    std::thread::Builder::new()
        .name("pod-network".to_owned())
        .stack_size(128 * 1024)
        .spawn(move || drop(sender.send(enter(path.as_deref()).and_then(|()| work()))))
        .what(|| "start a thread".to_owned())?;
    receiver.await.map_err(|_| Error::Shim("the thread in the network namespace exited".to_owned()))?
}

fn enter(path: Option<&str>) -> Result<(), Error> {
    let Some(path) = path else { return Ok(()) };
    let file = std::fs::File::open(path).what(|| format!("open {path}"))?;
    setns(file, CloneFlags::CLONE_NEWNET).what(|| format!("enter {path}"))
}
