//! Validation of names, labels and keys. Each function returns error messages worded as in upstream's
//! `apimachinery/pkg/util/validation`; an empty list means that the value is valid.

use crate::release::changes::kinds::LABEL_KEY_ERRORS;

/// Maximum length of a DNS-1123 label, in bytes.
pub const DNS1123_LABEL_MAX: usize = 63;
/// Maximum length of a DNS-1123 subdomain, the usual form of an object name, in bytes.
pub const DNS1123_SUBDOMAIN_MAX: usize = 253;
/// Maximum length of a label value, in bytes.
pub const LABEL_VALUE_MAX: usize = 63;
/// The characters of generated suffixes and hashes in names: no vowels, and no digits that look like them.
pub const SUFFIX_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

const LABEL_FMT: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const SUBDOMAIN_FMT: &str = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const KEY_FMT: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
const KEY_MSG: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";

/// "must be no more than N characters".
pub fn max_len_error(max: usize) -> String {
    format!("must be no more than {max} characters")
}

/// The same in upstream's newer validators, which include those of labels.
fn max_bytes_error(max: usize) -> String {
    if LABEL_KEY_ERRORS.is_on() { format!("must be no more than {max} bytes") } else { max_len_error(max) }
}

/// The error message for a value that does not match a regular expression, with examples.
pub fn regex_error(message: &str, format: &str, examples: &[&str]) -> String {
    if examples.is_empty() {
        return format!("{message} (regex used for validation is '{format}')");
    }
    let shown: Vec<String> = examples.iter().map(|e| format!("'{e}', ")).collect();
    format!("{message} (e.g. {}regex used for validation is '{format}')", shown.join(" or "))
}

/// "must be between A and B, inclusive".
pub fn range_error(low: i64, high: i64) -> String {
    format!("must be between {low} and {high}, inclusive")
}

fn lower_alnum(b: u8) -> bool {
    b.is_ascii_lowercase() || b.is_ascii_digit()
}

/// Starts and ends with `edge`, everything between is `inner`; not empty.
fn matches(value: &str, edge: fn(u8) -> bool, inner: fn(u8) -> bool) -> bool {
    let b = value.as_bytes();
    matches!((b.first(), b.last()), (Some(&f), Some(&l)) if edge(f) && edge(l)) && b.iter().all(|&c| inner(c))
}

fn dns_label(value: &str) -> bool {
    matches(value, lower_alnum, |b| lower_alnum(b) || b == b'-')
}

fn dns_subdomain(value: &str) -> bool {
    value.split('.').all(dns_label)
}

/// RFC 1123 label: names of namespaces, containers, volumes.
pub fn is_dns1123_label(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_LABEL_MAX {
        errors.push(max_len_error(DNS1123_LABEL_MAX));
    }
    if !dns_label(value) {
        if dns_subdomain(value) {
            errors.push("must not contain dots".into());
        } else {
            errors.push(regex_error(
                "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character",
                LABEL_FMT,
                &["my-name", "123-abc"],
            ));
        }
    }
    errors
}

/// RFC 1123 subdomain: names of most objects.
pub fn is_dns1123_subdomain(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors.push(max_len_error(DNS1123_SUBDOMAIN_MAX));
    }
    if !dns_subdomain(value) {
        errors.push(regex_error(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character",
            SUBDOMAIN_FMT,
            &["example.com"],
        ));
    }
    errors
}

/// [`is_dns1123_subdomain`], worded as upstream's declarative format `k8s-long-name`.
pub fn is_long_name(value: &str) -> Vec<String> {
    let mut errors = is_dns1123_subdomain(value);
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors[0] = max_bytes_error(DNS1123_SUBDOMAIN_MAX);
    }
    errors
}

/// RFC 1123 subdomain whose labels may start with or contain `_`: DNS search paths.
pub fn is_dns1123_subdomain_with_underscore(value: &str) -> Vec<String> {
    const LABEL_FMT: &str = "_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?";
    let mut errors = Vec::new();
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors.push(max_len_error(DNS1123_SUBDOMAIN_MAX));
    }
    if !value.split('.').all(|label| dns_label(&label.strip_prefix('_').unwrap_or(label).replace('_', "-"))) {
        errors.push(regex_error(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character",
            &format!("{LABEL_FMT}(\\.{LABEL_FMT})*"),
            &["example.com"],
        ));
    }
    errors
}

/// RFC 1123 subdomain with a leading `*.`.
pub fn is_wildcard_dns1123_subdomain(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors.push(max_len_error(DNS1123_SUBDOMAIN_MAX));
    }
    if !value.strip_prefix("*.").is_some_and(dns_subdomain) {
        errors.push(regex_error(
            "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character",
            &format!(r"\*\.{SUBDOMAIN_FMT}"),
            &["*.example.com"],
        ));
    }
    errors
}

/// RFC 1035 label: names of Services before 1.34, generated port names.
pub fn is_dns1035_label(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_LABEL_MAX {
        errors.push(max_len_error(DNS1123_LABEL_MAX));
    }
    if !(dns_label(value) && value.as_bytes()[0].is_ascii_lowercase()) {
        errors.push(regex_error(
            "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character",
            "[a-z]([-a-z0-9]*[a-z0-9])?",
            &["my-name", "abc-123"],
        ));
    }
    errors
}

fn key_name(value: &str) -> bool {
    matches(value, |b| b.is_ascii_alphanumeric(), |b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// A qualified name: label and annotation keys, resource names, finalizers.
pub fn is_qualified_name(value: &str) -> Vec<String> {
    let examples: &[&str] = &["MyName", "my.name", "123-abc"];
    let mut errors = Vec::new();
    let parts: Vec<&str> = value.split('/').collect();
    let name = match parts[..] {
        [name] => name,
        [prefix, name] => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".into());
            } else {
                errors.extend(is_long_name(prefix).into_iter().map(|e| format!("prefix part {e}")));
            }
            name
        }
        _ => {
            let subject = if LABEL_KEY_ERRORS.is_on() { "a valid label key" } else { "a qualified name" };
            errors.push(format!(
                "{subject} {} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')",
                regex_error(KEY_MSG, KEY_FMT, examples)
            ));
            return errors;
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".into());
    } else if name.len() > LABEL_VALUE_MAX {
        errors.push(format!("name part {}", max_bytes_error(LABEL_VALUE_MAX)));
    }
    if !key_name(name) {
        errors.push(format!("name part {}", regex_error(KEY_MSG, KEY_FMT, examples)));
    }
    errors
}

/// The value of a label.
pub fn is_label_value(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > LABEL_VALUE_MAX {
        errors.push(max_bytes_error(LABEL_VALUE_MAX));
    }
    if !value.is_empty() && !key_name(value) {
        errors.push(regex_error(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character",
            &format!("({KEY_FMT})?"),
            &["MyValue", "my_value", "12345"],
        ));
    }
    errors
}

/// A port's name (`IANA_SVC_NAME`).
pub fn is_port_name(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let b = value.as_bytes();
    if b.len() > 15 {
        errors.push(max_len_error(15));
    }
    if b.is_empty() || !b.iter().all(|&c| lower_alnum(c) || c == b'-') {
        errors.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".into());
    }
    if !b.iter().any(u8::is_ascii_lowercase) {
        errors.push("must contain at least one letter (a-z)".into());
    }
    if value.contains("--") {
        errors.push("must not contain consecutive hyphens".into());
    }
    if b.first() == Some(&b'-') || b.last() == Some(&b'-') {
        errors.push("must not begin or end with a hyphen".into());
    }
    errors
}

/// A port number.
pub fn is_port_number(port: i64) -> Vec<String> {
    if (1..=65535).contains(&port) { Vec::new() } else { vec![range_error(1, 65535)] }
}

/// A user id or group id.
pub fn is_user_id(id: i64) -> Vec<String> {
    let max = i64::from(i32::MAX);
    if (0..=max).contains(&id) { Vec::new() } else { vec![range_error(0, max)] }
}

fn dot_prefix(value: &str) -> Option<String> {
    match value {
        "." => Some("must not be '.'".into()),
        ".." => Some("must not be '..'".into()),
        v if v.starts_with("..") => Some("must not start with '..'".into()),
        _ => None,
    }
}

/// A key of a ConfigMap or Secret.
pub fn is_config_map_key(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors.push(max_len_error(DNS1123_SUBDOMAIN_MAX));
    }
    if value.is_empty() || !value.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b)) {
        errors.push(regex_error(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.'",
            "[-._a-zA-Z0-9]+",
            &["key.name", "KEY_NAME", "key-name"],
        ));
    }
    errors.extend(dot_prefix(value));
    errors
}

/// The name of an environment variable, by the relaxed rule that is the default since 1.34.
pub fn is_env_var_name(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.is_empty() {
        errors.push("environment variable name must be non-empty".into());
    }
    if value.bytes().any(|b| !(0x20..0x7f).contains(&b) || b == b'=') {
        errors.push("a valid environment variable name must consist only of printable ASCII characters other than '='".into());
    }
    errors
}

/// A percentage such as `25%`.
pub fn is_percent(value: &str) -> Vec<String> {
    let digits = value.strip_suffix('%');
    if digits.is_some_and(|d| !d.is_empty() && d.bytes().all(|b| b.is_ascii_digit())) {
        return Vec::new();
    }
    vec![regex_error(
        "a valid percent string must be a numeric string followed by an ending '%'",
        "[0-9]+%",
        &["1%", "93%"],
    )]
}

/// The name of an HTTP header.
pub fn is_http_header_name(value: &str) -> Vec<String> {
    if !value.is_empty() && value.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
        return Vec::new();
    }
    vec![regex_error(
        "a valid HTTP header must consist of alphanumeric characters or '-'",
        "[-A-Za-z0-9]+",
        &["X-Header-Name"],
    )]
}

/// Percent-encodes all but the unreserved characters of RFC 3986, as the value of a query parameter needs it.
pub fn url_encode(text: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

/// Escapes a name for one segment of a URL's path. The API server decodes a path before it splits it, so what
/// [cannot be a segment](is_path_segment_name) is escaped twice, and then names no object.
pub fn url_segment(name: &str) -> std::borrow::Cow<'_, str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:".contains(&byte);
    if matches!(name, "." | "..") {
        return "%252E".repeat(name.len()).into();
    }
    if name.bytes().all(is_plain) {
        return name.into();
    }
    let escape = |byte: u8| match byte {
        b'/' => "%252F".to_owned(),
        _ if is_plain(byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(escape).collect::<String>().into()
}

/// A name that becomes one segment of a path: no `/`, no `%`, not `.` or `..`.
pub fn is_path_segment_name(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if matches!(value, "." | "..") {
        errors.push(format!("may not be '{value}'"));
        return errors;
    }
    for forbidden in ["/", "%"] {
        if value.contains(forbidden) {
            errors.push(format!("may not contain '{forbidden}'"));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_validators_accept_valid_and_refuse_invalid_names() {
        type Rule = fn(&str) -> Vec<String>;
        let table: &[(Rule, &str, bool)] = &[
            (is_dns1123_subdomain_with_underscore, "_sip._tcp.abc_d.example.com", true),
            (is_dns1123_subdomain_with_underscore, "__sip.example.com", false),
            (is_dns1123_subdomain_with_underscore, "sip_.example.com", false),
            (is_dns1123_label, "a-b1", true),
            (is_dns1123_label, "-a", false),
            (is_dns1123_label, "a.b", false),
            (is_dns1123_label, "", false),
            (is_dns1123_subdomain, "a.b-c.d", true),
            (is_dns1123_subdomain, "a..b", false),
            (is_dns1035_label, "1a", false),
            (is_dns1035_label, "", false),
            (is_qualified_name, "example.com/My_Name.1", true),
            (is_qualified_name, "a/b/c", false),
            (is_qualified_name, "/b", false),
            (is_label_value, "", true),
            (is_label_value, "a b", false),
            (is_port_name, "http-1", true),
            (is_port_name, "80", false),
            (is_config_map_key, "..x", false),
            (is_config_map_key, "x.y_Z-1", true),
            (is_percent, "25%", true),
            (is_percent, "%", false),
            (is_wildcard_dns1123_subdomain, "*.a.b", true),
            (is_path_segment_name, "..", false),
        ];
        for (f, value, right) in table {
            assert_eq!(f(value).is_empty(), *right, "{value:?}: {:?}", f(value));
        }
    }

    #[test]
    fn dns_label_error_message_matches_upstream() {
        assert_eq!(
            is_dns1123_label("A")[0],
            "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')"
        );
    }

    #[test]
    fn label_lengths_are_in_bytes_and_name_lengths_in_characters() {
        let long = "a".repeat(254);
        assert_eq!(is_label_value(&long), ["must be no more than 63 bytes"]);
        assert_eq!(
            is_qualified_name(&format!("{long}/{long}")),
            ["prefix part must be no more than 253 bytes", "name part must be no more than 63 bytes"]
        );
        assert_eq!(is_dns1123_subdomain(&long), ["must be no more than 253 characters"]);
    }

    #[test]
    fn url_segments_cannot_end_the_path_or_leave_it() {
        let escaped = ["system:web-0.a", "a?b#c é", "../x", "..", "%2F"].map(url_segment);
        assert_eq!(escaped, ["system:web-0.a", "a%3Fb%23c%20%C3%A9", "..%252Fx", "%252E%252E", "%252F"]);
    }

    #[test]
    fn query_values_are_escaped_once() {
        assert_eq!(
            url_encode("app.kubernetes.io/name=a b&ü%"),
            "app.kubernetes.io%2Fname%3Da%20b%26%C3%BC%25"
        );
    }
}
