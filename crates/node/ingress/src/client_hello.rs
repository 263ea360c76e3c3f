//! Reads the server name (SNI) of a TLS ClientHello (RFC 8446, section 4.1.2; RFC 6066, section 3).
//!
//! rustls is not used for this, because it rejects TLS versions that the backend of a passthrough may still accept.

use crate::peek::ParseError;

/// Largest ClientHello that is read. One with post-quantum keys takes 2 KiB.
pub(crate) const BYTES_MAX: usize = 16 * 1024;
/// First byte of a TLS handshake record. No HTTP method starts with it.
pub(crate) const HANDSHAKE_RECORD: u8 = 0x16;
const CLIENT_HELLO: usize = 1;
const SERVER_NAME_EXTENSION: usize = 0;
const HOST_NAME: usize = 0;

/// The bytes that are yet to be parsed.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    /// A big-endian number of `width` bytes.
    fn number(&mut self, width: usize) -> Option<usize> {
        Some(self.take(width)?.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)))
    }

    /// Bytes that follow their length, which has `width` bytes.
    fn vector(&mut self, width: usize) -> Option<Self> {
        let length = self.number(width)?;
        self.take(length).map(Self)
    }
}

/// The server name in the first bytes of a connection, in lower case; empty if the client sent none.
pub(crate) fn server_name(bytes: &[u8]) -> Result<String, ParseError> {
    let (mut records, mut handshake) = (Reader(bytes), Vec::new());
    // A message may be split into several records.
    loop {
        if records.0.first().is_some_and(|kind| *kind != HANDSHAKE_RECORD) {
            return Err(ParseError::Invalid);
        }
        let fragment = records.take(3).and_then(|_| records.vector(2)).ok_or(ParseError::Incomplete)?;
        handshake.extend_from_slice(fragment.0);
        let mut message = Reader(&handshake);
        if message.number(1) != Some(CLIENT_HELLO) {
            return Err(ParseError::Invalid);
        }
        if let Some(hello) = message.vector(3) {
            return name_in(hello).ok_or(ParseError::Invalid);
        }
    }
}

fn name_in(mut hello: Reader<'_>) -> Option<String> {
    // The version and random, the session ID, the cipher suites and the compression methods.
    hello.take(2 + 32)?;
    for width in [1, 2, 1] {
        hello.vector(width)?;
    }
    let mut extensions = if hello.0.is_empty() { hello } else { hello.vector(2)? };
    while !extensions.0.is_empty() {
        let (kind, mut extension) = (extensions.number(2)?, extensions.vector(2)?);
        if kind == SERVER_NAME_EXTENSION {
            let mut names = extension.vector(2)?;
            names.number(1).filter(|kind| *kind == HOST_NAME)?;
            let name = std::str::from_utf8(names.vector(2)?.0).ok()?;
            return Some(name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase());
        }
    }
    Some(String::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{ClientConfig, ClientConnection, RootCertStore};
    use std::sync::Arc;

    /// What rustls sends first, in records of at most `record_bytes`.
    fn hello(name: &'static str, record_bytes: Option<usize>) -> Vec<u8> {
        let builder = ClientConfig::builder_with_provider(isopod_pki::tls::provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let mut config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        config.max_fragment_size = record_bytes;
        let mut connection = ClientConnection::new(Arc::new(config), name.try_into().unwrap()).unwrap();
        let mut bytes = Vec::new();
        while connection.wants_write() {
            connection.write_tls(&mut bytes).unwrap();
        }
        bytes
    }

    #[test]
    fn sni_is_read_once_the_client_hello_is_complete() {
        for (name, record_bytes, expected) in [
            ("DB.example.com", None, "db.example.com"),
            ("db.example.com", Some(32), "db.example.com"),
            ("192.0.2.1", None, ""),
        ] {
            let bytes = hello(name, record_bytes);
            assert_eq!(server_name(&bytes).as_deref(), Ok(expected));
            for length in 0..bytes.len() {
                assert_eq!(server_name(&bytes[..length]), Err(ParseError::Incomplete), "{name} {length}");
            }
        }
    }

    #[test]
    fn input_that_is_not_a_valid_client_hello_is_rejected() {
        let (empty_record, server_hello) = (b"\x16\x03\x01\x00\x00", b"\x16\x03\x01\x00\x01\x02");
        let truncated = b"\x16\x03\x01\x00\x06\x01\x00\x00\x02\x03\x03";
        for bytes in [&b"GET / HTTP/1.1\r\n"[..], empty_record, server_hello, truncated] {
            assert_eq!(server_name(bytes), Err(ParseError::Invalid), "{bytes:?}");
        }
    }
}
