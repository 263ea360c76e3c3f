//! Faults between the informers and the API server, which leave a cache unsynced or stale.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use isopod_client::Client;
use kube::client::Body;
use tokio::sync::Notify;
use tower::BoxError;

/// Fails a test that would otherwise hang.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A fault of the informers of one resource.
pub(crate) struct Lag {
    plural: &'static str,
    /// How many LIST requests fail before one succeeds.
    failed_lists: usize,
    /// Watches never deliver an event.
    frozen: bool,
    lists: AtomicUsize,
    watching: Notify,
    failed: Notify,
}

impl Lag {
    /// The first `failed_lists` LIST requests fail; informers back off between them.
    pub(crate) fn unsynced(plural: &'static str, failed_lists: usize) -> Arc<Self> {
        Self::new(plural, failed_lists, false)
    }

    /// The cache keeps the result of its first LIST.
    pub(crate) fn frozen(plural: &'static str) -> Arc<Self> {
        Self::new(plural, 0, true)
    }

    fn new(plural: &'static str, failed_lists: usize, frozen: bool) -> Arc<Self> {
        Arc::new(Self {
            plural,
            failed_lists,
            frozen,
            lists: AtomicUsize::new(0),
            watching: Notify::new(),
            failed: Notify::new(),
        })
    }

    /// Waits until an informer has listed the resource and asks for a watch.
    pub(crate) async fn listed(&self) {
        tokio::time::timeout(WAIT_MAX, self.watching.notified()).await.unwrap();
    }

    /// Waits until a LIST request has failed.
    pub(crate) async fn failing(&self) {
        tokio::time::timeout(WAIT_MAX, self.failed.notified()).await.unwrap();
    }

    pub(crate) fn wrap(self: &Arc<Self>, client: Client) -> Client {
        let lag = self.clone();
        let service = tower::service_fn(move |request| {
            let (lag, client) = (lag.clone(), client.clone());
            async move { lag.send(&client, request).await }
        });
        Client::new(service, "default")
    }

    async fn send(
        &self,
        client: &Client,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, BoxError> {
        if request.uri().path().rsplit('/').next() == Some(self.plural) {
            if request.uri().query().is_some_and(|query| query.contains("watch=true")) {
                self.watching.notify_one();
                if self.frozen {
                    std::future::pending::<()>().await;
                }
            } else if self.lists.fetch_add(1, Ordering::Relaxed) < self.failed_lists {
                self.failed.notify_one();
                return Err("injected LIST failure".into());
            }
        }
        Ok(client.send(request).await?)
    }
}
