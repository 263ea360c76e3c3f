//! Name constraints (RFC 5280, section 4.2.1.10). As in Go, they apply to the alternative names of every certificate
//! below the CA, and not to subjects.

use std::net::IpAddr;

use super::names::{DNS, EMAIL, IP, URI, ascii, is_domain, mailbox, uri_host};
use super::{AlternativeNames, Certificate, X509Error};
use crate::der::{Reader, SEQUENCE};

/// Bounds the product of names and constraints in one chain.
const COMPARISONS_MAX: usize = 250_000;

pub(super) struct NameConstraints<'a> {
    permitted: Subtrees<'a>,
    excluded: Subtrees<'a>,
    /// Whether some are on other types of names, such as directory names.
    pub(super) has_unknown_types: bool,
}

#[derive(Default)]
struct Subtrees<'a> {
    domains: Vec<&'a str>,
    /// Addresses, each followed by its mask.
    networks: Vec<&'a [u8]>,
    emails: Vec<&'a str>,
    uri_hosts: Vec<&'a str>,
    has_unknown_types: bool,
}

impl<'a> Subtrees<'a> {
    fn parse(mut list: Reader<'a>) -> Option<Self> {
        let is_subtree =
            |domain: &str| domain != "." && is_domain(domain.strip_prefix('.').unwrap_or(domain));
        let is_mail =
            |text: &str| if text.contains('@') { mailbox(text).is_some() } else { is_subtree(text) };
        let is_host = |text: &str| is_subtree(text) && text.parse::<IpAddr>().is_err();
        let mut all = Self::default();
        while !list.is_empty() {
            match list.nested(SEQUENCE)?.any()? {
                (DNS, value) => all.domains.push(ascii(value).filter(|text| is_subtree(text))?),
                (EMAIL, value) => all.emails.push(ascii(value).filter(|text| is_mail(text))?),
                (URI, value) => all.uri_hosts.push(ascii(value).filter(|text| is_host(text))?),
                (IP, value) if is_network(value) => all.networks.push(value),
                (IP, _) => return None,
                _ => all.has_unknown_types = true,
            }
        }
        Some(all)
    }

    fn count(&self) -> usize {
        self.domains.len() + self.networks.len() + self.emails.len() + self.uri_hosts.len()
    }
}

impl<'a> NameConstraints<'a> {
    pub(super) fn parse(mut value: Reader<'a>) -> Option<Self> {
        let mut fields = value.nested(SEQUENCE)?;
        let (permitted, excluded) = (fields.optional(0xa0)?, fields.optional(0xa1)?);
        if !value.is_empty() || !fields.is_empty() || (permitted.is_empty() && excluded.is_empty()) {
            return None;
        }
        let (permitted, excluded) = (Subtrees::parse(permitted)?, Subtrees::parse(excluded)?);
        Some(Self {
            has_unknown_types: permitted.has_unknown_types || excluded.has_unknown_types,
            permitted,
            excluded,
        })
    }

    /// A name that is not allowed, or that cannot be compared.
    fn violation(&self, names: &AlternativeNames<'_>) -> Option<String> {
        let (yes, no) = (&self.permitted, &self.excluded);
        let allows_domain = |permitted: &[&str], excluded: &[&str], name: &str| {
            is_domain(name)
                && (permitted.is_empty() || permitted.iter().any(|subtree| contains_domain(subtree, name)))
                && !excluded.iter().any(|subtree| overlaps_domain(subtree, name))
        };
        let allows_address = |address: IpAddr| {
            (yes.networks.is_empty() || yes.networks.iter().any(|network| contains_address(network, address)))
                && !no.networks.iter().any(|network| {
                    // The certificate is also valid for the IPv4 address that an IPv6 address maps.
                    contains_address(network, address) || contains_address(network, address.to_canonical())
                })
        };
        let allows_email = |email: &str| {
            let Some((local, domain)) = mailbox(email) else { return false };
            let has = |subtree: &str, is_in: fn(&str, &str) -> bool| match mailbox(subtree) {
                Some((other, at)) => other == local && at.eq_ignore_ascii_case(domain),
                None => is_in(subtree, domain),
            };
            (yes.emails.is_empty() || yes.emails.iter().any(|subtree| has(subtree, contains_domain)))
                && !no.emails.iter().any(|subtree| has(subtree, overlaps_domain))
        };
        let allows_uri = |uri: &str| {
            let is_name = |host: &str| {
                !host.is_empty() && !host.contains([':', '[']) && host.parse::<IpAddr>().is_err()
            };
            uri_host(uri)
                .is_some_and(|host| is_name(host) && allows_domain(&yes.uri_hosts, &no.uri_hosts, host))
        };
        let domain = names.dns_names.iter().find(|name| !allows_domain(&yes.domains, &no.domains, name));
        let email = names.emails.iter().find(|email| !allows_email(email));
        let uri = names.uris.iter().find(|uri| !allows_uri(uri));
        let address = names.addresses.iter().find(|address| !allows_address(**address));
        domain.or(email).or(uri).map(|name| (*name).to_owned()).or_else(|| address.map(IpAddr::to_string))
    }
}

/// Checks a chain, leaf first.
pub(super) fn check(chain: &[&Certificate<'_>]) -> Result<(), X509Error> {
    let mut comparisons = 0;
    for (depth, ca) in chain.iter().enumerate() {
        let Some(constraints) = &ca.extensions.name_constraints else { continue };
        for below in &chain[..depth] {
            comparisons +=
                below.names().len() * (constraints.permitted.count() + constraints.excluded.count());
            if comparisons > COMPARISONS_MAX {
                return Err(X509Error::TooComplex);
            }
            if let Some(name) = constraints.violation(below.names()) {
                return Err(X509Error::NameNotPermitted(name));
            }
        }
    }
    Ok(())
}

fn is_network(value: &[u8]) -> bool {
    let mask = &value[value.len() / 2..];
    let ones = mask.iter().take_while(|byte| **byte == 0xff).count();
    let is_prefix = mask[ones..].split_first().is_none_or(|(partial, rest)| {
        partial.leading_ones() == partial.count_ones() && rest.iter().all(|byte| *byte == 0)
    });
    matches!(value.len(), 8 | 32) && is_prefix
}

fn contains_address(network: &[u8], address: IpAddr) -> bool {
    let octets = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let (base, mask) = network.split_at(network.len() / 2);
    base.len() == octets.len() && base.iter().zip(&octets).zip(mask).all(|((a, b), mask)| (a ^ b) & mask == 0)
}

/// A subtree with a leading dot has only subdomains, and an empty one has every name. Both arguments are ASCII.
fn contains_domain(subtree: &str, name: &str) -> bool {
    let Some(at) = name.len().checked_sub(subtree.len()) else { return false };
    let (before, suffix) = name.split_at(at);
    let is_boundary = before.is_empty() || before.ends_with('.') || subtree.starts_with('.');
    subtree.is_empty() || (is_boundary && suffix.eq_ignore_ascii_case(subtree))
}

/// Also true for a wildcard that stands for the subtree's name among others.
fn overlaps_domain(subtree: &str, name: &str) -> bool {
    let is_sibling = match (subtree.split_once('.'), name.split_once('.')) {
        (Some((_, parent)), Some((first, rest))) => {
            first.starts_with('*') && rest.eq_ignore_ascii_case(parent)
        }
        _ => false,
    };
    is_sibling || contains_domain(subtree, name)
}
