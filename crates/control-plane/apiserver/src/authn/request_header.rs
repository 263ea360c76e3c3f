//! Front-proxy (request header) authentication.
//!
//! The headers are trusted only on connections with a client certificate signed by the front-proxy CA. Otherwise they
//! are ignored, and they never reach an extension API server unchecked.
//!
//! Unlike upstream, `X-Remote-Uid` is read by default, so that extension API servers get the user's UID. A front proxy
//! must therefore remove that header from its clients' requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use http::{HeaderMap, HeaderName};
use isopod_api::identity::{GROUP_UNAUTHENTICATED, USER_ANONYMOUS, UserInfo};
use isopod_client::Clock;
use isopod_component_server::query::percent_decode;
use isopod_pki::tls::ClientTrust;

use super::groups::with_authenticated_group;
use super::x509::Verifier;
use crate::layers::{Authenticated, AuthenticationError, Authenticator, PeerCertificates};

/// The names of front-proxy identity headers. For the username and UID the first header present wins; groups and extras
/// are merged from all.
#[derive(Debug, Clone)]
pub struct IdentityHeaders {
    /// Headers for the username.
    pub username: Vec<String>,
    /// Headers for the UID.
    pub uid: Vec<String>,
    /// Headers for groups, one group per value.
    pub group: Vec<String>,
    /// Prefixes of the headers for extras.
    pub extra_prefix: Vec<String>,
}

impl Default for IdentityHeaders {
    fn default() -> Self {
        let one = |name: &str| vec![name.to_owned()];
        Self {
            username: one("X-Remote-User"),
            uid: one("X-Remote-Uid"),
            group: one("X-Remote-Group"),
            extra_prefix: one("X-Remote-Extra-"),
        }
    }
}

impl IdentityHeaders {
    /// Whether a header is one of these.
    pub(crate) fn includes(&self, header: &HeaderName) -> bool {
        let header = header.as_str();
        let mut names = [&self.username, &self.uid, &self.group].into_iter().flatten();
        let begins = |prefix: &String| {
            let prefix = prefix.trim();
            let start = header.get(..prefix.len());
            !prefix.is_empty() && start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
        };
        names.any(|name| header.eq_ignore_ascii_case(name.trim())) || self.extra_prefix.iter().any(begins)
    }
}

/// Front-proxy authentication by `X-Remote-*` or the configured headers.
pub(super) struct RequestHeader {
    verifier: Verifier,
    names: Vec<String>,
    headers: IdentityHeaders,
}

impl RequestHeader {
    pub(super) fn new(
        trust: Arc<ClientTrust>,
        names: Vec<String>,
        headers: IdentityHeaders,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { verifier: Verifier::new(trust, clock), names, headers }
    }
}

#[async_trait]
impl Authenticator for RequestHeader {
    fn name(&self) -> &'static str {
        "requestheader"
    }

    async fn authenticate(
        &self,
        parts: &http::request::Parts,
        peer: &PeerCertificates,
    ) -> Result<Option<Authenticated>, AuthenticationError> {
        let name = first(&parts.headers, &self.headers.username);
        if peer.0.is_empty() || name.is_empty() {
            return Ok(None);
        }
        // An ordinary client's certificate is not an error here: the next authenticator looks at it.
        let Ok(subject) = self.verifier.verify(&peer.0) else { return Ok(None) };
        if !self.names.is_empty() && !self.names.contains(&subject.common_name) {
            return Err(AuthenticationError::new(format!(
                "x509: {:?} is not a trusted front proxy",
                subject.common_name
            )));
        }
        let mut groups = all(&parts.headers, &self.headers.group);
        if name == USER_ANONYMOUS && !groups.iter().any(|group| group == GROUP_UNAUTHENTICATED) {
            groups.push(GROUP_UNAUTHENTICATED.to_owned());
        }
        let uid = first(&parts.headers, &self.headers.uid);
        let extra = extra(&parts.headers, &self.headers.extra_prefix);
        Ok(Some(with_authenticated_group(UserInfo { name, uid, groups, extra }).into()))
    }
}

/// Names may be any UTF-8, as upstream sends them.
fn text(value: &http::HeaderValue) -> Option<&str> {
    std::str::from_utf8(value.as_bytes()).ok().filter(|text| !text.is_empty())
}

fn first(headers: &HeaderMap, names: &[String]) -> String {
    let found = names.iter().find_map(|name| headers.get(name.as_str()).and_then(text));
    found.unwrap_or_default().to_owned()
}

fn all(headers: &HeaderMap, names: &[String]) -> Vec<String> {
    let values = names.iter().flat_map(|name| headers.get_all(name.as_str()));
    values.filter_map(text).map(str::to_owned).collect()
}

/// Headers that begin with one of `prefixes`, by the rest of their names (lower case, percent-decoded).
fn extra(headers: &HeaderMap, prefixes: &[String]) -> BTreeMap<String, Vec<String>> {
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for prefix in prefixes.iter().map(|prefix| prefix.to_lowercase()) {
        for (name, value) in headers {
            if let (Some(key), Some(value)) = (name.as_str().strip_prefix(&*prefix), text(value)) {
                extra.entry(percent_decode(key).to_lowercase()).or_default().push(value.to_owned());
            }
        }
    }
    extra
}

#[cfg(test)]
mod tests {
    use isopod_client::ManualClock;
    use isopod_pki::tls::certificates;

    use super::*;
    use crate::authn::tests_support::{parts, pki};

    #[tokio::test]
    async fn identity_headers_are_trusted_only_from_the_front_proxy() {
        let (pki, now) = pki();
        let clock = Arc::new(ManualClock::new(now));
        let names = vec!["front-proxy-client".to_owned()];
        let authenticator = RequestHeader::new(
            Arc::new(ClientTrust::new(pki.front_proxy_ca.certificate_pem()).expect("a CA")),
            names,
            IdentityHeaders::default(),
            clock,
        );
        let parts =
            parts(&[("x-remote-user", "jane"), ("x-remote-group", "devs"), ("x-remote-extra-a%2fb", "c")]);
        let peer = |pem: &str| PeerCertificates(certificates(pem).expect("chain").into());
        let proxy = peer(&pki.front_proxy_client.certificate_pem);
        let user = authenticator.authenticate(&parts, &proxy).await.expect("trusted").expect("named").user;
        assert_eq!(user.name, "jane");
        assert_eq!(user.groups, ["devs", "system:authenticated"]);
        assert_eq!(user.extra["a/b"], ["c"]);
        let client = peer(&pki.admin.certificate_pem);
        assert!(authenticator.authenticate(&parts, &client).await.expect("no error").is_none());
        let nobody = PeerCertificates::default();
        assert!(authenticator.authenticate(&parts, &nobody).await.expect("no error").is_none());
    }
}
