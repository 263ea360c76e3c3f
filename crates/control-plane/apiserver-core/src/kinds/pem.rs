//! Checks the PEM-encoded certificates in API objects. They are parsed in full, but no signature is verified.

use std::collections::BTreeMap;

use isopod_pki::pem::{Block, CERTIFICATE, blocks};
use isopod_pki::x509::Certificate;

use super::base64;

/// The content of a field of bytes; empty if it is not base64.
pub(super) fn bytes_of(field: &str) -> Vec<u8> {
    base64::decode(field).unwrap_or_default()
}

/// Why a text is not a chain of certificates, if it is not.
pub(super) fn chain_fault(text: &[u8]) -> Option<String> {
    let blocks = blocks(text);
    if blocks.is_empty() {
        return Some("must contain at least one CERTIFICATE PEM block".to_owned());
    }
    blocks.iter().find_map(|block| {
        if block.label != CERTIFICATE {
            return Some(format!("only CERTIFICATE PEM blocks are allowed, found {:?}", block.label));
        }
        if block.has_headers {
            return Some("no PEM block headers are permitted".to_owned());
        }
        if block.der.is_empty() {
            return Some("found CERTIFICATE PEM block containing 0 certificates".to_owned());
        }
        Certificate::parse_all(&block.der).err().map(|error| error.to_string())
    })
}

/// Why a text is not a set of CA certificates.
pub(super) fn trust_anchor_faults(text: &[u8]) -> Vec<String> {
    let blocks = blocks(text);
    if blocks.is_empty() {
        return vec!["at least one trust anchor must be provided".to_owned()];
    }
    let numbered = |(index, block): (usize, &Block)| Some(format!("entry {index} {}", anchor_fault(block)?));
    let faults: Vec<String> = blocks.iter().enumerate().filter_map(numbered).collect();
    if !faults.is_empty() {
        return faults;
    }
    let mut positions: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
    for (index, block) in blocks.iter().enumerate() {
        positions.entry(block.der.as_slice()).or_default().push(index.to_string());
    }
    let repeated = positions.into_values().filter(|indices| indices.len() > 1);
    repeated.map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" "))).collect()
}

fn anchor_fault(block: &Block) -> Option<String> {
    if block.label != CERTIFICATE {
        return Some(format!("has bad block type: {}", block.label));
    }
    let fault = match Certificate::parse(&block.der) {
        _ if block.has_headers => "has PEM block headers",
        Err(_) => "does not parse as X.509",
        Ok(certificate) if certificate.is_ca() => return None,
        Ok(_) => "does not have the CA bit set",
    };
    Some(fault.to_owned())
}

#[cfg(test)]
mod tests {
    use isopod_pki::pem::encode;
    use isopod_pki::{Identity, Leaf};

    use super::*;

    const CA: &str = include_str!("testdata/ca.pem");

    #[test]
    fn malformed_pem_certificate_chains_are_refused() {
        assert_eq!(chain_fault(format!("note\n{CA}{CA}").as_bytes()), None);
        for (text, want) in [
            ("x".to_owned(), "at least one"),
            (format!("{CA}{}", encode("PRIVATE KEY", b"x")), "found \"PRIVATE KEY\""),
            (CA.replacen('\n', "\nA: b\n", 1), "headers"),
            (encode(CERTIFICATE, &[]), "0 certificates"),
            (encode(CERTIFICATE, &[0x30, 9, 0x30, 0]), "malformed"),
            (encode(CERTIFICATE, &[0x30, 7, 0x30, 0, 0x30, 0, 3, 1, 0]), "malformed"),
        ] {
            assert!(chain_fault(text.as_bytes()).is_some_and(|fault| fault.contains(want)), "{text}");
        }
    }

    #[test]
    fn a_trust_bundle_has_only_distinct_ca_certificates() {
        let life = std::time::Duration::from_secs(60);
        let leaf =
            Leaf::self_signed(&Identity::client("a", None), life, jiff::Timestamp::UNIX_EPOCH).unwrap();
        let faults = |text: &str| trust_anchor_faults(text.as_bytes()).join("; ");
        assert_eq!(faults(&format!("note\n{CA}")), "");
        assert_eq!(faults("x"), "at least one trust anchor must be provided");
        assert_eq!(faults(&CA.repeat(2)), "duplicate trust anchor (indices [0 1])");
        let (headers, cut) = (CA.replacen('\n', "\nA: b\n", 1), encode(CERTIFICATE, &[0x30, 0]));
        assert_eq!(
            faults(&format!("{CA}{}{}{headers}{cut}", leaf.certificate_pem, leaf.key_pem)),
            "entry 1 does not have the CA bit set; entry 2 has bad block type: PRIVATE KEY; \
             entry 3 has PEM block headers; entry 4 does not parse as X.509"
        );
    }
}
