//! Answers HTTP-01 challenges from the ConfigMap that the issuer writes.
//!
//! It is read when a request arrives and not watched, so no node can be behind, and none pays for it otherwise. A token
//! that it lacks is routed as usual, perhaps to the solver of cert-manager.

use super::NAMESPACE;
use isopod_api::view::core::ConfigMap;
use isopod_client::{Api, Client};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// The path before the token.
pub(crate) const PREFIX: &str = "/.well-known/acme-challenge/";
/// It has each key authorization under its token.
pub(super) const CONFIG_MAP: &str = "isopod-acme-challenges";
/// Anyone can send these requests, so they share one read in this time.
const READ_INTERVAL: Duration = Duration::from_millis(200);
/// How long the API may delay a request.
const READ_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Challenges {
    maps: Api<ConfigMap>,
    /// Requests to the API do not belong on the proxy's threads.
    runtime: Handle,
    /// When the last read began, and its result.
    last: Mutex<Option<(Instant, BTreeMap<String, String>)>>,
}

impl Challenges {
    pub(crate) fn new(client: Client) -> Self {
        Self { maps: Api::namespaced(client, NAMESPACE), runtime: Handle::current(), last: Mutex::default() }
    }

    /// The key authorization for a token of a current order.
    pub(crate) async fn answer(&self, token: &str) -> Option<String> {
        let arrived = Instant::now();
        let mut last = self.last.lock().await;
        if last.as_ref().is_none_or(|(begun, _)| *begun <= arrived) {
            sleep_until(last.as_ref().map_or(arrived, |(begun, _)| *begun + READ_INTERVAL)).await;
            // Stays if the client leaves meanwhile.
            let begun = Instant::now();
            let (maps, previous) = (self.maps.clone(), last.take().unwrap_or((begun, BTreeMap::new())).1);
            let (_, answers) = last.insert((begun, previous));
            let read =
                self.runtime.spawn(async move { timeout(READ_TIME_MAX, maps.get_opt(CONFIG_MAP)).await });
            match read.await {
                Ok(Ok(Ok(map))) => *answers = map.map(|map| map.data().to_map()).unwrap_or_default(),
                failed => tracing::debug!(?failed, "failed to read the ACME challenges"),
            }
        }
        last.as_ref()?.1.get(token).cloned()
    }
}
