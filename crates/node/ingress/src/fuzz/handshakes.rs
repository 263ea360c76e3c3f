//! Fuzzes what precedes the payload of a connection: the PROXY protocol header and the TLS ClientHello.

use crate::client_hello;
use crate::peek::ParseError;
use crate::proxy_protocol;
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use std::fmt::Debug;
use std::net::IpAddr;

const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Parses ever more of `data`, as it would arrive. The first result other than `Incomplete` must be final. Returns it
/// with the number of bytes that it took, which is exact up to 512.
fn as_it_arrives<T: PartialEq + Debug>(
    data: &[u8],
    parse: fn(&[u8]) -> Result<T, ParseError>,
) -> Option<(T, usize)> {
    let (whole, mut needed) = (parse(data), None);
    for length in (0..data.len()).filter(|length| *length <= 512 || length % 61 == 0) {
        let part = parse(&data[..length]);
        if needed.is_some() || part != Err(ParseError::Incomplete) {
            assert_eq!(part, whole, "after {length} bytes");
            needed = needed.or(Some(length));
        }
    }
    Some((whole.ok()?, needed.unwrap_or(data.len())))
}

pub(super) fn proxy_header(data: &[u8]) {
    let Some((header, needed)) = as_it_arrives(data, proxy_protocol::parse) else { return };
    assert!(
        header.length == needed || (513..needed).contains(&header.length),
        "{header:?} after {needed} bytes"
    );
    let bytes = &data[..header.length];
    let client: Option<IpAddr> = match bytes.strip_prefix(V2_SIGNATURE) {
        Some([command, family, high, low, rest @ ..]) => {
            assert_eq!((command >> 4, rest.len()), (2, usize::from(u16::from_be_bytes([*high, *low]))));
            match (command & 0xf, family) {
                (1, 0x11) => rest.first_chunk::<4>().map(|ip| (*ip).into()),
                (1, 0x21) => rest.first_chunk::<16>().map(|ip| (*ip).into()),
                _ => None,
            }
        }
        _ => {
            let text = String::from_utf8_lossy(bytes);
            let (line, rest) = text.split_once("\r\n").expect("a line");
            assert!(rest.is_empty() && bytes.len() <= 107, "{text:?}");
            let addresses = line.strip_prefix("PROXY TCP4 ").or_else(|| line.strip_prefix("PROXY TCP6 "));
            addresses.and_then(|addresses| addresses.split(' ').next()?.parse().ok())
        }
    };
    assert_eq!(header.client, client);
}

pub(super) fn proxy_header_seeds() -> Vec<Vec<u8>> {
    let ipv4 = [192, 0, 2, 7, 192, 0, 2, 1, 4, 0, 0, 80];
    let headers = [
        b"PROXY TCP4 192.0.2.7 192.0.2.1 1024 80\r\n".to_vec(),
        b"PROXY TCP6 2001:db8::7 ::ffff:192.0.2.1 1024 443\r\n".to_vec(),
        b"PROXY UNKNOWN anything\r\n".to_vec(),
        [V2_SIGNATURE, &[0x21, 0x11, 0, 16], &ipv4, &[4, 0, 1, 0]].concat(),
        [V2_SIGNATURE, &[0x21, 0x21, 0, 36], &[0x20; 36]].concat(),
        [V2_SIGNATURE, &[0x20, 0, 0, 0]].concat(),
    ];
    headers.iter().map(|header| [&header[..], b"GET /\r\n"].concat()).collect()
}

/// The server name that rustls reads, empty if there is none. `None` unless it accepts the ClientHello.
fn rustls_name(mut data: &[u8]) -> Option<String> {
    let mut acceptor = Acceptor::default();
    loop {
        acceptor.read_tls(&mut data).ok().filter(|read| *read > 0)?;
        if let Some(accepted) = acceptor.accept().ok()? {
            let hello = accepted.client_hello();
            return Some(hello.server_name().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase());
        }
    }
}

/// The name selects the route, and rustls then selects the certificate, so they must agree.
pub(super) fn hello(data: &[u8]) {
    let ours = as_it_arrives(data, client_hello::server_name).map(|(name, _)| name);
    match (ours, rustls_name(data)) {
        (_, None) => {}
        // rustls ignores an IP address, and kinds of names that it does not know.
        (None, Some(theirs)) => assert_eq!(theirs, ""),
        (Some(ours), Some(theirs)) => {
            let is_address = matches!(ServerName::try_from(ours.as_str()), Ok(ServerName::IpAddress(_)));
            assert!(
                ours == theirs || is_address && theirs.is_empty(),
                "{ours:?}, but rustls reads {theirs:?}"
            );
        }
    }
}

/// Bytes that follow their length, which has `width` bytes.
fn vector(width: usize, bytes: &[u8]) -> Vec<u8> {
    [&bytes.len().to_be_bytes()[size_of::<usize>() - width..], bytes].concat()
}

fn client_hello_for(name: Option<&str>, record_bytes: usize) -> Vec<u8> {
    let extension = |kind: u8, content: Vec<u8>| [vec![0, kind], vector(2, &content)].concat();
    let names = name.map(|name| vector(2, &[vec![0], vector(2, name.as_bytes())].concat()));
    // Signature algorithms, the server name, ALPN and the supported versions.
    let extensions = [
        extension(13, vector(2, &[4, 3])),
        names.map(|names| extension(0, names)).unwrap_or_default(),
        extension(16, vector(2, &vector(1, b"h2"))),
        extension(43, vector(1, &[3, 4, 3, 3])),
    ];
    let (session, suites, compression) = (vector(1, &[7; 8]), vector(2, &[0x13, 1]), vector(1, &[0]));
    let hello = [vec![3; 2 + 32], session, suites, compression, vector(2, &extensions.concat())].concat();
    let message = [vec![1], vector(3, &hello)].concat();
    message
        .chunks(record_bytes)
        .flat_map(|fragment| [vec![0x16, 3, 1], vector(2, fragment)].concat())
        .collect()
}

pub(super) fn hello_seeds() -> Vec<Vec<u8>> {
    let names = [Some("db.example.com"), Some("DB.example.com."), Some("192.0.2.1"), None];
    names
        .into_iter()
        .flat_map(|name| [512, 24].map(|record_bytes| client_hello_for(name, record_bytes)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rustls_accepts_the_seeds() {
        let names: Vec<_> = hello_seeds().iter().map(|seed| rustls_name(seed).unwrap()).collect();
        assert_eq!(names, [["db.example.com"; 4], [""; 4]].concat());
    }
}
