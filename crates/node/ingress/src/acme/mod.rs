//! Orders and renews certificates by ACME (RFC 8555) with HTTP-01.
//!
//! One server at a time is the [`issuer`]. It keeps all that its successor needs in the [`records`], and every node that
//! serves Ingresses answers the [`challenges`] from there. Nothing runs until an object asks for a certificate.

mod ca;
pub(crate) mod challenges;
mod issuer;
mod order;
mod records;
mod secret;

use isopod_api::view::core::Secret;
use isopod_client::{Client, LeaderElectionConfig, LeaderElector, Store};
use isopod_ingress_core::acme::Requests;
use isopod_ingress_core::acme::schedule::Cause;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const NAMESPACE: &str = "kube-system";
/// The name of the Lease, the field manager, and the source of events.
const NAME: &str = "isopod-acme";

/// The CA, and the account there.
#[derive(Clone)]
pub struct Acme {
    /// The account's contact.
    pub email: String,
    /// The URL of the CA's directory.
    pub directory: String,
    /// The CAs of its own TLS certificate in PEM, in addition to the system's.
    pub ca_pem: String,
    /// Whether other servers may do the same, so that one must be elected.
    pub is_elected: bool,
    /// May write Secrets, which the ingress controller's own client may not.
    pub client: Client,
}

/// What the controller's last full sync has found.
#[derive(Clone, Default)]
pub(crate) struct Demand {
    pub(crate) requests: Arc<Requests>,
    /// All Secrets of type `kubernetes.io/tls`, while there is something to serve.
    pub(crate) secrets: Option<Store<Secret>>,
}

/// Why an order failed.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Ca(#[from] instant_acme::Error),
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Key(#[from] isopod_pki::Error),
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// Whether the CA has reported a problem of this type.
    fn is_problem(&self, name: &str) -> bool {
        let Self::Ca(instant_acme::Error::Api(problem)) = self else { return false };
        problem.r#type.as_ref().and_then(|kind| kind.strip_prefix("urn:ietf:params:acme:error:"))
            == Some(name)
    }

    fn cause(&self) -> Cause {
        match self {
            _ if self.is_problem("rateLimited") => Cause::RateLimited,
            _ if ["serverInternal", "badNonce", "accountDoesNotExist"]
                .iter()
                .any(|name| self.is_problem(name)) =>
            {
                Cause::Unavailable
            }
            Self::Ca(instant_acme::Error::Api(_)) | Self::Key(_) | Self::Invalid(_) => Cause::Rejected,
            Self::Ca(_) | Self::Api(_) => Cause::Unavailable,
        }
    }
}

/// Starts the task that issues what is sent to it, until `shutdown`.
pub(crate) fn start(acme: Acme, node: String, shutdown: CancellationToken) -> watch::Sender<Demand> {
    let (sender, mut wanted) = watch::channel(Demand::default());
    tokio::spawn(async move {
        let is_asked =
            async { wanted.wait_for(|wanted| *wanted.requests != Requests::default()).await.is_ok() };
        if shutdown.run_until_cancelled(is_asked).await != Some(true) {
            return;
        }
        let issue = |stop: CancellationToken| {
            stop.run_until_cancelled_owned(Box::pin(issuer::run(acme.clone(), node.clone(), wanted.clone())))
        };
        while !shutdown.is_cancelled() {
            if acme.is_elected {
                let election = LeaderElectionConfig::new(NAMESPACE, NAME, &node);
                let elector =
                    LeaderElector::new(acme.client.clone(), election).of(isopod_metrics::Target::Ingress);
                elector.run(shutdown.clone(), issue).await;
            } else {
                issue(shutdown.clone()).await;
            }
        }
    });
    sender
}
