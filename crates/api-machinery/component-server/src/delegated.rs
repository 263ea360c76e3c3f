//! Delegated authentication and authorization. The API server's decisions are cached briefly, so that it is not called
//! for every request.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use isopod_api::identity::{GROUP_AUTHENTICATED, UserInfo};
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::authentication::{self, TokenReview, TokenReviewSpec};
use isopod_api::view::authorization::{
    NonResourceAttributes, ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use isopod_api::view::core::ConfigMap;
use isopod_client::{Api, Client};
use isopod_pki::tls::ClientTrust;
use isopod_pki::x509::{Certificate, X509Error};
use jiff::Timestamp;
use kube::api::PostParams;
use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};

use crate::recent::Recent;

/// How long the API server's client CA is cached.
const CA_CACHE_TTL: Duration = Duration::from_secs(60);

/// How long decisions are cached; zero disables caching.
#[derive(Debug, Clone, Copy)]
pub struct CacheDurations {
    /// For authenticated tokens.
    pub accepted: Duration,
    /// For rejected tokens.
    pub refused: Duration,
    /// For allowed requests.
    pub allowed: Duration,
    /// For denied requests.
    pub denied: Duration,
}

impl Default for CacheDurations {
    /// The defaults of upstream's servers.
    fn default() -> Self {
        let life = Duration::from_secs(10);
        Self { accepted: life, refused: life, allowed: life, denied: life }
    }
}

/// The action to authorize.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Action {
    /// A non-resource URL.
    Path {
        /// The HTTP method, in lower case.
        verb: String,
        /// The path.
        path: String,
    },
    /// A subresource of a node.
    Node {
        /// The API verb, such as `get`.
        verb: String,
        /// The node.
        name: String,
        /// The subresource, such as `metrics`.
        subresource: String,
    },
    /// An object of a resource that only authorizers know.
    Object {
        /// The API verb.
        verb: &'static str,
        /// The API group.
        group: &'static str,
        /// The resource.
        resource: &'static str,
        /// Empty for an object in no namespace.
        namespace: String,
        /// Empty for all objects.
        name: String,
    },
}

/// Why authentication failed. Only for the log; it is not sent to the client.
#[derive(Debug, thiserror::Error)]
pub enum AuthenticationError {
    /// There are no credentials.
    #[error("no client certificate or bearer token")]
    Nobody,
    /// The client certificate is not trusted.
    #[error(transparent)]
    Certificate(#[from] X509Error),
    /// The client certificate has no user name.
    #[error("client certificate has no common name")]
    Nameless,
    /// The token was rejected, with the API server's message.
    #[error("{0}")]
    Token(String),
    /// The request to the API server failed.
    #[error(transparent)]
    Request(#[from] kube::Error),
    /// The API server does not accept client certificates, or does not publish its client CA.
    #[error("the API server publishes no client CA")]
    NoAuthority,
    /// The client CA bundle published by the API server is invalid.
    #[error(transparent)]
    ClientCa(#[from] isopod_pki::Error),
}

/// Authenticates and authorizes requests through the API server.
pub struct Delegated {
    client: Client,
    trust: Option<Arc<ClientTrust>>,
    memory: CacheDurations,
    servers_trust: Recent<(), Arc<ClientTrust>>,
    tokens: Recent<[u8; 32], Option<UserInfo>>,
    decisions: Recent<(String, Vec<String>, Action), bool>,
}

impl Delegated {
    /// `trust` verifies client certificates. Without it, the API server's client CA is used.
    pub fn new(client: Client, trust: Option<Arc<ClientTrust>>, memory: CacheDurations) -> Self {
        Delegated {
            client,
            trust,
            memory,
            servers_trust: Recent::new(),
            tokens: Recent::new(),
            decisions: Recent::new(),
        }
    }

    async fn trust(&self, now: Timestamp) -> Result<Arc<ClientTrust>, AuthenticationError> {
        if let Some(trust) = self.trust.clone().or_else(|| self.servers_trust.get(&(), now)) {
            return Ok(trust);
        }
        let maps: Api<ConfigMap> = Api::namespaced(self.client.clone(), "kube-system");
        let map = maps.get("extension-apiserver-authentication").await?;
        let pem = map.data().get("client-ca-file").ok_or(AuthenticationError::NoAuthority)?;
        let trust = Arc::new(ClientTrust::new(pem)?);
        self.servers_trust.put((), Arc::clone(&trust), now, CA_CACHE_TTL);
        Ok(trust)
    }

    /// Authenticates a request by its client certificate, or else by its bearer token.
    ///
    /// # Errors
    /// The client could not be authenticated.
    pub async fn authenticate(
        &self,
        chain: &[CertificateDer<'static>],
        headers: &HeaderMap,
        now: Timestamp,
    ) -> Result<UserInfo, AuthenticationError> {
        if let Some(own) = chain.first() {
            let seconds = u64::try_from(now.as_second()).unwrap_or(0);
            self.trust(now).await?.verify(chain, seconds)?;
            return subject(own).ok_or(AuthenticationError::Nameless);
        }
        let header = headers.get(http::header::AUTHORIZATION).and_then(|header| header.to_str().ok());
        let token = header
            .and_then(|header| header.split_once(' '))
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .map(|(_, token)| token.trim())
            .filter(|token| !token.is_empty())
            .ok_or(AuthenticationError::Nobody)?;
        self.owner(token, now).await
    }

    /// The user that a token authenticates.
    ///
    /// # Errors
    /// The token is not accepted.
    pub async fn owner(&self, token: &str, now: Timestamp) -> Result<UserInfo, AuthenticationError> {
        let unknown = || AuthenticationError::Token("token not accepted".to_owned());
        let key: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        if let Some(known) = self.tokens.get(&key, now) {
            return known.ok_or_else(unknown);
        }
        let mut review = TokenReview::named("", "");
        review.spec_mut().set(TokenReviewSpec::TOKEN, token);
        let api: Api<TokenReview> = Api::all(self.client.clone());
        let answer = api.create(&PostParams::default(), &review).await?;
        let status = answer.status();
        if !status.authenticated() || !status.user().is_set() {
            self.tokens.put(key, None, now, self.memory.refused);
            let error = Some(status.error().to_owned()).filter(|error| !error.is_empty());
            return Err(error.map_or_else(unknown, AuthenticationError::Token));
        }
        let user = reviewed_user(status.user());
        self.tokens.put(key, Some(user.clone()), now, self.memory.accepted);
        Ok(user)
    }

    /// Whether the user is authorized for the action.
    ///
    /// # Errors
    /// The API server is unreachable; the request must then be denied.
    pub async fn allows(&self, user: &UserInfo, action: Action, now: Timestamp) -> Result<bool, kube::Error> {
        let question = (user.name.clone(), user.groups.clone(), action);
        if let Some(decision) = self.decisions.get(&question, now) {
            return Ok(decision);
        }
        let mut review = SubjectAccessReview::named("", "");
        let spec = review.spec_mut();
        spec.set(SubjectAccessReviewSpec::USER, &user.name)
            .set(SubjectAccessReviewSpec::GROUPS, user.groups.clone())
            .set_or_omit(SubjectAccessReviewSpec::UID, &user.uid)
            .set_or_omit(SubjectAccessReviewSpec::EXTRA, &user.extra);
        match &question.2 {
            Action::Path { verb, path } => {
                spec.non_resource_attributes_mut()
                    .set(NonResourceAttributes::VERB, verb)
                    .set(NonResourceAttributes::PATH, path);
            }
            Action::Object { verb, group, resource, namespace, name } => {
                spec.resource_attributes_mut()
                    .set(ResourceAttributes::VERB, *verb)
                    .set(ResourceAttributes::GROUP, *group)
                    .set(ResourceAttributes::RESOURCE, *resource)
                    .set(ResourceAttributes::NAMESPACE, namespace)
                    .set(ResourceAttributes::NAME, name);
            }
            Action::Node { verb, name, subresource } => {
                spec.resource_attributes_mut()
                    .set(ResourceAttributes::VERB, verb)
                    .set(ResourceAttributes::VERSION, "v1")
                    .set(ResourceAttributes::RESOURCE, "nodes")
                    .set(ResourceAttributes::SUBRESOURCE, subresource)
                    .set(ResourceAttributes::NAME, name);
            }
        }
        let api: Api<SubjectAccessReview> = Api::all(self.client.clone());
        let answer = api.create(&PostParams::default(), &review).await?;
        let allowed = answer.status().allowed();
        let life = if allowed { self.memory.allowed } else { self.memory.denied };
        self.decisions.put(question, allowed, now, life);
        Ok(allowed)
    }
}

/// The user in the status of a TokenReview.
pub fn reviewed_user(user: &authentication::UserInfo) -> UserInfo {
    UserInfo {
        name: user.username().to_owned(),
        uid: user.uid().to_owned(),
        groups: user.groups().to_strings(),
        extra: user.extra().iter().map(|(key, values)| (key.to_owned(), values.to_strings())).collect(),
    }
}

/// The user and groups of a client certificate; `None` if it has no user name.
fn subject(certificate: &CertificateDer<'_>) -> Option<UserInfo> {
    let subject = Certificate::parse(certificate).ok()?.subject;
    let name = Some(subject.common_name()).filter(|name| !name.is_empty())?;
    let groups =
        subject.organizations().into_iter().chain([GROUP_AUTHENTICATED]).map(str::to_owned).collect();
    Some(UserInfo { name: name.to_owned(), groups, ..UserInfo::default() })
}
