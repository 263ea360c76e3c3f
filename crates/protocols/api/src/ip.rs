//! Reads the IP addresses and CIDRs in API objects, as upstream's `ParseIPSloppy` and `ParseCIDRSloppy` do.
//!
//! Objects that were stored before strict validation, or while `StrictIPCIDRValidation` is off, may hold numbers with
//! leading zeros, which are decimal and never octal, and IPv4-mapped addresses, which are IPv4. All components must
//! read these alike, or a range could admit other clients than validation saw.

use std::borrow::Cow;
use std::net::IpAddr;

use ipnet::IpNet;

/// The bits that precede the IPv4 address in an IPv4-mapped one.
const MAPPED_PREFIX_BITS: u8 = 96;

/// Parses an address.
pub fn parse(text: &str) -> Option<IpAddr> {
    parse_mapped(text).map(|ip| ip.to_canonical())
}

/// Parses a CIDR, and clears the bits after its prefix.
pub fn parse_cidr(text: &str) -> Option<IpNet> {
    parse_with_prefix(text).map(|net| net.trunc())
}

/// Parses an address with a prefix length, such as `192.0.2.5/24`.
pub fn parse_with_prefix(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    let address = parse_mapped(address)?;
    let length: u8 = length.parse().ok().filter(|_| !length.starts_with('+'))?;
    match (address, address.to_canonical(), length.checked_sub(MAPPED_PREFIX_BITS)) {
        (IpAddr::V6(_), v4 @ IpAddr::V4(_), Some(length)) => IpNet::new(v4, length).ok(),
        _ => IpNet::new(address, length).ok(),
    }
}

/// Whether this is an IPv6 address or CIDR.
pub fn is_ipv6(text: &str) -> bool {
    parse(text).or_else(|| parse_cidr(text).map(|net| net.addr())).is_some_and(|ip| ip.is_ipv6())
}

/// The address without leading zeros, for programs that would refuse them or read them as octal. Any other text is
/// returned as it is.
pub fn without_leading_zeros(text: &str) -> Cow<'_, str> {
    match parse(text) {
        Some(ip) if text.parse::<IpAddr>().is_err() => ip.to_string().into(),
        _ => text.into(),
    }
}

/// Parses an address, and leaves an IPv4-mapped one in IPv6.
fn parse_mapped(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| {
        let mut trimmed = String::new();
        for mut number in text.split_inclusive(['.', ':']) {
            while number.starts_with('0') && number.as_bytes().get(1).is_some_and(u8::is_ascii_hexdigit) {
                number = &number[1..];
            }
            trimmed.push_str(number);
        }
        trimmed.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_zeros_are_decimal_and_mapped_addresses_are_ipv4() {
        for (text, want) in [
            ("010.000.0009.100", "10.0.9.100"),
            ("::ffff:1.2.3.4", "1.2.3.4"),
            ("::FFFF:001.2.3.4", "1.2.3.4"),
            ("0fd00:00000::0001", "fd00::1"),
        ] {
            assert_eq!(parse(text).unwrap().to_string(), want);
            assert_eq!(is_ipv6(text), want.contains(':'));
        }
        for text in
            ["", "None", "1.2.3", "0256.1.1.1", "0x1.2.3.4", "+1.2.3.4", "1..2.3", "fe80::1%eth0", " 1.2.3.4"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn cidrs_lose_leading_zeros_and_host_bits() {
        for (text, want) in [
            ("010.0.0.5/024", "10.0.0.0/24"),
            ("::ffff:1.2.3.4/120", "1.2.3.0/24"),
            ("::ffff:1.2.3.4/64", "::/64"),
            ("fd00::1/0064", "fd00::/64"),
        ] {
            assert_eq!(parse_cidr(text).unwrap().to_string(), want);
        }
        for text in ["10.0.0.0", "10.0.0.0/", "10.0.0.0/33", "10.0.0.0/+8", "::ffff:1.2.3.4/129"] {
            assert_eq!(parse_cidr(text), None, "{text}");
        }
    }

    #[test]
    fn only_addresses_with_leading_zeros_are_respelt() {
        assert_eq!(without_leading_zeros("010.0.0.1"), "10.0.0.1");
        for text in ["FD00:0::1", "fe80::1%eth0", "10.0.0.1"] {
            assert_eq!(without_leading_zeros(text), text);
        }
    }
}
