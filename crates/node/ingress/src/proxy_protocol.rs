//! Parses the header of HAProxy's PROXY protocol, versions 1 and 2, by which a load balancer reports its client.
//!
//! The extensions (TLVs) of version 2 are skipped.

use crate::peek::ParseError;
use std::net::IpAddr;

/// Largest header that is read. Cloud load balancers add less than 200 bytes of extensions.
pub(crate) const BYTES_MAX: usize = 4096;
const V1_SIGNATURE: &[u8] = b"PROXY ";
/// Longest line of version 1, with its CRLF.
const V1_BYTES_MAX: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The signature, the version and command, the family and transport, and the length of the rest.
const V2_FIXED_BYTES: usize = 16;
const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;
const V2_TCP4: u8 = 0x11;
const V2_TCP6: u8 = 0x21;

/// A header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    /// Its length in bytes.
    pub(crate) length: usize,
    /// `None` for the load balancer's health checks, and for clients that did not come by TCP.
    pub(crate) client: Option<IpAddr>,
}

/// Parses the first bytes of a connection.
pub(crate) fn parse(bytes: &[u8]) -> Result<Header, ParseError> {
    if bytes.starts_with(V1_SIGNATURE) {
        version_1(bytes)
    } else if bytes.starts_with(V2_SIGNATURE) {
        version_2(bytes)
    } else if V1_SIGNATURE.starts_with(bytes) || V2_SIGNATURE.starts_with(bytes) {
        Err(ParseError::Incomplete)
    } else {
        Err(ParseError::Invalid)
    }
}

fn version_1(bytes: &[u8]) -> Result<Header, ParseError> {
    let bytes = &bytes[..bytes.len().min(V1_BYTES_MAX)];
    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
        return Err(if bytes.len() < V1_BYTES_MAX { ParseError::Incomplete } else { ParseError::Invalid });
    };
    let line = String::from_utf8_lossy(&bytes[..end]);
    let client = match line.split(' ').collect::<Vec<_>>()[1..] {
        ["UNKNOWN", ..] => None,
        [family @ ("TCP4" | "TCP6"), source, destination, source_port, destination_port] => {
            let address =
                |text: &str| text.parse().ok().filter(|ip: &IpAddr| ip.is_ipv4() == (family == "TCP4"));
            let has_ports = [source_port, destination_port].iter().all(|port| port.parse::<u16>().is_ok());
            let is_valid = has_ports && address(destination).is_some();
            Some(address(source).filter(|_| is_valid).ok_or(ParseError::Invalid)?)
        }
        _ => return Err(ParseError::Invalid),
    };
    Ok(Header { length: end + 2, client })
}

fn version_2(bytes: &[u8]) -> Result<Header, ParseError> {
    let Some(&[command, family, high, low]) = bytes.get(V2_SIGNATURE.len()..V2_FIXED_BYTES) else {
        return Err(ParseError::Incomplete);
    };
    let length = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low]));
    let addresses = bytes.get(V2_FIXED_BYTES..length).ok_or(ParseError::Incomplete)?;
    let client = match (command, family) {
        (V2_PROXY, V2_TCP4) => Some(source::<4>(addresses)?.into()),
        (V2_PROXY, V2_TCP6) => Some(source::<16>(addresses)?.into()),
        (V2_PROXY | V2_LOCAL, _) => None,
        _ => return Err(ParseError::Invalid),
    };
    Ok(Header { length, client })
}

/// The first of two addresses of `N` bytes, which two ports follow.
fn source<const N: usize>(addresses: &[u8]) -> Result<[u8; N], ParseError> {
    addresses.first_chunk().copied().filter(|_| addresses.len() >= 2 * N + 4).ok_or(ParseError::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        [V2_SIGNATURE, &[command, family, 0, u8::try_from(rest.len()).unwrap()], rest].concat()
    }

    #[test]
    fn valid_v1_and_v2_headers_parse_once_complete() {
        let ipv4 = [192, 0, 2, 7, 192, 0, 2, 1, 4, 0, 0, 80];
        let ipv6 = [&[0x20, 0x01, 0x0d, 0xb8][..], &[0; 32]].concat();
        for (header, client) in [
            (b"PROXY TCP4 192.0.2.7 192.0.2.1 1024 80\r\n".to_vec(), "192.0.2.7"),
            (b"PROXY TCP6 2001:db8::7 2001:db8::1 1024 80\r\n".to_vec(), "2001:db8::7"),
            (b"PROXY UNKNOWN\r\n".to_vec(), ""),
            (v2(V2_PROXY, V2_TCP4, &ipv4), "192.0.2.7"),
            (v2(V2_PROXY, V2_TCP4, &[&ipv4[..], &[4, 0, 1, 0]].concat()), "192.0.2.7"),
            (v2(V2_PROXY, V2_TCP6, &ipv6), "2001:db8::"),
            (v2(V2_LOCAL, V2_TCP4, &ipv4), ""),
            (v2(V2_PROXY, 0, &[]), ""),
        ] {
            let expected = Header { length: header.len(), client: client.parse().ok() };
            assert_eq!(parse(&[&header[..], b"GET /\r\n"].concat()), Ok(expected), "{header:?}");
            for length in 0..header.len() {
                assert_eq!(parse(&header[..length]), Err(ParseError::Incomplete), "{header:?} {length}");
            }
        }
    }

    #[test]
    fn invalid_v1_and_v2_headers_are_rejected() {
        for header in [
            b"POST / HTTP/1.1\r\n".to_vec(),
            b"PROXY \r\n".to_vec(),
            b"PROXY TCP4 2001:db8::7 192.0.2.1 1024 80\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.7 192.0.2.1 1024 65536\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.7 192.0.2.1 1024\r\n".to_vec(),
            [&b"PROXY UNKNOWN"[..], &[b' '; 100], b"\r\n"].concat(),
            v2(V2_PROXY, V2_TCP4, &[192, 0, 2, 7]),
            v2(0x31, V2_TCP4, &[0; 12]),
        ] {
            assert_eq!(parse(&header), Err(ParseError::Invalid), "{header:?}");
        }
    }
}
