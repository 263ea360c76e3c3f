//! Lets the holders of virtual IPs hand them over, and the pods' traffic move, before the process stops. All components still run meanwhile.

use super::drain::GRACE;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::watch;

/// The time to find a successor, and then for the requests in flight.
const TIME_MAX: Duration = GRACE.saturating_add(Duration::from_secs(2));

static HAS_BEGUN: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);

/// Delays the stop of the process until it is dropped.
#[derive(Debug)]
pub struct Departure(watch::Receiver<bool>);

impl Departure {
    /// Makes [`depart`] wait.
    #[must_use]
    pub fn delay() -> Self {
        Self(HAS_BEGUN.subscribe())
    }

    /// Waits until the process is asked to stop. A restart is no departure. It is safe to cancel.
    pub async fn begun(&mut self) {
        // The sender is never dropped.
        let _ = self.0.wait_for(|has_begun| *has_begun).await;
    }
}

/// Begins the departure, and waits until every [`Departure`] is dropped.
pub async fn depart() {
    HAS_BEGUN.send_replace(true);
    if tokio::time::timeout(TIME_MAX, HAS_BEGUN.closed()).await.is_err() {
        tracing::warn!("timed out handing this machine's virtual IPs to other machines");
    }
}
