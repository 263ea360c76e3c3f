//! Removes secrets from text: values that are known to be secret, and whatever looks like a credential. Pure.

use anyhow::Result;
use regex::Regex;
use serde_json::Value;
use std::collections::HashMap;
use std::net::IpAddr;
use std::ops::Range;

/// What takes the place of a removed value.
pub(super) const REDACTED: &str = "REDACTED";
/// The field of API objects that holds free text.
pub(super) const MESSAGE: &str = "message";
/// Shorter values are not searched for, since they would match ordinary words.
const VALUE_BYTES_MIN: usize = 8;

/// Credentials by their form. The group that matches is the credential.
const PATTERNS: [&str; 7] = [
    r"(?s)(-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\z))",
    // JWTs, and bootstrap tokens, in which join tokens end.
    r"(eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_.-]+)",
    r"(?-u:\b)([a-z0-9]{6}\.[a-z0-9]{16})(?-u:\b)",
    r"(?:Bearer|Basic) ([A-Za-z0-9+/=._~-]{8,})",
    // The user and the query of a URL. A password may have an unescaped slash.
    r#"://(?:([^ \n/"]+)|([^ \n/":]+:[^ \n"@]+))@"#,
    r#"(?:://|\A/)[^ \n?"]*\?([^ \n"\\]+)"#,
    r#"(?i-u:token|secret|password|passwd|passphrase|credentials?|(?:access|api|private|secret)[-_]?key)\\?"?(?:=|: ?)(?:\\"([^\n"\\]+)|"((?:[^\n"\\]|\\.)+)|'([^\n"']+)|([^ \n"\\,&]+))"#,
];

/// Finds secrets in text.
pub(super) struct Scrubber {
    /// Secret values by their first bytes, the longest first.
    values: HashMap<Vec<u8>, Vec<String>>,
    patterns: Vec<Regex>,
}

impl Scrubber {
    /// Addresses, dates and the default cluster domain among `secrets` are ignored: every cluster's ConfigMaps have them,
    /// and logs are of little use without them.
    pub(super) fn new(secrets: impl Iterator<Item = String>) -> Result<Self> {
        let mut values: HashMap<_, Vec<String>> = HashMap::new();
        let is_date =
            |text: &str| text.parse::<jiff::civil::Date>().is_ok_and(|date| date.to_string() == text);
        let is_address = |text: &str| text.parse::<IpAddr>().is_ok() || text.parse::<ipnet::IpNet>().is_ok();
        for secret in
            secrets.filter(|secret| !is_address(secret) && !is_date(secret) && secret != "cluster.local")
        {
            if let Some(start) = secret.as_bytes().get(..VALUE_BYTES_MIN).map(<[u8]>::to_vec) {
                values.entry(start).or_default().push(secret);
            }
        }
        values.values_mut().for_each(|list| list.sort_by_key(|secret| std::cmp::Reverse(secret.len())));
        let patterns = PATTERNS.into_iter().map(Regex::new).collect::<Result<_, _>>()?;
        Ok(Self { values, patterns })
    }

    /// Removes what looks like a credential.
    pub(super) fn patterns(&self, text: &str) -> String {
        replace(text, self.find_patterns(text))
    }

    /// Also removes the known values, for logs and messages, which may quote anything.
    ///
    /// Both are searched for in the original text: a known value may be what a pattern begins with, such as the first
    /// line of a key.
    pub(super) fn free_text(&self, text: &str) -> String {
        let (bytes, mut found) = (text.as_bytes(), self.find_patterns(text));
        for (at, start) in bytes.windows(VALUE_BYTES_MIN).enumerate() {
            let mut candidates = self.values.get(start).into_iter().flatten();
            let secret = candidates.find(|secret| bytes[at..].starts_with(secret.as_bytes()));
            found.extend(secret.map(|secret| at..at + secret.len()));
        }
        replace(text, found)
    }

    fn find_patterns(&self, text: &str) -> Vec<Range<usize>> {
        let matches = self.patterns.iter().flat_map(|pattern| pattern.captures_iter(text));
        matches
            .filter_map(|groups| groups.iter().skip(1).flatten().next().map(|group| group.range()))
            .collect()
    }

    /// Scrubs every string of a JSON document.
    pub(super) fn document(&self, value: &mut Value, is_message: bool) {
        match value {
            Value::String(text) if is_message => *text = self.free_text(text),
            Value::String(text) => *text = self.patterns(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.document(item, is_message)),
            Value::Object(fields) => {
                fields.iter_mut().for_each(|(name, value)| self.document(value, name == MESSAGE))
            }
            _ => {}
        }
    }
}

/// Replaces the ranges, of which those that overlap count as one.
fn replace(text: &str, mut ranges: Vec<Range<usize>>) -> String {
    ranges.sort_unstable_by_key(|range| range.start);
    let (mut clean, mut copied) = (String::new(), 0);
    for range in ranges {
        if range.start >= copied {
            clean.extend([&text[copied..range.start], REDACTED]);
        }
        copied = copied.max(range.end);
    }
    clean + &text[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_secrets_are_all_redacted() {
        let known = ["-----BEGIN PRIVATE KEY-----", "password", "abcdefgh", "efghijkl", "two words"];
        let scrubber = Scrubber::new(known.into_iter().map(str::to_owned)).unwrap();
        for (text, want) in [
            ("-----BEGIN PRIVATE KEY-----\nMHc\n-----END PRIVATE KEY-----", "REDACTED"),
            ("password=x", "REDACTED=REDACTED"),
            ("abcdefghijkl", "REDACTED"),
            ("token=two words", "token=REDACTED"),
        ] {
            assert_eq!(scrubber.free_text(text), want);
        }
    }

    #[test]
    fn credentials_are_redacted_by_pattern() {
        let scrubber = Scrubber::new(
            ["10.42.0.0/16", "2026-01-02", "20260102", "pässwörter"].into_iter().map(str::to_owned),
        )
        .unwrap();
        for (text, want) in [
            ("a -----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY----- b", "a REDACTED b"),
            ("jwt eyJhbGciOiJSUzI1NiJ9.e30.c2ln end", "jwt REDACTED end"),
            ("0123ab.abcdef.0123456789abcdef", "0123ab.REDACTED"),
            ("Authorization: Basic dXNlcjpwYXNz", "Authorization: Basic REDACTED"),
            ("url=\"https://me:p@ss@host/a?sig=1\" x", "url=\"https://REDACTED@host/a?REDACTED\" x"),
            ("postgres://me:a/b@db/x", "postgres://REDACTED@db/x"),
            (r#"token="a \" b" secret='c d' e"#, r#"token="REDACTED" secret='REDACTED' e"#),
            (r#"body="{\"token\":\"a b\"}""#, r#"body="{\"token\":\"REDACTED\"}""#),
            ("/healthz?auth=1", "/healthz?REDACTED"),
            ("DB_PASSWORD=x y, \"apiKey\": \"z\"", "DB_PASSWORD=REDACTED y, \"apiKey\": \"REDACTED\""),
            ("2026-01-02T03:04:05Z 20260102", "2026-01-02T03:04:05Z REDACTED"),
            ("äpässwörterä", "äREDACTEDä"),
            (
                "key=default/web 10.42.0.0/16 secret \"tls\" not found",
                "key=default/web 10.42.0.0/16 secret \"tls\" not found",
            ),
        ] {
            assert_eq!(scrubber.free_text(text), want);
        }
    }
}
