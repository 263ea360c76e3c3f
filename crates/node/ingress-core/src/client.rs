//! The client of a request, and the `X-Forwarded-*` headers that describe it to the backend.
//!
//! What a request says about its client counts only if the connection comes from a trusted proxy. The client is then the
//! last address of `X-Forwarded-For` that is not itself a trusted proxy, since the client can write all before that.
//! `X-Forwarded-Host` never counts: most load balancers pass on whatever the client sent.

use crate::matching::Fields;
use crate::ports::Port;
use http::header::HOST;
use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_SCHEME: HeaderName = HeaderName::from_static("x-forwarded-scheme");
const SCHEME: HeaderName = HeaderName::from_static("x-scheme");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The client of a request and its connection.
#[derive(Debug, Clone)]
pub struct Client {
    address: IpAddr,
    address_text: HeaderValue,
    https: bool,
    port: u16,
    port_text: HeaderValue,
    /// All trusted proxies, if the connection comes from one.
    proxies: Option<Arc<[IpNet]>>,
    via_trusted_proxy: bool,
    /// Its address, if neither NAT nor a proxy in the cluster can have replaced that.
    pub source: Option<IpAddr>,
    /// Whether the connection uses TLS.
    pub secure: bool,
    /// The server name of the TLS handshake, in lower case; empty if there is none.
    pub server_name: String,
    /// The port of the connection.
    pub to_port: Port,
}

fn text(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an address is plain text")
}

/// Visits the items of a comma-separated header.
fn items(headers: &dyn Fields, name: &HeaderName, mut visit: impl FnMut(&str)) {
    headers.each(name, &mut |line| {
        for item in line.split(|byte| *byte == b',') {
            visit(std::str::from_utf8(item.trim_ascii()).unwrap_or_default());
        }
    });
}

impl Client {
    /// A client at `address` that came to `to_port`.
    #[must_use]
    pub fn new(address: IpAddr, to_port: impl Into<Port>, secure: bool) -> Self {
        let (address, to_port) = (address.to_canonical(), to_port.into());
        Self {
            address,
            address_text: text(address),
            https: secure,
            port: to_port.number,
            port_text: to_port.number.into(),
            proxies: None,
            via_trusted_proxy: false,
            source: None,
            secure,
            server_name: String::new(),
            to_port,
        }
    }

    /// Believes the headers of its requests if its [`source`](Self::source) is one of the `proxies`.
    pub fn trust(&mut self, proxies: &Arc<[IpNet]>) {
        let is_proxy = self.source.is_some_and(|ip| proxies.iter().any(|range| range.contains(&ip)));
        self.proxies = is_proxy.then(|| proxies.clone());
        self.via_trusted_proxy = is_proxy;
    }

    /// Whether its connection comes from a trusted proxy.
    pub(crate) fn is_via_trusted_proxy(&self) -> bool {
        self.via_trusted_proxy
    }

    /// The client on whose behalf a trusted proxy sends a request. `None` if this is no trusted proxy.
    #[must_use]
    pub fn forwarded(&self, headers: &dyn Fields) -> Option<Self> {
        let proxies = self.proxies.as_ref()?;
        let mut client = Self { proxies: None, ..self.clone() };
        let mut is_first = true;
        items(headers, &FORWARDED_FOR, |item| {
            let ip = item.parse().ok().or_else(|| item.parse().ok().map(|at: SocketAddr| at.ip()));
            let ip = ip.map(|ip| ip.to_canonical());
            // An item that is no address makes the source unknown. It must not pass for the proxy's own.
            if is_first || !ip.is_some_and(|ip| proxies.iter().any(|range| range.contains(&ip))) {
                client.source = ip;
            }
            is_first = false;
        });
        if let Some(source) = client.source {
            (client.address, client.address_text) = (source, text(source));
        }
        items(headers, &FORWARDED_PROTO, |item| {
            client.https = item.eq_ignore_ascii_case("https") || item.eq_ignore_ascii_case("wss");
        });
        if client.https != self.https {
            client.port = if client.https { 443 } else { 80 };
        }
        items(headers, &FORWARDED_PORT, |item| client.port = item.parse().unwrap_or(client.port));
        client.port_text = client.port.into();
        Some(client)
    }

    /// Its address, or else that of the node that passed its connection on.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Whether it asked for an `https` URL, here or at a trusted proxy.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.https
    }

    /// The port that it connected to, here or at a trusted proxy.
    #[must_use]
    pub fn public_port(&self) -> u16 {
        self.port
    }

    fn fields(&self) -> [(HeaderName, HeaderValue); 6] {
        let scheme = HeaderValue::from_static(if self.https { "https" } else { "http" });
        [
            (FORWARDED_FOR, self.address_text.clone()),
            (REAL_IP, self.address_text.clone()),
            (FORWARDED_PORT, self.port_text.clone()),
            (FORWARDED_PROTO, scheme.clone()),
            (FORWARDED_SCHEME, scheme.clone()),
            (SCHEME, scheme),
        ]
    }

    /// The headers that describe the client to the backend, except the host, as HTTP/1 header lines.
    #[must_use]
    pub fn announcement(&self) -> Vec<u8> {
        let mut lines = Vec::with_capacity(160);
        for (name, value) in self.fields() {
            let mut before = b'-';
            for byte in name.as_str().bytes() {
                lines.push(if before == b'-' { byte.to_ascii_uppercase() } else { byte });
                before = byte;
            }
            for part in [&b": "[..], value.as_bytes(), b"\r\n"] {
                lines.extend_from_slice(part);
            }
        }
        lines
    }

    /// Sets the headers that describe the client to the backend, in place of those that the request has.
    pub fn announce(&self, headers: &mut HeaderMap) {
        for (name, value) in self.fields() {
            headers.insert(name, value);
        }
        match headers.get(HOST).cloned() {
            Some(host) => headers.insert(FORWARDED_HOST, host),
            None => headers.remove(FORWARDED_HOST),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forwarded(source: Option<&str>, fields: &[(&str, &str)]) -> Option<Client> {
        let mut peer = Client::new([10, 0, 0, 1].into(), 80, false);
        peer.source = source.map(|ip| ip.parse().unwrap());
        peer.trust(&Arc::from(["10.0.0.0/8".parse::<IpNet>().unwrap()]));
        let field = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        peer.forwarded(&fields.iter().map(field).collect::<HeaderMap>())
    }

    #[test]
    fn forwarded_headers_from_untrusted_or_unknown_sources_are_ignored() {
        for source in [None, Some("192.0.2.1")] {
            assert!(forwarded(source, &[("x-forwarded-for", "192.0.2.9")]).is_none(), "{source:?}");
        }
    }

    #[test]
    fn the_last_untrusted_address_is_the_client() {
        for (lines, want) in [
            (&[][..], Some("10.0.0.1")),
            (&["192.0.2.1"], Some("192.0.2.1")),
            (&["192.0.2.9, 192.0.2.1, 10.1.1.1"], Some("192.0.2.1")),
            (&["10.9.9.9", "192.0.2.1:4711"], Some("192.0.2.1")),
            (&["junk, [2001:db8::1]:4711"], Some("2001:db8::1")),
            (&["10.2.2.2, 10.1.1.1"], Some("10.2.2.2")),
            (&["192.0.2.9, unknown, 10.1.1.1"], None),
        ] {
            let fields: Vec<_> = lines.iter().map(|line| ("x-forwarded-for", *line)).collect();
            let source = forwarded(Some("10.0.0.1"), &fields).unwrap().source;
            assert_eq!(source, want.map(|ip| ip.parse().unwrap()), "{lines:?}");
        }
    }

    #[test]
    fn scheme_and_port_come_from_forwarded_headers() {
        for (fields, want) in [
            (&[][..], (false, 80)),
            (&[("x-forwarded-proto", "https")], (true, 443)),
            (&[("x-forwarded-proto", "https"), ("x-forwarded-port", "8443")], (true, 8443)),
            (&[("x-forwarded-proto", "https, http"), ("x-forwarded-port", "x")], (false, 80)),
        ] {
            let client = forwarded(Some("10.0.0.1"), fields).unwrap();
            assert_eq!((client.is_https(), client.public_port()), want, "{fields:?}");
        }
    }
}
