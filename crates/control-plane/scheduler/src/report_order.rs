//! Orders the status updates of one pod.
//!
//! Each scheduling attempt reports its result in a task of its own. Without an order, a slow update could overwrite
//! the result of a later attempt.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// By pod UID, the newest report in progress. Its token is cancelled when it ends.
#[derive(Clone, Default)]
pub(crate) struct ReportOrder(Arc<Mutex<HashMap<String, CancellationToken>>>);

/// A report's place in the order. Dropping it lets the next report start.
pub(crate) struct Turn {
    order: ReportOrder,
    uid: String,
    previous: Option<CancellationToken>,
    ended: CancellationToken,
}

impl ReportOrder {
    pub(crate) fn next(&self, uid: &str) -> Turn {
        let ended = CancellationToken::new();
        let previous = self.0.lock().insert(uid.to_owned(), ended.clone());
        Turn { order: self.clone(), uid: uid.to_owned(), previous, ended }
    }
}

impl Turn {
    /// Waits for the previous report. Returns whether there was one, in which case the cached pod is out of date.
    pub(crate) async fn wait(&self) -> bool {
        let Some(previous) = &self.previous else { return false };
        previous.cancelled().await;
        true
    }

    /// Waits for the previous report, which would otherwise mark a bound pod as unscheduled.
    pub(crate) async fn pass(self) {
        self.wait().await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut newest = self.order.0.lock();
        self.ended.cancel();
        if newest.get(&self.uid).is_some_and(CancellationToken::is_cancelled) {
            newest.remove(&self.uid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_report_waits_only_for_earlier_ones_of_the_same_pod() {
        let order = ReportOrder::default();
        let (first, second, other) = (order.next("a"), order.next("a"), order.next("b"));
        assert_eq!(first.wait().now_or_never(), Some(false));
        assert_eq!(other.wait().now_or_never(), Some(false));
        assert_eq!(second.wait().now_or_never(), None);
        drop(first);
        assert_eq!(second.wait().now_or_never(), Some(true));
        let third = order.next("a");
        assert_eq!(third.wait().now_or_never(), None);
        drop((second, third, other));
        assert!(order.0.lock().is_empty());
    }
}
