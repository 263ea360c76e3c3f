//! HTTPS for a host whose URL says `http://` only by default: a registry on loopback, or one with TLS settings.
//!
//! containerd tries HTTPS first and falls back to HTTP. The other order has the same outcome, and does not wait for a
//! plain server that never answers a TLS handshake.

use std::sync::OnceLock;

use http::StatusCode;
use isopod_http_connection::client::{Client, Error, Request, Response, Url};

use super::endpoint::is_loopback;
use super::{Endpoint, Proxies, host};

/// Learns which scheme a host speaks.
pub(super) struct HttpsFallback {
    endpoint: Endpoint,
    proxies: Proxies,
    /// Set with the first clear answer: to the client for HTTPS if the host speaks it.
    learned: OnceLock<Option<Client>>,
}

impl HttpsFallback {
    /// `None` if the scheme of the endpoint, which has this URL, is certain.
    pub(super) fn of(endpoint: &Endpoint, url: &Url, proxies: &Proxies) -> Option<Self> {
        let is_local = url.host_str().is_some_and(is_loopback);
        let has_settings =
            endpoint.skip_verify || !endpoint.ca_certs.is_empty() || endpoint.identity.is_some();
        // As in containerd. Plain HTTP would have been accepted there too.
        let skip_verify = endpoint.skip_verify || (is_local && endpoint.ca_certs.is_empty());
        (url.scheme() == "http" && (is_local || has_settings)).then(|| Self {
            endpoint: Endpoint { skip_verify, ..endpoint.clone() },
            proxies: proxies.clone(),
            learned: OnceLock::new(),
        })
    }

    /// Sends a request to the host itself, which is the only one whose certificate may go unverified.
    pub(super) async fn execute(&self, plain: &Client, request: Request) -> Result<Response, Error> {
        match self.learned.get() {
            Some(Some(https)) => return https.send(upgraded(request)).await,
            Some(None) => return plain.send(request).await,
            None => {}
        }
        let again = request.clone();
        let outcome = plain.send(request).await;
        // Servers answer plain HTTP on a TLS port with 400, or close the connection.
        if outcome.as_ref().is_ok_and(|response| response.status != StatusCode::BAD_REQUEST) {
            let _ = self.learned.set(None);
            return outcome;
        }
        let Ok(https) = host::client(&self.endpoint, &self.proxies) else {
            return outcome;
        };
        match https.send(upgraded(again)).await {
            Ok(response) => {
                let _ = self.learned.set(Some(https));
                Ok(response)
            }
            // The host speaks TLS, so this is the failure to report.
            Err(error) if error.cause.to_lowercase().contains("certificate") => Err(error),
            Err(_) => outcome,
        }
    }
}

fn upgraded(mut request: Request) -> Request {
    // One scheme of the web can always replace another.
    let _ = request.url.set_scheme("https");
    request
}
