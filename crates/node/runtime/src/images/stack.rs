//! The order of an image's layers while they are unpacked side by side.
//!
//! Layers enter the index from the lowest up, since a layer may take directory metadata and the targets of hard links
//! from those below it.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use isopod_shim::error::Error;

/// The layers of an image that is being installed. Clones share their state.
#[derive(Clone)]
pub(super) struct LayerStack {
    /// The lowest first.
    pub(super) chain_ids: Arc<[String]>,
    /// The number of installed layers, counted from the lowest.
    installed: watch::Sender<usize>,
    /// Is cancelled when a layer has failed, or nobody wants the image any more.
    pub(super) abandoned: CancellationToken,
}

impl LayerStack {
    pub(super) fn new(chain_ids: &[String]) -> Self {
        Self {
            chain_ids: chain_ids.into(),
            installed: watch::Sender::new(0),
            abandoned: CancellationToken::new(),
        }
    }

    /// Records that the lowest `count` layers are installed.
    pub(super) fn set_installed(&self, count: usize) {
        self.installed.send_replace(count);
    }

    /// Waits until the lowest `count` layers are installed.
    pub(super) async fn installed(&self, count: usize) -> Result<(), Error> {
        let mut installed = self.installed.subscribe();
        let reached = async { drop(installed.wait_for(|installed| *installed >= count).await) };
        let outcome = self.abandoned.run_until_cancelled(reached).await;
        outcome.ok_or_else(|| Error::Precondition("a lower layer was not installed".to_owned()))
    }

    /// Fails once the image is abandoned.
    pub(super) fn check_wanted(&self) -> std::io::Result<()> {
        match self.abandoned.is_cancelled() {
            true => Err(std::io::Error::other("the image is no longer wanted")),
            false => Ok(()),
        }
    }
}
