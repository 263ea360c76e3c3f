//! Bearer token authentication: parses the `Authorization` header and tries each token authenticator.

use std::sync::Arc;

use async_trait::async_trait;
use http::header::AUTHORIZATION;
use isopod_client::Clock;

use super::oidc::Issuers;
use super::service_account::{Accepted, TokenSecret};
use super::webhook::TokenWebhook;
use super::{Config, ServiceAccountTokens, bootstrap_token, console_token, extended};
use crate::layers::{Authenticated, AuthenticationError, Authenticator, Objects, PeerCertificates};
use crate::websocket::{TOKEN_PROTOCOL, offered_protocols};

/// All bearer token authenticators.
pub struct BearerTokens {
    service_accounts: Option<Arc<ServiceAccountTokens>>,
    bootstrap: bool,
    issuers: Option<Arc<Issuers>>,
    webhook: Option<Arc<TokenWebhook>>,
    objects: Arc<dyn Objects>,
    clock: Arc<dyn Clock>,
}

impl BearerTokens {
    /// Builds the configured authenticators.
    pub fn new(config: &Config, objects: &Arc<dyn Objects>) -> Self {
        Self {
            service_accounts: config.service_accounts.clone(),
            bootstrap: config.bootstrap_tokens,
            issuers: config.issuers.clone(),
            webhook: config.webhook.clone(),
            objects: objects.clone(),
            clock: config.clock(),
        }
    }

    /// Audiences of the API server itself.
    pub(super) fn audiences(&self) -> &[String] {
        self.service_accounts.as_deref().map(ServiceAccountTokens::audiences).unwrap_or_default()
    }

    /// Returns a token's user and which of `audiences` it is valid for; `None` if no authenticator accepts it. As in
    /// upstream, the webhook also gets tokens that were rejected locally, since they may be another cluster's.
    pub(super) async fn identify(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<Option<Accepted>, AuthenticationError> {
        let here = self.identify_locally(token, audiences).await;
        let Some(webhook) = self.webhook.as_ref().filter(|_| !matches!(here, Ok(Some(_)))) else {
            return here;
        };
        match (webhook.identify(token, audiences, self.audiences(), &self.objects).await, here) {
            (Ok(None), here) => here,
            (Err(there), Err(here)) => {
                Err(AuthenticationError { message: format!("{here}, {there}"), ..here })
            }
            (there, _) => there,
        }
    }

    async fn identify_locally(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<Option<Accepted>, AuthenticationError> {
        let now = self.clock.now();
        let objects = self.objects.as_ref();
        if let Some(tokens) = &self.service_accounts
            && let Some(found) = tokens.authenticate(token, audiences, objects, now).await?
        {
            return Ok(Some(found));
        }
        let found = match &self.service_accounts {
            Some(tokens) => console_token::authenticate(tokens, token, now).await?,
            None => None,
        };
        if let Some(user) = found {
            return Ok(Some(Accepted::new(user, self.own_audiences(audiences))));
        }
        if self.bootstrap
            && let Some(user) = bootstrap_token::authenticate(token, objects, now).await?
        {
            return Ok(Some(Accepted::new(user, self.own_audiences(audiences))));
        }
        if let Some(issuers) = &self.issuers
            && let Some(user) = issuers.authenticate(token, now).await?
        {
            return Ok(Some(Accepted::new(user, self.own_audiences(audiences))));
        }
        Ok(None)
    }

    /// The subset of `audiences` that are the API server's, for tokens that are valid only there.
    fn own_audiences(&self, audiences: &[String]) -> Vec<String> {
        audiences.iter().filter(|audience| self.audiences().contains(audience)).cloned().collect()
    }
}

#[async_trait]
impl Authenticator for BearerTokens {
    fn name(&self) -> &'static str {
        "token"
    }

    async fn authenticate(
        &self,
        parts: &http::request::Parts,
        _peer: &PeerCertificates,
    ) -> Result<Option<Authenticated>, AuthenticationError> {
        let Some(token) = token_of(parts) else { return Ok(None) };
        let Some(Accepted { user, overdue_seconds, secret, .. }) =
            self.identify(&token, self.audiences()).await?
        else {
            return Err(AuthenticationError::new("bearer token: nobody knows it".into()));
        };
        let overdue = overdue_seconds.map(|seconds| extended::annotation(&user, seconds));
        let annotations = overdue.into_iter().chain(secret.as_ref().map(TokenSecret::annotation)).collect();
        Ok(Some(Authenticated { user, annotations, warning: secret.as_ref().and_then(TokenSecret::warning) }))
    }
}

/// The token in the text after `Bearer`, without surrounding whitespace and anything after a space.
pub(super) fn first_word(text: &str) -> &str {
    text.trim().split(' ').next().unwrap_or_default()
}

fn token_of(parts: &http::request::Parts) -> Option<String> {
    let header = parts.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    if let Some((scheme, rest)) = header.and_then(|value| value.trim().split_once(' '))
        && scheme.eq_ignore_ascii_case("bearer")
    {
        return Some(first_word(rest).to_owned());
    }
    let encoded =
        offered_protocols(&parts.headers).find_map(|protocol| protocol.strip_prefix(TOKEN_PROTOCOL))?;
    use base64::Engine;
    let bytes = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(encoded).ok()?;
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authn::service_account::{Bound, TokenSpec};
    use crate::authn::tests_support::{Fixed, parts, pki};
    use isopod_api::json;

    #[test]
    fn bearer_token_is_read_from_authorization_or_websocket_protocol() {
        let token = |headers: &[(&str, &str)]| token_of(&parts(headers));
        assert_eq!(token(&[("authorization", "Bearer abc")]).as_deref(), Some("abc"));
        assert_eq!(token(&[("authorization", "bearer  abc ")]).as_deref(), Some("abc"));
        assert_eq!(token(&[("authorization", "Basic abc")]), None);
        assert_eq!(token(&[("authorization", "Bearer ")]), None);
        let protocols = "base64url.bearer.authorization.k8s.io.YWJj, v5.channel.k8s.io";
        assert_eq!(token(&[("sec-websocket-protocol", protocols)]).as_deref(), Some("abc"));
        let both = [("authorization", "Basic abc"), ("sec-websocket-protocol", protocols)];
        assert_eq!(token(&both).as_deref(), Some("abc"));
        assert_eq!(token(&[("authorization", "Bearer abc def")]).as_deref(), Some("abc"));
        assert_eq!(token(&[]), None);
    }

    #[tokio::test]
    async fn the_use_of_an_overdue_token_is_annotated() {
        let (pki, now) = pki();
        let tokens = ServiceAccountTokens::new("i", &[], &pki.service_account_key_pem, &[]).expect("tokens");
        let spec = TokenSpec {
            namespace: "ns".into(),
            account: Bound { name: "sa".into(), uid: "1".into() },
            audiences: vec!["i".into()],
            seconds: 3607,
            extended: true,
            pod: None,
            secret: None,
            node: None,
        };
        let token = tokens.issue(&spec, "id", now).await.expect("token");
        let clock = Arc::new(isopod_client::ManualClock::new(now));
        let config = Config {
            service_accounts: Some(Arc::new(tokens)),
            clock: Some(clock.clone()),
            ..Config::default()
        };
        let account = json!({"metadata": {"uid": "1"}});
        let objects: Arc<dyn Objects> = Arc::new(Fixed::new(&[("serviceaccounts", "ns", "sa", account)]));
        let bearer = BearerTokens::new(&config, &objects);
        let parts = parts(&[("authorization", &format!("Bearer {token}"))]);
        let annotations = async || {
            let accepted = bearer.authenticate(&parts, &PeerCertificates::default()).await;
            accepted.expect("good").expect("ours").annotations
        };
        assert_eq!(annotations().await, []);
        clock.advance(std::time::Duration::from_secs(3700));
        let text = "subject: system:serviceaccount:ns:sa, seconds after warning threshold: 93";
        assert_eq!(annotations().await, [("authentication.k8s.io/stale-token", text.to_owned())]);
    }

    #[tokio::test]
    async fn the_use_of_a_legacy_token_names_its_secret() {
        use base64::Engine as _;
        let tokens =
            ServiceAccountTokens::new("i", &[], &pki().0.service_account_key_pem, &[]).expect("tokens");
        let token = tokens.sign_legacy("ns", "sa", "1", "s").expect("token");
        let config = Config { service_accounts: Some(Arc::new(tokens)), ..Config::default() };
        let secret = json!({"data": {"token": base64::engine::general_purpose::STANDARD.encode(&token)}});
        for (listed, kind, warns) in [("s", "autogenerated", true), ("other", "manual", false)] {
            let account = json!({"metadata": {"uid": "1"}, "secrets": [{"name": listed}]});
            let stored = [("serviceaccounts", "ns", "sa", account), ("secrets", "ns", "s", secret.clone())];
            let objects: Arc<dyn Objects> = Arc::new(Fixed::new(&stored));
            let parts = parts(&[("authorization", &format!("Bearer {token}"))]);
            let (bearer, peer) = (BearerTokens::new(&config, &objects), PeerCertificates::default());
            let found = bearer.authenticate(&parts, &peer).await.expect("valid").expect("ours");
            let key = format!("authentication.k8s.io/legacy-token-{kind}-secret");
            assert_eq!(found.annotations, [(key.as_str(), "s".to_owned())]);
            assert_eq!(found.warning.is_some(), warns);
        }
    }
}
