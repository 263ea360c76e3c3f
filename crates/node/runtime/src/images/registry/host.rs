//! Requests to one registry host, with authentication and retries.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_api::error_chain::with_causes;
use jiff::Timestamp;
use reqwest::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, InvalidHeaderName,
    InvalidHeaderValue, RANGE, RETRY_AFTER,
};
use reqwest::{Certificate, Identity, Method, RequestBuilder, Response, StatusCode, Url};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::auth::{Challenge, Secret, token_request};
use super::endpoint::{UrlError, host_of};
use super::{Credentials, Endpoint, Failure, Kind, Proxies, redirect, retry};
use crate::images::DOCUMENT_BYTES_MAX;

/// After this long without data, a request fails or is resumed.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const USER_AGENT: &str = concat!("isopod/", env!("CARGO_PKG_VERSION"));
/// Docker's placeholder username for an identity token that is sent as a password.
const TOKEN_USER: &str = "<token>";
/// Limit on the characters quoted from a registry's error message.
const MESSAGE_CHARS_MAX: usize = 300;

/// An endpoint or its credentials are unusable.
#[derive(Debug, thiserror::Error)]
pub(super) enum HostError {
    #[error("registry URL {url:?}: {source}")]
    Url { url: String, source: UrlError },
    #[error("{host}: {source}")]
    Client { host: String, source: ClientError },
    #[error("credentials contain characters that are invalid in an HTTP header")]
    Credentials(#[source] InvalidHeaderValue),
}

/// The headers or TLS settings of an endpoint are invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientError {
    #[error("header {name:?}: {source}")]
    HeaderName { name: String, source: InvalidHeaderName },
    #[error(transparent)]
    HeaderValue(#[from] InvalidHeaderValue),
    #[error(transparent)]
    Tls(#[from] reqwest::Error),
}

/// A registry host, with its HTTP client and credentials.
pub(super) struct Host {
    /// The name in messages.
    pub(super) name: String,
    /// The URL prefix before `manifests` and `blobs`.
    base: String,
    repository: String,
    /// The mirrored registry, if this host is a mirror.
    mirrored: Option<String>,
    pub(super) resolves: bool,
    http: reqwest::Client,
    /// The endpoint's own headers. As defaults of the client, they would also be sent after a redirect.
    headers: HeaderMap,
    secret: Secret,
    /// The `Authorization` header obtained after the last 401 response.
    authorization: Mutex<Option<HeaderValue>>,
}

impl Host {
    /// `credentials` are those of the request. They are for the registry that the image names; a mirror that has its
    /// own gets those.
    pub(super) fn new(
        endpoint: Endpoint,
        image: &isopod_cri::Reference,
        credentials: &Credentials,
        proxies: &Proxies,
    ) -> Result<Self, HostError> {
        let url = Url::parse(&endpoint.url)
            .map_err(|source| HostError::Url { url: endpoint.url.clone(), source })?;
        let host = url.host_str().unwrap_or_default();
        let name = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        let mirrored = (name != host_of(&image.registry)).then(|| image.registry.clone());
        let credentials = match &endpoint.credentials {
            Some(own) if mirrored.is_some() || credentials.is_anonymous() => own,
            _ => credentials,
        };
        let repository = endpoint.repository.clone().unwrap_or_else(|| image.repository.clone());
        Ok(Self {
            base: format!("{}/{repository}", endpoint.url.trim_end_matches('/')),
            http: client(&endpoint, proxies)
                .map_err(|source| HostError::Client { host: name.clone(), source })?,
            headers: headers(&endpoint).map_err(|source| HostError::Client { host: name.clone(), source })?,
            authorization: Mutex::new(match &credentials.0 {
                Secret::RegistryToken(token) => Some(header("Bearer", token)?),
                _ => None,
            }),
            secret: credentials.0.clone(),
            resolves: endpoint.resolves,
            name,
            repository,
            mirrored,
        })
    }

    /// Requests a manifest or a blob, starting at byte `from`. Returns a successful response with its body unread.
    pub(super) async fn fetch(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        from: u64,
        is_last: bool,
    ) -> Result<Response, Failure> {
        let mut url =
            Url::parse(&format!("{}/{path}", self.base)).map_err(|e| self.failure(Kind::Refused, e))?;
        if let Some(registry) = &self.mirrored {
            url.query_pairs_mut().append_pair("ns", registry);
        }
        let mut was_challenged = false;
        loop {
            let shown = self.authorization.lock().await.clone();
            let request = || {
                let mut request = self.http.request(method.clone(), url.clone()).header(ACCEPT, accept);
                if let Some(shown) = &shown {
                    request = request.header(AUTHORIZATION, shown);
                }
                if from > 0 { request.header(RANGE, format!("bytes={from}-")) } else { request }
            };
            let response = self.send(request, is_last).await?;
            if response.status().is_success() {
                return Ok(response);
            }
            // The target of a redirect could otherwise have the credentials sent to a realm of its choice.
            let is_own = response.url().origin() == url.origin();
            let challenge = Challenge::of(response.headers()).filter(|_| is_own);
            match challenge.filter(|_| response.status() == StatusCode::UNAUTHORIZED && !was_challenged) {
                Some(challenge) => {
                    was_challenged = true;
                    self.authorize(challenge, shown, is_last).await?;
                }
                None => return Err(self.refused(response).await),
            }
        }
    }

    /// Sends a request, and retries transient failures. The response may have an error status.
    async fn send(&self, request: impl Fn() -> RequestBuilder, is_last: bool) -> Result<Response, Failure> {
        let mut attempt = 1;
        loop {
            let response = self.follow(request()).await?;
            let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
            let now = Timestamp::from_nanosecond(crate::clock::now().into()).unwrap_or_default();
            let Some(pause) = retry::pause(attempt, response.status(), retry_after, is_last, now) else {
                return Ok(response);
            };
            tracing::info!(host = self.name, status = %response.status(), ?pause, "retrying registry request");
            tokio::time::sleep(pause).await;
            attempt += 1;
        }
    }

    /// Sends a request with the endpoint's headers, and follows redirects. Their bodies are not read.
    async fn follow(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let mut request = request.build().map_err(|e| self.unreachable(e))?;
        let own = std::mem::replace(request.headers_mut(), self.headers.clone());
        request.headers_mut().extend(own);
        for _ in 0..=redirect::REDIRECTS_MAX {
            let sent = request.try_clone();
            let response = self.http.execute(request).await.map_err(|e| self.unreachable(e))?;
            match sent.and_then(|sent| redirect::next(sent, response.status(), response.headers())) {
                Some(next) => request = next,
                None => return Ok(response),
            }
        }
        Err(self.failure(Kind::Unreachable, "too many redirects"))
    }

    /// Obtains authorization for a challenge. `shown` is the rejected header; another request may have replaced it
    /// already.
    async fn authorize(
        &self,
        challenge: Challenge,
        shown: Option<HeaderValue>,
        is_last: bool,
    ) -> Result<(), Failure> {
        let mut authorization = self.authorization.lock().await;
        if *authorization != shown {
            return Ok(());
        }
        let unauthorized = |message: &str| self.failure(Kind::Unauthorized, message);
        let value = match (challenge, &self.secret) {
            (_, Secret::RegistryToken(_)) => return Err(unauthorized("the registry rejected the token")),
            (Challenge::Basic, Secret::Basic(user, password)) => {
                header("Basic", &STANDARD.encode(format!("{user}:{password}")))
            }
            (Challenge::Basic, Secret::IdentityToken(token)) => {
                header("Basic", &STANDARD.encode(format!("{TOKEN_USER}:{token}")))
            }
            (Challenge::Basic, _) => {
                return Err(unauthorized("the registry requires a username and password"));
            }
            (Challenge::Bearer { realm, service, scope }, secret) => {
                let scope = scope.unwrap_or_else(|| format!("repository:{}:pull", self.repository));
                let token = self.token(&realm, service.as_deref(), &scope, secret, is_last).await?;
                header("Bearer", &token)
            }
        };
        *authorization = Some(value.map_err(|e| self.failure(Kind::Unauthorized, e))?);
        Ok(())
    }

    async fn token(
        &self,
        realm: &str,
        service: Option<&str>,
        scope: &str,
        secret: &Secret,
        is_last: bool,
    ) -> Result<String, Failure> {
        let mut response = self.request_token(realm, service, scope, secret, is_last).await?;
        // Not every token server accepts a POST. These are the status codes on which containerd falls back to GET.
        if let (Secret::IdentityToken(token), 400 | 401 | 404 | 405) = (secret, response.status().as_u16()) {
            let secret = Secret::Basic(TOKEN_USER.to_owned(), token.clone());
            response = self.request_token(realm, service, scope, &secret, is_last).await?;
        }
        self.read_token(response).await
    }

    /// The token in a token server's response.
    pub(super) async fn read_token(&self, response: Response) -> Result<String, Failure> {
        #[derive(Deserialize)]
        struct TokenResponse {
            token: Option<String>,
            access_token: Option<String>,
        }
        if !response.status().is_success() {
            return Err(self.refused(response).await);
        }
        let bytes = self.body(response).await?;
        let answer: Option<TokenResponse> = serde_json::from_slice(&bytes).ok();
        answer
            .and_then(|answer| answer.token.filter(|token| !token.is_empty()).or(answer.access_token))
            .ok_or_else(|| self.failure(Kind::Unauthorized, "the token server returned no token"))
    }

    async fn request_token(
        &self,
        realm: &str,
        service: Option<&str>,
        scope: &str,
        secret: &Secret,
        is_last: bool,
    ) -> Result<Response, Failure> {
        let (url, form) =
            token_request(realm, service, scope, secret).map_err(|e| self.failure(Kind::Refused, e))?;
        let request = || match (&form, secret) {
            (Some(form), _) => {
                let kind = "application/x-www-form-urlencoded";
                self.http.post(url.clone()).header(CONTENT_TYPE, kind).body(form.clone())
            }
            (None, Secret::Basic(user, password)) => {
                self.http.get(url.clone()).basic_auth(user, Some(password))
            }
            (None, _) => self.http.get(url.clone()),
        };
        self.send(request, is_last).await
    }

    /// Reads a response body of limited size.
    pub(super) async fn body(&self, mut response: Response) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|e| self.unreachable(e))? {
            if (bytes.len() + chunk.len()) as u64 > DOCUMENT_BYTES_MAX {
                let message = format!("the response is larger than {DOCUMENT_BYTES_MAX} bytes");
                return Err(self.failure(Kind::TooLarge, message));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    pub(super) fn failure(&self, kind: Kind, message: impl std::fmt::Display) -> Failure {
        Failure { kind, message: format!("{}: {message}", self.name) }
    }

    /// A transport failure. The URL is dropped, since it may contain the secrets of a storage service.
    pub(super) fn unreachable(&self, error: reqwest::Error) -> Failure {
        self.failure(Kind::Unreachable, with_causes(&error.without_url()))
    }

    /// The failure for an error response, with the registry's message if there is one.
    async fn refused(&self, response: Response) -> Failure {
        #[derive(Deserialize)]
        struct ErrorResponse {
            errors: Vec<ErrorEntry>,
        }
        #[derive(Deserialize)]
        struct ErrorEntry {
            message: String,
        }
        let status = response.status();
        let kind = match status {
            StatusCode::NOT_FOUND => Kind::NotFound,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Kind::Unauthorized,
            StatusCode::RANGE_NOT_SATISFIABLE => Kind::NoSuchRange,
            _ => Kind::Refused,
        };
        let bytes = self.body(response).await.unwrap_or_default();
        let answer = serde_json::from_slice::<ErrorResponse>(&bytes).ok();
        let words = answer.and_then(|answer| answer.errors.into_iter().next()).map(|fault| fault.message);
        let words: String = words.unwrap_or_default().chars().take(MESSAGE_CHARS_MAX).collect();
        let words = if words.is_empty() { words } else { format!(": {words}") };
        self.failure(kind, format!("the registry returned {status}{words}"))
    }
}

fn header(scheme: &str, value: &str) -> Result<HeaderValue, HostError> {
    let mut value = HeaderValue::from_str(&format!("{scheme} {value}")).map_err(HostError::Credentials)?;
    value.set_sensitive(true);
    Ok(value)
}

fn headers(endpoint: &Endpoint) -> Result<HeaderMap, ClientError> {
    let mut headers = HeaderMap::new();
    for (name, value) in &endpoint.headers {
        let name = HeaderName::from_bytes(name.as_bytes())
            .map_err(|source| ClientError::HeaderName { name: name.clone(), source })?;
        headers.append(name, HeaderValue::from_str(value)?);
    }
    Ok(headers)
}

fn client(endpoint: &Endpoint, proxies: &Proxies) -> Result<reqwest::Client, ClientError> {
    // reqwest is built without a crypto provider. One that the process has installed already is kept.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut ca_certs = Vec::new();
    for pem in &endpoint.ca_certs {
        ca_certs.extend(Certificate::from_pem_bundle(pem)?);
    }
    let identity = endpoint.identity.as_ref().map(|pem| Identity::from_pem(pem)).transpose()?;
    let builder = || {
        let builder = isopod_http_connection::client::builder(proxies)
            .read_timeout(READ_TIMEOUT)
            .connect_timeout(endpoint.connect_timeout.unwrap_or(CONNECT_TIMEOUT))
            .user_agent(USER_AGENT)
            .redirect(reqwest::redirect::Policy::none())
            .tls_danger_accept_invalid_certs(endpoint.skip_verify);
        identity.iter().cloned().fold(builder, reqwest::ClientBuilder::identity)
    };
    // reqwest fails on a host without CA certificates, even if it is to speak plain HTTP.
    let with_system_cas = builder().tls_certs_merge(ca_certs.clone()).build();
    Ok(with_system_cas.or_else(|_| builder().tls_certs_only(ca_certs).build())?)
}
