//! Writes a host and a port as they appear in a URL. As for Go's `net.JoinHostPort`, a host with a colon is taken for
//! an IPv6 address.

use std::borrow::Cow;
use std::fmt::Display;

/// The host, in brackets if it is an IPv6 address.
pub fn bracketed(host: &str) -> Cow<'_, str> {
    if host.contains(':') { format!("[{host}]").into() } else { host.into() }
}

/// `HOST:PORT`, or `[HOST]:PORT` for an IPv6 address.
pub fn join(host: &str, port: impl Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ipv6_addresses_get_brackets() {
        for (host, want) in [("example.com", "example.com"), ("192.0.2.1", "192.0.2.1"), ("::1", "[::1]")] {
            assert_eq!(bracketed(host), want);
            assert_eq!(join(host, 443), format!("{want}:443"));
        }
    }
}
