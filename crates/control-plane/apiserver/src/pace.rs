//! Paces a background loop that follows stored objects: at most one round a second, and none while the store is idle.

use std::time::Duration;

use futures::future::select_all;
use tokio::sync::watch;

use crate::objects::Objects;

/// The pause before a round, in which changes gather.
const INTERVAL: Duration = Duration::from_secs(1);

/// When the next round is due.
pub(crate) struct Pace {
    stores: Vec<watch::Receiver<i64>>,
    is_settled: bool,
}

impl Pace {
    /// For a loop that reads these resources.
    pub(crate) fn new(objects: &dyn Objects, group: &str, resources: &[&str]) -> Self {
        let stores = resources.iter().filter_map(|resource| objects.store_progress(group, resource));
        Self { stores: stores.collect(), is_settled: false }
    }

    /// Records that this round has left nothing to retry, so that the next waits for a write to the store.
    pub(crate) fn settle(&mut self) {
        self.is_settled = true;
    }

    /// Waits for the next round.
    pub(crate) async fn next(&mut self) {
        if std::mem::take(&mut self.is_settled) && !self.stores.is_empty() {
            let _ = select_all(self.stores.iter_mut().map(|store| Box::pin(store.changed()))).await;
        }
        tokio::time::sleep(INTERVAL).await;
        self.stores.iter_mut().for_each(watch::Receiver::mark_unchanged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn is_due(pace: &mut Pace) -> bool {
        tokio::time::timeout(100 * INTERVAL, pace.next()).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_follows_only_a_failed_round_or_a_write() {
        let stores = [0, 0].map(watch::Sender::new);
        let mut pace =
            Pace { stores: stores.iter().map(watch::Sender::subscribe).collect(), is_settled: false };
        assert!(is_due(&mut pace).await && is_due(&mut pace).await);
        // The round may have read the objects before this write.
        stores[1].send_replace(1);
        pace.settle();
        assert!(is_due(&mut pace).await);
        pace.settle();
        assert!(!is_due(&mut pace).await);
    }
}
