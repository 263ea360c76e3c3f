//! Subject alternative names, and whether they cover a host. The common name never does, as in Go.

use std::net::IpAddr;

use crate::der::{Reader, SEQUENCE};

/// The tags of a GeneralName.
pub(super) const EMAIL: u8 = 0x81;
pub(super) const DNS: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
pub(super) const IP: u8 = 0x87;

/// The subject alternative names of a certificate. Those of other types are ignored.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AlternativeNames<'a> {
    /// DNS names, which may be wildcards.
    pub dns_names: Vec<&'a str>,
    /// IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Email addresses.
    pub emails: Vec<&'a str>,
    /// URIs.
    pub uris: Vec<&'a str>,
}

impl<'a> AlternativeNames<'a> {
    pub(super) fn parse(mut value: Reader<'a>) -> Option<Self> {
        let (mut list, mut names) = (value.nested(SEQUENCE)?, Self::default());
        while !list.is_empty() {
            match list.any()? {
                (EMAIL, name) => names.emails.push(ascii(name)?),
                (DNS, name) => names.dns_names.push(ascii(name)?),
                (URI, name) => names.uris.push(ascii(name).filter(|uri| uri_host(uri).is_some())?),
                (IP, octets) => names.addresses.push(address(octets)?),
                _ => {}
            }
        }
        Some(names)
    }

    pub(super) fn len(&self) -> usize {
        self.dns_names.len() + self.addresses.len() + self.emails.len() + self.uris.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the certificate is valid for a DNS name or an IP address.
    pub fn covers(&self, host: &str) -> bool {
        if let Ok(wanted) = host.parse::<IpAddr>() {
            return self.addresses.iter().any(|listed| listed.to_canonical() == wanted.to_canonical());
        }
        let relative = host.strip_suffix('.').unwrap_or(host);
        let covers = |pattern: &&str| {
            let parent = pattern.strip_prefix("*.");
            if !is_host_name(relative) || !is_host_name(parent.unwrap_or(*pattern)) {
                return !relative.is_empty() && pattern.eq_ignore_ascii_case(host);
            }
            match parent {
                Some(parent) => {
                    relative.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
                }
                None => pattern.eq_ignore_ascii_case(relative),
            }
        };
        self.dns_names.iter().any(covers)
    }
}

pub(crate) fn address(octets: &[u8]) -> Option<IpAddr> {
    match octets.len() {
        4 => <[u8; 4]>::try_from(octets).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(octets).ok().map(IpAddr::from),
        _ => None,
    }
}

pub(super) fn ascii(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

/// Underscores are not allowed, but common.
fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    name.split('.').all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
}

/// Whether a name is empty, or consists of labels that are printable and not empty.
pub(super) fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// The host of a URI without its port, which is empty if it has none. `None` if the URI is invalid.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    if uri.bytes().any(|byte| byte.is_ascii_control()) {
        return None;
    }
    let uri = uri.split(['?', '#']).next()?;
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let rest = match uri.split_once(':') {
        Some((scheme, rest)) if is_scheme(scheme) => rest,
        Some((before, _)) if !before.contains('/') => return None,
        _ => uri,
    };
    let Some(rest) = rest.strip_prefix("//") else { return Some("") };
    let authority = rest.split('/').next()?;
    if authority.bytes().any(|byte| b" \\^`{|}".contains(&byte)) {
        return None;
    }
    let with_port = authority.rsplit('@').next()?;
    let (host, port) =
        with_port.rsplit_once(':').filter(|_| !with_port.ends_with(']')).unwrap_or((with_port, ""));
    let is_valid =
        is_domain(with_port) && !host.contains('%') && port.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then_some(host)
}

/// The unquoted local part and the domain of an email address (RFC 2821, section 4.1.2).
pub(super) fn mailbox(email: &str) -> Option<(Vec<u8>, &str)> {
    let is_quoted = email.starts_with('"');
    let (mut bytes, mut local) = (email.bytes().skip(usize::from(is_quoted)), Vec::new());
    let is_atom = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-/=?^_`{|}~.".contains(&byte);
    loop {
        match bytes.next()? {
            b'\\' => local.push(bytes.next().filter(|byte| !is_quoted || !b"\0\n\r".contains(byte))?),
            b'"' if is_quoted => {
                bytes.next().filter(|byte| *byte == b'@')?;
                break;
            }
            b'@' if !is_quoted => break,
            byte if is_atom(byte) || (is_quoted && !b"\0\t\n\r".contains(&byte)) => local.push(byte),
            _ => return None,
        }
    }
    let domain = email.get(email.len() - bytes.len()..)?;
    let has_atoms = local.split(|byte| *byte == b'.').all(|atom| !atom.is_empty());
    ((is_quoted || has_atoms) && is_domain(domain)).then_some((local, domain))
}
