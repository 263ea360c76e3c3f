//! Validation of numbers, percentages and other formats that several kinds share.

use std::net::IpAddr;

use isopod_api::Value;
use isopod_api::field::Error;
use isopod_api::names;

use super::check::{Cursor, NOT_NEGATIVE};

/// A non-negative integer or percentage.
pub(super) fn int_or_percent(bound: &Cursor<'_>) {
    match bound.value() {
        Value::Null => {}
        Value::String(text) => names::is_percent(text).into_iter().for_each(|message| bound.invalid(message)),
        other if other.as_i64().is_some_and(|n| n < 0) => bound.invalid(NOT_NEGATIVE),
        _ => {}
    }
}

/// A percentage must not exceed 100.
pub(super) fn at_most_all(bound: &Cursor<'_>) {
    if percent(bound).is_some_and(|p| p > 100) {
        bound.invalid("must not be greater than 100%");
    }
}

fn percent(bound: &Cursor<'_>) -> Option<i64> {
    bound.str().strip_suffix('%')?.parse().ok()
}

/// The integer or percentage; zero if absent.
pub(super) fn amount(bound: &Cursor<'_>) -> i64 {
    bound.int().or_else(|| percent(bound)).unwrap_or(0)
}

/// Validates an IP address that other hosts can reach: not loopback or link-local.
pub(super) fn reachable_ip(text: &str) -> Vec<String> {
    let malformed = super::ip::ip_address(text);
    let Some(ip) = text.parse::<IpAddr>().ok().filter(|_| malformed.is_empty()) else { return malformed };
    let (link_local, link_multicast) = match ip {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.segments()[0] & 0xffc0 == 0xfe80, v6.segments()[0] == 0xff02),
    };
    let faults = [
        (ip.is_unspecified(), format!("may not be unspecified ({text})")),
        (ip.is_loopback(), "may not be in the loopback range (127.0.0.0/8, ::1/128)".to_owned()),
        (link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)".to_owned()),
        (link_multicast, "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".to_owned()),
    ];
    faults.into_iter().filter(|(wrong, _)| *wrong).map(|(_, message)| message).collect()
}

/// A domain, a slash and a path: `example.com/controller`.
pub(super) fn domain_prefixed_path(text: &str) -> Vec<String> {
    let Some((domain, path)) = text.split_once('/').filter(|(d, p)| !d.is_empty() && !p.is_empty()) else {
        return vec![r#"must be a domain-prefixed path (such as "acme.io/foo")"#.to_owned()];
    };
    let mut faults: Vec<String> =
        names::is_dns1123_subdomain(domain).into_iter().map(|m| format!("prefix part {m}")).collect();
    if path.bytes().any(|b| !(b.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/%".contains(&b))) {
        faults.push(format!(
            "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+'): {path:?}"
        ));
    }
    faults
}

/// Maximum length of a driver name.
const DRIVER_BYTES_MAX: usize = 63;

/// The name of a CSI or DRA driver: a case-insensitive DNS subdomain.
pub(super) fn driver_name(name: &Cursor<'_>) {
    let text = name.str();
    if text.is_empty() {
        name.required("");
    }
    if text.len() > DRIVER_BYTES_MAX {
        name.report(Error::too_long(&name.path(), DRIVER_BYTES_MAX));
    }
    names::is_dns1123_subdomain(&text.to_lowercase()).into_iter().for_each(|why| name.invalid_as(text, why));
}

/// The number must be positive if set.
pub(super) fn positive(number: &Cursor<'_>) {
    if number.int().is_some_and(|n| n <= 0) {
        number.invalid("must be greater than 0");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_purpose_ips_and_unprefixed_paths_are_refused() {
        assert_eq!(reachable_ip("10.0.0.1"), Vec::<String>::new());
        for ip in [
            "127.0.0.1",
            "0.0.0.0",
            "::1",
            "169.254.0.1",
            "fe80::1",
            "224.0.0.1",
            "ff02::1",
            "::ffff:127.0.0.1",
            "x",
        ] {
            assert_eq!(reachable_ip(ip).len(), 1, "{ip}");
        }
        assert!(domain_prefixed_path("a.b/c").is_empty() && !domain_prefixed_path("a.b").is_empty());
    }
}
