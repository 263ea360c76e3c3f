//! Authentication.
//!
//! Authenticators run in upstream's order: front-proxy headers, client certificate, bearer token (service account, web
//! console, bootstrap, OIDC or webhook). A request without credentials is anonymous and may access only the health,
//! version and issuer discovery endpoints.
//!
//! Unlike upstream, that holds even if RBAC grants anonymous users more, so that a careless role binding exposes
//! nothing.

mod bearer;
mod binding;
mod bootstrap_token;
pub(crate) mod console_token;
mod extended;
mod external_signer;
mod foreign_page;
mod groups;
mod jwt;
mod keys;
mod legacy_token;
pub mod oidc;
mod request_header;
mod service_account;
pub(crate) mod token_request;
mod token_review;
pub mod webhook;
pub(crate) mod x509;

#[cfg(test)]
pub(crate) mod tests_support;

use std::sync::Arc;

use isopod_client::Clock;
use isopod_pki::tls::ClientTrust;

pub use bearer::BearerTokens;
pub use external_signer::{ExternalSigner, SignerError};
pub use keys::KeyError;
pub use request_header::IdentityHeaders;
pub use service_account::ServiceAccountTokens;

use crate::layers::{Authenticator, Authorizer, Objects, VirtualResource};

/// Configuration of authentication.
#[derive(Clone, Default)]
pub struct Config {
    /// The CAs of clients; `None` disables client certificate authentication.
    pub client_ca: Option<Arc<ClientTrust>>,
    /// The CAs of front proxies; `None` disables front-proxy authentication.
    pub front_proxy_ca: Option<Arc<ClientTrust>>,
    /// The common names allowed for front proxies. Empty allows any certificate signed by the front-proxy CA.
    pub front_proxy_names: Vec<String>,
    /// The headers in which a front proxy sends the user's identity.
    pub front_proxy_headers: IdentityHeaders,
    /// Whether these CAs and names are added to those that other servers have published for extension API servers,
    /// instead of replacing them.
    pub merges_published_cas: bool,
    /// Issues and validates service account tokens; `None` disables both.
    pub service_accounts: Option<Arc<ServiceAccountTokens>>,
    /// Whether pod tokens expire as requested, instead of being extended to a year for clients that never reload them.
    pub strict_token_expiration: bool,
    /// Whether bootstrap tokens (Secrets in `kube-system`) authenticate.
    pub bootstrap_tokens: bool,
    /// The health, version and issuer discovery paths that allow anonymous requests; `None` allows all of them.
    pub anonymous: Option<Vec<String>>,
    /// The OIDC issuers.
    pub issuers: Option<Arc<oidc::Issuers>>,
    /// The webhook for tokens that no local authenticator accepts.
    pub webhook: Option<Arc<webhook::TokenWebhook>>,
    /// The clock; `None` uses the system clock.
    pub clock: Option<Arc<dyn Clock>>,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("client_certificates", &self.client_ca.is_some())
            .field("front_proxy", &self.front_proxy_ca.is_some())
            .field("bootstrap_tokens", &self.bootstrap_tokens)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// The CAs of all clients that may present a certificate.
    pub fn client_cas(&self) -> Vec<Arc<ClientTrust>> {
        self.client_ca.iter().chain(&self.front_proxy_ca).cloned().collect()
    }

    fn clock(&self) -> Arc<dyn Clock> {
        self.clock.clone().unwrap_or_else(|| Arc::new(isopod_client::SystemClock))
    }
}

/// Builds the authenticator chain, in order. `objects` reads service accounts and tokens.
pub fn layers(config: &Config, objects: &Arc<dyn Objects>) -> Vec<Arc<dyn Authenticator>> {
    let clock = config.clock();
    let mut layers: Vec<Arc<dyn Authenticator>> = Vec::new();
    if let Some(trust) = &config.front_proxy_ca {
        let names = config.front_proxy_names.clone();
        layers.push(Arc::new(request_header::RequestHeader::new(
            trust.clone(),
            names,
            config.front_proxy_headers.clone(),
            clock.clone(),
        )));
    }
    if let Some(trust) = &config.client_ca {
        layers.push(Arc::new(x509::ClientCertificate::new(trust.clone(), clock)));
    }
    layers.push(Arc::new(BearerTokens::new(config, objects)));
    layers
}

/// Builds the TokenRequest, TokenReview and SelfSubjectReview endpoints. `restricts_nodes` is whether NodeRestriction is
/// enabled.
pub fn virtual_resources(
    config: &Config,
    objects: &Arc<dyn Objects>,
    authorizers: &[Arc<dyn Authorizer>],
    restricts_nodes: bool,
) -> Vec<Arc<dyn VirtualResource>> {
    let mut resources: Vec<Arc<dyn VirtualResource>> = vec![
        Arc::new(token_review::TokenReview::new(BearerTokens::new(config, objects))),
        Arc::new(token_review::SelfSubjectReview),
    ];
    if let Some(tokens) = &config.service_accounts {
        resources.push(Arc::new(token_request::TokenRequest::new(
            tokens.clone(),
            objects.clone(),
            config.clock(),
            authorizers,
            !config.strict_token_expiration,
            restricts_nodes,
        )));
    }
    resources
}
