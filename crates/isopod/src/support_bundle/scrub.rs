//! Removes secrets from text: values that are known to be secret, and whatever looks like a credential. Pure.

use anyhow::Result;
use regex::Regex;
use serde_json::Value;
use std::collections::HashMap;
use std::net::IpAddr;

/// What takes the place of a removed value.
pub(super) const REDACTED: &str = "REDACTED";
/// The field of API objects that holds free text.
pub(super) const MESSAGE: &str = "message";
/// Shorter values are not searched for, since they would match ordinary words.
const VALUE_BYTES_MIN: usize = 8;

/// Credentials by their form. The first group is what precedes one, and stays.
const PATTERNS: [&str; 7] = [
    r"(?s)()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\z)",
    // JWTs, and bootstrap tokens, in which join tokens end.
    r"()eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_.-]+",
    r"()(?-u:\b)[a-z0-9]{6}\.[a-z0-9]{16}(?-u:\b)",
    r"((?:Bearer|Basic) )[A-Za-z0-9+/=._~-]{8,}",
    // The user and the query of a URL.
    r#"(://)[^ \n/"]+@"#,
    r#"((?:://|\A/)[^ \n?"]*\?)[^ \n"]+"#,
    r#"((?i-u:token|secret|password|passwd|passphrase|credentials?|(?:access|api|private|secret)[-_]?key)\\?"?(?:=|: ?)\\?"?)[^ \n"\\,&]+"#,
];

/// Finds secrets in text.
pub(super) struct Scrubber {
    /// Secret values by their first bytes, the longest first.
    values: HashMap<[u8; VALUE_BYTES_MIN], Vec<String>>,
    patterns: Vec<Regex>,
}

impl Scrubber {
    /// Addresses among `secrets` are ignored: logs are of little use without them.
    pub(super) fn new(secrets: impl Iterator<Item = String>) -> Result<Self> {
        let mut values: HashMap<_, Vec<String>> = HashMap::new();
        let is_address = |text: &str| text.parse::<IpAddr>().is_ok() || text.parse::<ipnet::IpNet>().is_ok();
        for secret in secrets.filter(|secret| !is_address(secret)) {
            if let Some(start) = secret.as_bytes().first_chunk::<VALUE_BYTES_MIN>().copied() {
                values.entry(start).or_default().push(secret);
            }
        }
        values.values_mut().for_each(|list| list.sort_by_key(|secret| std::cmp::Reverse(secret.len())));
        let patterns = PATTERNS.into_iter().map(Regex::new).collect::<Result<_, _>>()?;
        Ok(Self { values, patterns })
    }

    /// Removes what looks like a credential.
    pub(super) fn patterns(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for pattern in &self.patterns {
            let replace = |found: &regex::Captures<'_>| {
                format!("{}{REDACTED}{}", &found[1], if found[0].ends_with('@') { "@" } else { "" })
            };
            text = pattern.replace_all(&text, replace).into_owned();
        }
        text
    }

    /// Also removes the known values, for logs and messages, which may quote anything.
    pub(super) fn free_text(&self, text: &str) -> String {
        let (bytes, mut clean) = (text.as_bytes(), String::new());
        let (mut copied, mut at) = (0, 0);
        while let Some(start) = bytes[at..].first_chunk::<VALUE_BYTES_MIN>() {
            let mut candidates = self.values.get(start).into_iter().flatten();
            match candidates.find(|secret| bytes[at..].starts_with(secret.as_bytes())) {
                Some(secret) => {
                    clean.extend([&text[copied..at], REDACTED]);
                    at += secret.len();
                    copied = at;
                }
                None => at += 1,
            }
        }
        clean.push_str(&text[copied..]);
        self.patterns(&clean)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_found_by_their_form() {
        let scrubber =
            Scrubber::new(["10.42.0.0/16".to_owned(), "pässwörter".to_owned()].into_iter()).unwrap();
        for (text, want) in [
            ("a -----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY----- b", "a REDACTED b"),
            ("jwt eyJhbGciOiJSUzI1NiJ9.e30.c2ln end", "jwt REDACTED end"),
            ("0123ab.abcdef.0123456789abcdef", "0123ab.REDACTED"),
            ("Authorization: Basic dXNlcjpwYXNz", "Authorization: Basic REDACTED"),
            ("url=\"https://me:p@ss@host/a?sig=1\" x", "url=\"https://REDACTED@host/a?REDACTED\" x"),
            ("/healthz?auth=1", "/healthz?REDACTED"),
            ("DB_PASSWORD=x y, \"apiKey\": \"z\"", "DB_PASSWORD=REDACTED y, \"apiKey\": \"REDACTED\""),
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
