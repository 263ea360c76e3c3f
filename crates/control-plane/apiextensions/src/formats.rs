//! String and number formats in schemas. Formats that upstream does not know are not validated.
//!
//! Matches `kube-openapi/pkg/validation/strfmt` and upstream's list of formats.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use isopod_api::names::{is_dns1123_label, is_dns1123_subdomain};
use isopod_api::release::{Release, Selection};
use regex::Regex;

const NAMES: [&str; 25] = [
    "bsonobjectid",
    "byte",
    "cidr",
    "creditcard",
    "date",
    "datetime",
    "duration",
    "email",
    "hexcolor",
    "hostname",
    "ipv4",
    "ipv6",
    "isbn",
    "isbn10",
    "isbn13",
    "mac",
    "password",
    "rgbcolor",
    "ssn",
    "uri",
    "uuid",
    "uuid3",
    "uuid4",
    "uuid5",
    "",
];

/// Further string formats, with the minimum compatibility version that they need.
const LATER_NAMES: [(&str, Release); 2] = [("k8slongname", Release::V1_34), ("k8sshortname", Release::V1_34)];

fn is_string_format(name: &str) -> bool {
    let oldest = Selection::current().min_compatibility;
    NAMES.contains(&name) || LATER_NAMES.iter().any(|(known, since)| *known == name && *since <= oldest)
}

/// Whether a format is known for a type. `ty` is empty if the schema declares none.
pub fn applies(ty: &str, format: &str) -> bool {
    match ty {
        "" | "string" => !format.is_empty() && is_string_format(&format.replace('-', "")),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    }
}

macro_rules! pattern {
    ($text:expr) => {{
        static REGEX: LazyLock<Regex> =
            LazyLock::new(|| Regex::new($text).expect("the expression is a constant"));
        &*REGEX
    }};
}

/// Whether a string is valid in a format.
pub fn is_valid(format: &str, text: &str) -> bool {
    match &*format.replace('-', "") {
        "bsonobjectid" => pattern!("^[0-9a-fA-F]{24}$").is_match(text),
        "byte" => {
            pattern!("^(?:[A-Za-z0-9+\\/]{4})*(?:[A-Za-z0-9+\\/]{2}==|[A-Za-z0-9+\\/]{3}=|[A-Za-z0-9+\\/]{4})$")
                .is_match(text)
        }
        "cidr" => is_cidr(text),
        "creditcard" => is_credit_card(text),
        "date" => is_date(text),
        "datetime" => is_date_time(text),
        "duration" => is_duration(text),
        "email" => is_email(text),
        "hexcolor" => pattern!("^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$").is_match(text),
        "hostname" => is_hostname(text),
        "ipv4" => sloppy_ipv4(text).is_some() || text.contains('.') && text.parse::<Ipv6Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "isbn" => is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10(text),
        "isbn13" => is_isbn13(text),
        "k8sshortname" => is_dns1123_label(text).is_empty(),
        "k8slongname" => is_dns1123_subdomain(text).is_empty(),
        "mac" => pattern!(
            "^(?:[0-9a-fA-F]{2}([:-]))(?:[0-9a-fA-F]{2}[:-]){4,18}[0-9a-fA-F]{2}$|^(?:[0-9a-fA-F]{4}\\.){2,9}[0-9a-fA-F]{4}$"
        )
        .is_match(text),
        "rgbcolor" => is_rgb(text),
        "ssn" => pattern!("^\\d{3}[- ]?\\d{2}[- ]?\\d{4}$").is_match(text),
        "uri" => isopod_cel::is_request_uri(text),
        "uuid" => {
            pattern!("(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$").is_match(text)
        }
        "uuid3" => {
            pattern!("(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$").is_match(text)
        }
        "uuid4" => pattern!("(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$")
            .is_match(text),
        "uuid5" => pattern!("(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$")
            .is_match(text),
        _ => true,
    }
}

/// Parses an IPv4 address, allowing leading zeros.
fn sloppy_ipv4(text: &str) -> Option<Ipv4Addr> {
    let parts: Vec<u8> = text
        .split('.')
        .map(|part| part.parse().ok().filter(|_| part.bytes().all(|b| b.is_ascii_digit())))
        .collect::<Option<_>>()?;
    <[u8; 4]>::try_from(parts).ok().map(Ipv4Addr::from)
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else { return false };
    let max = match (sloppy_ipv4(address), address.parse::<Ipv6Addr>()) {
        (Some(_), _) => 32,
        (None, Ok(_)) => 128,
        _ => return false,
    };
    length.parse::<u8>().is_ok_and(|length| length <= max)
}

fn is_date(text: &str) -> bool {
    text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok()
}

fn is_date_time(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    let Some((date, time)) = lower.split_once('t') else { return false };
    let zoned = pattern!("^([0-9]{2}):([0-9]{2}):([0-9]{2})(.[0-9]+)?(z|([+-][0-9]{2}:[0-9]{2}))$");
    let Some(found) = zoned.captures(time) else { return false };
    let number = |at: usize| found.get(at).and_then(|part| part.as_str().parse::<u8>().ok()).unwrap_or(99);
    is_date(date) && number(1) <= 23 && number(2) <= 59 && number(3) <= 59
}

/// A Go duration such as `1h30m`, or a Scala duration such as `3 days`.
fn is_duration(text: &str) -> bool {
    let units = pattern!(
        "(?i)[0-9]+\\s*(ns|nano|us|µs|micro|ms|milli|s$|sec|m$|min|h$|hr|hour|d$|day|w$|wk|week|s[^a-z]|m[^a-z]|h[^a-z]|d[^a-z]|w[^a-z])"
    );
    isopod_api::duration::parse_nanos(text).is_ok() || units.is_match(text)
}

fn is_email(text: &str) -> bool {
    let address = match (text.rfind('<'), text.strip_suffix('>')) {
        (Some(start), Some(inner)) => &inner[start + 1..],
        _ => text,
    };
    static REGEX: LazyLock<Regex> = LazyLock::new(|| {
        let atom = "[A-Za-z0-9!#$%&'*+/=?^_`{|}~\\x{80}-\\x{10FFFF}-]+";
        let atoms = format!("{atom}(\\.{atom})*");
        let whole = format!("^({atoms}|\"([^\"\\\\]|\\\\.)*\")@{atoms}$");
        Regex::new(&whole).expect("the expression is a constant")
    });
    REGEX.is_match(address)
}

/// A single label, or a name whose last label has only letters. Unicode letters and symbols are allowed.
fn is_hostname(text: &str) -> bool {
    let symbol = |c: char| "$+<=>^`|~".contains(c) || !c.is_ascii() && !c.is_whitespace() && !c.is_control();
    let plain = |c: char| c.is_ascii_alphanumeric() || symbol(c);
    let labels: Vec<&str> = text.split('.').collect();
    if text.len() > 255 || labels.iter().any(|label| label.is_empty() || label.len() > 63) {
        return false;
    }
    let Some((last, others)) = labels.split_last().filter(|(_, others)| !others.is_empty()) else {
        let mut rest = text.chars();
        let first = rest.next().is_some_and(plain);
        return first && rest.enumerate().all(|(at, c)| plain(c) || at == 0 && c == '-');
    };
    let is_label = |label: &&str| {
        label.starts_with(plain) && label.ends_with(plain) && label.chars().all(|c| plain(c) || c == '-')
    };
    others.iter().all(is_label) && last.chars().count() >= 2 && last.chars().all(char::is_alphabetic)
}

fn is_rgb(text: &str) -> bool {
    let inner = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')'));
    let parts: Vec<&str> = inner.unwrap_or_default().split(',').map(str::trim).collect();
    parts.len() == 3 && parts.iter().all(|part| part.parse::<u8>().is_ok())
}

fn digits(text: &str) -> Vec<u32> {
    text.chars().filter_map(|c| c.to_digit(10)).collect()
}

fn is_isbn10(text: &str) -> bool {
    let plain: String = text.chars().filter(|c| !matches!(c, '-' | ' ')).collect();
    if !pattern!("^(?:[0-9]{9}X|[0-9]{10})$").is_match(&plain) {
        return false;
    }
    let value = |c: char| c.to_digit(10).unwrap_or(10);
    plain.chars().zip(1..).map(|(c, weight)| value(c) * weight).sum::<u32>() % 11 == 0
}

fn is_isbn13(text: &str) -> bool {
    let plain: String = text.chars().filter(|c| !matches!(c, '-' | ' ')).collect();
    pattern!("^[0-9]{13}$").is_match(&plain)
        && digits(&plain).iter().enumerate().map(|(at, d)| d * if at % 2 == 0 { 1 } else { 3 }).sum::<u32>()
            % 10
            == 0
}

fn is_credit_card(text: &str) -> bool {
    let digits = digits(text);
    let plain: String = digits.iter().map(u32::to_string).collect();
    let known = pattern!(
        "^(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}|3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35\\d{3})\\d{11})$"
    );
    let doubled = |(at, digit): (usize, &u32)| match (at % 2, digit * 2) {
        (1, twice) if twice > 9 => twice - 9,
        (1, twice) => twice,
        _ => *digit,
    };
    known.is_match(&plain) && digits.iter().rev().enumerate().map(doubled).sum::<u32>() % 10 == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_formats_accept_valid_and_refuse_invalid_values() {
        for (format, good, bad) in [
            ("byte", "aGVsbG8=", "a"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("creditcard", "4111-1111-1111-1111", "4111111111111112"),
            ("date", "2024-02-29", "2023-02-29"),
            ("date-time", "2024-01-01T00:00:00Z", "2024-01-01 00:00:00"),
            ("date-time", "2024-01-01T23:59:59.123+01:00", "2024-01-01T24:00:00Z"),
            ("duration", "1h30m", "soon"),
            ("duration", "3 days", "-"),
            ("email", "Jane <jane@example.com>", "jane"),
            ("hexcolor", "#FFaa00", "#FF"),
            ("hostname", "www.example.com", "-a.example.com"),
            ("ipv4", "010.0.0.1", "10.0.0"),
            ("ipv4", "::ffff:1.2.3.4", "::1"),
            ("ipv6", "fe80::1", "10.0.0.1"),
            ("isbn", "978-0321751041", "978-0321751042"),
            ("isbn10", "0321751043", "0321751044"),
            ("k8s-short-name", "a-b", "a.b"),
            ("k8s-long-name", "a-b.c", "A"),
            ("mac", "01:23:45:67:89:ab", "01:23"),
            ("rgbcolor", "rgb(1, 2, 3)", "rgb(1,2,256)"),
            ("uri", "https://example.com/a?b=c", "example.com"),
            ("uri", "https://example.com/a b?c=100%", "https://exa mple.com/"),
            ("uuid4", "a3bb189e-8bf9-4888-9912-ace4e6543002", "a3bb189e-8bf9-3888-9912-ace4e6543002"),
        ] {
            assert!(applies("string", format), "{format}");
            assert!(is_valid(format, good), "{format} {good}");
            assert!(!is_valid(format, bad), "{format} {bad}");
        }
        assert!(!applies("string", "quantity") && !applies("integer", "date") && applies("integer", "int32"));
    }
}
