//! TLS bootstrapping: obtains a node's first client certificate with the credentials of a bootstrap kubeconfig, usually
//! a bootstrap token, and writes the kubeconfig that uses it.
//!
//! It runs in the background and never gives up, because the API server may be one of the kubelet's own static pods.
//! Until it succeeds, the kubelet's requests fail as they do while the API server is down.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Request;
use isopod_backoff::Backoff;
use isopod_client::node_certificate::{self, CLIENT_FILE, Purpose, keep, request};
use isopod_client::{Component, read_kubeconfig};
use isopod_pki::Identity;
use kube::client::Body;
use kube::config::AuthInfo;
use tokio_util::sync::CancellationToken;

use super::{Error, client};
use crate::api_outage::is_outage;

/// Retry delays while the API server is unreachable.
const OUTAGE_RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Retry delays after other failures. They are longer, since each attempt may leave a CSR behind.
const FAILURE_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32));

/// Where a kubelet gets its credentials for the API server.
#[derive(Clone, Debug)]
pub struct Kubeconfigs {
    /// The node's own kubeconfig.
    pub kubeconfig: PathBuf,
    /// Used to write `kubeconfig` if that is missing, invalid or expired.
    pub bootstrap: Option<PathBuf>,
    /// The node's name.
    pub node: String,
    /// The directory for issued certificates.
    pub directory: PathBuf,
    /// Whether the client certificate is renewed.
    pub rotate: bool,
}

/// Why a request was not sent.
#[derive(Debug, thiserror::Error)]
#[error("the kubelet has no credentials for an API server")]
struct NoCredentials;

impl Kubeconfigs {
    /// Builds the kubelet's API client, without waiting for the API server.
    ///
    /// # Errors
    /// The kubeconfig is unusable, and so is the bootstrap kubeconfig if there is one.
    pub fn client(
        self,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<isopod_client::Client, Error>> {
        Box::pin(async move {
            let Some(bootstrap) = self.needed_bootstrap().await else {
                return self.own_client(shutdown).await;
            };
            // Waiting would not repair a faulty file.
            isopod_client::from_kubeconfig_as(&bootstrap, Component::Kubelet).await?;
            let slot = Arc::new(OnceLock::new());
            let deferred = deferred(slot.clone());
            isopod_files::blocking::spawn(shutdown.clone().run_until_cancelled_owned(async move {
                let client = self.bootstrap(&bootstrap, shutdown).await;
                slot.get_or_init(|| client);
            }));
            Ok(deferred)
        })
    }

    /// The bootstrap kubeconfig, if it is to be used. kubeadm keeps its flag after deleting the file.
    async fn needed_bootstrap(&self) -> Option<PathBuf> {
        let bootstrap = self.bootstrap.clone()?;
        let is_needed = !self.kubeconfig.exists()
            || (bootstrap.exists() && !client::is_valid(&self.kubeconfig, &self.directory).await);
        is_needed.then_some(bootstrap)
    }

    async fn own_client(&self, shutdown: CancellationToken) -> Result<isopod_client::Client, Error> {
        if self.rotate {
            client::rotating(&self.kubeconfig, &self.directory, shutdown).await
        } else {
            Ok(isopod_client::from_kubeconfig_as(&self.kubeconfig, Component::Kubelet).await?)
        }
    }

    /// Retries until the node has its own credentials.
    async fn bootstrap(&self, bootstrap: &Path, shutdown: CancellationToken) -> isopod_client::Client {
        let (mut outage, mut failure) = (OUTAGE_RETRY, FAILURE_RETRY);
        let mut logged = String::new();
        loop {
            let attempt = async {
                self.write_kubeconfig(bootstrap).await?;
                self.own_client(shutdown.clone()).await
            };
            let error = match attempt.await {
                Ok(client) => {
                    tracing::info!(kubeconfig = %self.kubeconfig.display(), "TLS bootstrapping succeeded");
                    return client;
                }
                Err(error) => error,
            };
            let report = error.report();
            if report != logged {
                tracing::warn!(error = report, "TLS bootstrapping failed, retrying");
                logged = report;
            }
            let is_down = matches!(&error, Error::Request(node_certificate::Error::Api { source, .. }) if is_outage(source));
            tokio::time::sleep(if is_down { outage.next_delay() } else { failure.next_delay() }).await;
        }
    }

    /// One attempt. It reads the bootstrap kubeconfig again, so that an expired token can be replaced.
    async fn write_kubeconfig(&self, bootstrap: &Path) -> Result<(), Error> {
        let mut file = read_kubeconfig(bootstrap)?;
        let client = isopod_client::from_kubeconfig_as(bootstrap, Component::Kubelet).await?;
        let identity = Identity::client(&format!("system:node:{}", self.node), Some("system:nodes"));
        let leaf = request(&client, Purpose::Client, &identity).await?;
        let path = self.directory.join(CLIENT_FILE);
        keep(&path, &leaf)?;
        let path = Some(path.to_string_lossy().into_owned());
        let own = AuthInfo { client_certificate: path.clone(), client_key: path, ..AuthInfo::default() };
        for user in &mut file.auth_infos {
            user.auth_info = Some(own.clone());
        }
        let text = isopod_api::yaml::to_string(&isopod_api::object::value_of(&file));
        Ok(isopod_pki::write_private(&self.kubeconfig, text.as_bytes())?)
    }
}

/// A client whose requests all fail, for a kubelet in standalone mode. Must be called within a tokio runtime.
#[must_use]
pub fn no_client() -> isopod_client::Client {
    deferred(Arc::default())
}

/// A client that sends its requests through the one in `slot`, once there is one.
fn deferred(slot: Arc<OnceLock<isopod_client::Client>>) -> isopod_client::Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = slot.get().cloned();
        async move { Ok::<_, tower::BoxError>(client.ok_or(NoCredentials)?.send(request).await?) }
    });
    isopod_client::Client::new(service, "default")
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_client::{Clock, SystemClock};
    use isopod_pki::{Credentials, Leaf};

    #[tokio::test]
    async fn requests_before_bootstrapping_count_as_an_outage() {
        assert!(is_outage(&no_client().apiserver_version().await.unwrap_err()));
    }

    #[tokio::test]
    async fn bootstrap_is_needed_only_if_the_kubeconfig_is_missing_or_expired() {
        const HOUR: Duration = Duration::from_secs(3600);
        let dir = tempfile::tempdir().unwrap();
        let [own, bootstrap] = ["own", "bootstrap"].map(|name| dir.path().join(name));
        let files = Kubeconfigs {
            kubeconfig: own.clone(),
            bootstrap: Some(bootstrap.clone()),
            node: "n".into(),
            directory: dir.path().to_owned(),
            rotate: true,
        };
        let identity = Identity::client("system:node:n", Some("system:nodes"));
        let issued = |ago: Duration| Leaf::self_signed(&identity, HOUR, SystemClock.now() - ago).unwrap();
        let write = |leaf: &Leaf| {
            let (ca, credentials) = (&leaf.certificate_pem, Credentials::Certificate(leaf));
            std::fs::write(&own, isopod_pki::kubeconfig("c", "https://192.0.2.1", ca, "u", &credentials))
                .unwrap();
        };
        let is_needed = async || files.needed_bootstrap().await.is_some();
        assert!(is_needed().await, "missing");
        write(&issued(2 * HOUR));
        assert!(!is_needed().await, "expired, but there is nothing else");
        std::fs::write(&bootstrap, "").unwrap();
        assert!(is_needed().await, "expired");
        write(&issued(Duration::ZERO));
        assert!(!is_needed().await, "valid");
        write(&issued(2 * HOUR));
        keep(&dir.path().join(CLIENT_FILE), &issued(Duration::ZERO)).unwrap();
        assert!(!is_needed().await, "expired, but renewed");
    }
}
