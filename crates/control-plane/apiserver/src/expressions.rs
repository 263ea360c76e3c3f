//! Evaluates CEL expressions on the request's thread, while other threads take over its remaining tasks.
//!
//! Within upstream's cost budget, the rules of one object can take seconds.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs CEL evaluation without blocking other tasks. This wakes another thread, so skip it for writes without
/// expressions. A single-threaded runtime blocks.
pub(crate) fn evaluate<T>(run: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(run),
        _ => run(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;
    use std::time::Duration;

    use super::*;

    #[test]
    fn others_are_served_meanwhile() {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
        let (send, receive) = sync_channel(1);
        let waits = runtime.spawn(async move {
            tokio::spawn(async move { send.send(1) });
            evaluate(|| receive.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(runtime.block_on(waits).expect("no panic"), Ok(1));
    }

    #[test]
    fn a_single_thread_does_it_itself() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        assert_eq!(runtime.block_on(async { evaluate(|| 1) }), 1);
        assert_eq!(evaluate(|| 2), 2);
    }
}
