//! Which of a client's headers reach a backend, an auth service or a mirror.
//!
//! CGI, PHP and WSGI turn header names into variables, so `X_Real_Ip` and `X.Real.Ip` are other spellings of
//! `X-Real-Ip` there. Like nginx, an Ingress drops all such names by default. Gateway API routes pass them on, as Envoy
//! does, since gRPC metadata has them. No rule passes on another spelling of a header that the proxy is responsible for.
//!
//! Headers that describe the client, including `X-Original-Forwarded-For`, are removed unless the proxy sets them,
//! since a client could otherwise forge its address or certificate.

use crate::client::Client;
use http::{HeaderMap, HeaderName};

/// Which header names a rule passes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderNames {
    /// Those with only letters, digits and hyphens.
    Plain,
    /// All valid names.
    Any,
}

/// Whose value of a protected header is passed on.
#[derive(Clone, Copy)]
enum Sender {
    Nobody,
    TrustedProxy,
    Anybody,
}

const PROTECTED: [(&str, Sender); 25] = [
    // The proxy sets these.
    ("x-forwarded-for", Sender::Nobody),
    ("x-forwarded-host", Sender::Nobody),
    ("x-forwarded-port", Sender::Nobody),
    ("x-forwarded-proto", Sender::Nobody),
    ("x-forwarded-scheme", Sender::Nobody),
    ("x-real-ip", Sender::Nobody),
    ("x-scheme", Sender::Nobody),
    // Behind ingress-nginx, these hold what the load balancer sent.
    ("x-original-forwarded-for", Sender::Nobody),
    ("x-original-forwarded-host", Sender::Nobody),
    // As the variable `HTTP_PROXY`, it redirects a backend's own requests (httpoxy, CVE-2016-5385).
    ("proxy", Sender::Nobody),
    // Rack, Spring and gunicorn take the address, scheme or base path from these.
    ("forwarded", Sender::TrustedProxy),
    ("x-forwarded-prefix", Sender::TrustedProxy),
    ("x-forwarded-protocol", Sender::TrustedProxy),
    ("x-forwarded-ssl", Sender::TrustedProxy),
    // A verified client certificate, as ingress-nginx, Envoy, Traefik and RFC 9440 report it.
    ("ssl-client-cert", Sender::TrustedProxy),
    ("ssl-client-issuer-dn", Sender::TrustedProxy),
    ("ssl-client-subject-dn", Sender::TrustedProxy),
    ("ssl-client-verify", Sender::TrustedProxy),
    ("x-forwarded-client-cert", Sender::TrustedProxy),
    ("x-forwarded-tls-client-cert", Sender::TrustedProxy),
    ("x-forwarded-tls-client-cert-info", Sender::TrustedProxy),
    ("client-cert", Sender::TrustedProxy),
    ("client-cert-chain", Sender::TrustedProxy),
    // In another spelling, these would make a backend read a different body than the proxy did.
    ("content-length", Sender::Anybody),
    ("transfer-encoding", Sender::Anybody),
];

/// Whether a name has only letters, digits and hyphens.
#[must_use]
pub fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Whether two names are equal but for case and separators.
fn is_spelling(name: &str, other: &str) -> bool {
    let fold = |byte: u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_lowercase() } else { b'-' };
    name.len() == other.len() && name.bytes().map(fold).eq(other.bytes().map(fold))
}

/// Whether a header of this client is dropped under every rule.
#[must_use]
pub fn is_reserved(name: &str, client: &Client) -> bool {
    let protected = PROTECTED.iter().find(|(protected, _)| is_spelling(name, protected));
    protected.is_some_and(|(_, sender)| match sender {
        Sender::Nobody => true,
        Sender::TrustedProxy => !client.is_via_trusted_proxy() || !is_plain(name),
        Sender::Anybody => !is_plain(name),
    })
}

/// Removes the headers of a request that are reserved, or whose names the rule does not pass on.
pub fn remove_untrusted(headers: &mut HeaderMap, names: HeaderNames, client: &Client) {
    remove_if(headers, |name| names == HeaderNames::Plain && !is_plain(name) || is_reserved(name, client));
}

/// Removes a header in all its spellings.
pub fn remove_spellings(headers: &mut HeaderMap, name: &str) {
    remove_if(headers, |other| is_spelling(name, other));
}

fn remove_if(headers: &mut HeaderMap, is_removed: impl Fn(&str) -> bool) {
    let removed: Vec<HeaderName> = headers.keys().filter(|name| is_removed(name.as_str())).cloned().collect();
    for name in removed {
        headers.remove(name);
    }
}
