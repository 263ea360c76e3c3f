//! Checks the structure of PEM-encoded certificates. Nothing here verifies a key or a signature.

use super::base64;

/// A PEM block: its type, and the text between its markers.
pub(super) type PemBlock<'t> = (&'t str, &'t str);

/// The blocks of a text. Anything between them is ignored.
pub(super) fn blocks(text: &str) -> Vec<PemBlock<'_>> {
    let parts = text.split("-----BEGIN ").skip(1);
    parts
        .filter_map(|part| {
            let (kind, rest) = part.split_once("-----")?;
            Some((kind, rest.split_once(&format!("-----END {kind}-----"))?.0))
        })
        .collect()
}

/// The text in a field of bytes; empty if it is not base64.
pub(super) fn text_of(bytes: &str) -> String {
    String::from_utf8_lossy(&base64::decode(bytes).unwrap_or_default()).into_owned()
}

/// Why a text is not a chain of certificates, if it is not.
pub(super) fn chain_fault(text: &str) -> Option<String> {
    let blocks = blocks(text);
    if blocks.is_empty() {
        return Some("must contain at least one CERTIFICATE PEM block".to_owned());
    }
    blocks.into_iter().find_map(|(kind, body)| {
        if kind != "CERTIFICATE" {
            return Some(format!("only CERTIFICATE PEM blocks are allowed, found {kind:?}"));
        }
        if body.contains(':') {
            return Some("no PEM block headers are permitted".to_owned());
        }
        let der = base64::decode(&body.split_whitespace().collect::<String>());
        der.and_then(|der| certificate(&der)).is_none().then(|| "x509: malformed certificate".to_owned())
    })
}

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

/// A certificate is a sequence of its content, a signature algorithm and a signature (RFC 5280, 4.1).
fn certificate(der: &[u8]) -> Option<()> {
    let (mut fields, _) = element(der, SEQUENCE)?;
    for tag in [SEQUENCE, SEQUENCE, BIT_STRING] {
        fields = element(fields, tag)?.1;
    }
    fields.is_empty().then_some(())
}

/// The content of the first DER element, which must have this tag, and what follows it.
fn element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (first, rest) = der.strip_prefix(&[tag])?.split_first()?;
    if *first < 0x80 {
        return rest.split_at_checked(usize::from(*first));
    }
    let (digits, rest) =
        rest.split_at_checked(usize::from(first & 0x7f)).filter(|(digits, _)| digits.len() <= 3)?;
    rest.split_at_checked(digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_pem_certificate_chains_are_refused() {
        let block = |kind: &str, der: &[u8]| {
            format!("-----BEGIN {kind}-----\n{}\n-----END {kind}-----\n", base64::encode(der))
        };
        let good = block("CERTIFICATE", &[0x30, 0x81, 7, 0x30, 0, 0x30, 0, 3, 1, 0]);
        assert_eq!(chain_fault(&format!("note\n{good}{good}")), None);
        for (text, want) in [
            ("x".to_owned(), "at least one"),
            (format!("{good}{}", block("PRIVATE KEY", b"x")), "found \"PRIVATE KEY\""),
            (good.replacen('\n', "\nA: b\n", 1), "headers"),
            (block("CERTIFICATE", &[0x30, 9, 0x30, 0]), "malformed"),
        ] {
            assert!(chain_fault(&text).is_some_and(|fault| fault.contains(want)), "{text}");
        }
    }
}
