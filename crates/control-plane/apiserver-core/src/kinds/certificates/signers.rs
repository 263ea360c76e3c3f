//! Rules about signers, which certificate requests, trust bundles and projected volumes share.

use isopod_api::field::Error;
use isopod_api::names;
use isopod_api::view::{At, Cursor, Str, StringMap};

use crate::kinds::meta::{subdomain, validate_annotations};

/// Maximum lengths of a signer's domain and of its whole name: domain, namespace, name and separators.
const SUBDOMAIN_BYTES_MAX: usize = 253;
const SIGNER_BYTES_MAX: usize = 253 + 1 + 63 + 1 + 253;

/// Validates the name of a signer, such as `example.com/signer`.
pub(in crate::kinds) fn signer_name(name: &Cursor<'_>) {
    if !name.needs_text() {
        return;
    }
    let mut parts = name.str().split('/');
    let (Some(domain), Some(path), None) = (parts.next(), parts.next(), parts.next()) else {
        return name
            .invalid("must be a fully qualified domain and path of the form 'example.com/signer-name'");
    };
    if domain.len() > SUBDOMAIN_BYTES_MAX {
        name.report(Error::too_long(&name.location(), SUBDOMAIN_BYTES_MAX));
    }
    // Only the first invalid label is reported.
    let labels = |part: &str, rule: fn(&str) -> Vec<String>| {
        let faulty = part.split('.').map(|label| (label, rule(label))).find(|(_, faults)| !faults.is_empty());
        for (label, fault) in
            faulty.into_iter().flat_map(|(label, faults)| faults.into_iter().map(move |f| (label, f)))
        {
            name.invalid_as(part, format!("validating label {label:?}: {fault}"));
        }
    };
    labels(domain, names::is_dns1123_label);
    if !domain.contains('.') {
        name.invalid_as(domain, "should be a domain with at least two segments separated by dots");
    }
    labels(path, names::is_dns1123_subdomain);
    name.at_most_bytes(SIGNER_BYTES_MAX);
}

/// A ClusterTrustBundle's name starts with its signer's name, with colons in place of slashes.
pub(in crate::kinds) fn bundle_name(name: &str, is_prefix: bool) -> Vec<String> {
    name.rsplit(':').next().map(|own| subdomain(own, is_prefix)).unwrap_or_default()
}

/// The shortest and the longest lifetime of a pod certificate from a signer, in seconds.
pub(in crate::kinds) fn pod_certificate_seconds(signer: &str) -> (i64, i64) {
    let domain = signer.split('/').next().unwrap_or_default();
    let days = if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { 1 } else { 91 };
    (3600, days * 24 * 3600)
}

/// Validates the annotations that a pod passes to a signer, whose keys need a domain.
pub(in crate::kinds) fn user_annotations(annotations: &At<'_, StringMap<Str>>) {
    annotations.report_all(validate_annotations(annotations.view(), &annotations.location()));
    for (key, _) in annotations.entries().filter(|(key, _)| !key.contains('/')) {
        annotations.invalid_as(key, r#"must be a domain-prefixed key (such as "acme.io/foo")"#);
    }
}
