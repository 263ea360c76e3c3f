//! What a wrong clock means for certificates.
//!
//! A certificate that is not valid yet was issued while the clock was ahead, or the clock is behind now. Nothing tells
//! the two apart, so its replacement starts now and ends no earlier than it did: that is right in both cases. A clock
//! that is [not set](is_set) at all replaces nothing, since join tokens name the CA certificate by its hash.

use std::path::Path;

use jiff::Timestamp;

use crate::authority::pair_paths;
use crate::ca_names::CA_NAMES;
use crate::error::Error;
use crate::files::read_text;
use crate::layout::leaf_stems;
use crate::leaf::Validity;

/// 2026-01-01, which is before the first release.
const EARLIEST: Timestamp = Timestamp::constant(1_767_225_600, 0);

/// Whether this can be the real time. A machine without a real-time clock boots in 1970, or when its system was built.
pub fn is_set(now: Timestamp) -> bool {
    now >= EARLIEST
}

/// Whether the dates of a certificate in a PKI directory make [`ensure`](crate::ensure) replace it.
///
/// # Errors
/// A file cannot be read.
pub fn is_renewal_due(directory: &Path, now: Timestamp) -> Result<bool, Error> {
    let validity = |stem: &str| {
        let (path, _) = pair_paths(directory, stem);
        read_text(&path)?.map(|pem| Validity::of(&path, &pem)).transpose()
    };
    for (stem, common_name) in CA_NAMES {
        if validity(stem)?.is_some_and(|ca| ca.wants_renewal_as_ca(common_name, now)) {
            return Ok(true);
        }
    }
    for stem in leaf_stems(directory)? {
        if validity(&stem)?.is_some_and(|leaf| leaf.wants_renewal(now)) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::tls::{ClientTrust, certificates};
    use crate::{Config, Pki, RequestedUsage, ensure};

    const DAY: Duration = Duration::from_secs(24 * 3600);
    const TODAY: Timestamp = Timestamp::constant(1_800_000_000, 0);
    const BOOT: Timestamp = Timestamp::constant(20, 0);

    fn config(directory: &Path) -> Config {
        Config {
            directory: directory.to_owned(),
            node_name: "node-1".into(),
            server_names: Vec::new(),
            node_addresses: vec![[192, 0, 2, 7].into()],
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
        }
    }

    /// The certificates, CAs included, that are not valid at a time.
    fn invalid(directory: &Path, at: Timestamp) -> Vec<String> {
        let mut stems = leaf_stems(directory).unwrap();
        stems.extend(CA_NAMES.map(|(stem, _)| stem.to_owned()));
        stems.retain(|stem| {
            let text = std::fs::read(pair_paths(directory, stem).0).unwrap();
            let (_, pem) = x509_parser::pem::parse_x509_pem(&text).unwrap();
            let validity = pem.parse_x509().unwrap().validity().clone();
            !(validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&at.as_second())
        });
        stems
    }

    fn trusts(ca_of: &Pki, certificate_pem: &str, at: Timestamp) -> bool {
        let trust = ClientTrust::new(ca_of.client_ca.certificate_pem()).unwrap();
        trust.verify(&certificates(certificate_pem).unwrap(), at.as_second().unsigned_abs()).is_ok()
    }

    #[test]
    fn startup_renews_expired_and_not_yet_valid_certificates() {
        let hours = |n: u64| Duration::from_secs(n * 3600);
        for first in [TODAY + hours(9), TODAY + 30 * DAY, TODAY + 9000 * DAY, TODAY - 396 * DAY, BOOT] {
            let directory = tempfile::tempdir().unwrap();
            let (path, config) = (directory.path(), config(directory.path()));
            let before = ensure(&config, first).unwrap();
            assert!(!invalid(path, TODAY).is_empty() && is_renewal_due(path, TODAY).unwrap(), "{first}");
            let after = ensure(&config, TODAY).unwrap();
            assert_eq!(invalid(path, TODAY), [""; 0], "{first}");
            assert!(trusts(&before, &after.admin.certificate_pem, TODAY), "{first}: the CA keeps its key");
            assert!(!is_renewal_due(path, TODAY).unwrap(), "{first}");
            assert_eq!(ensure(&config, TODAY).unwrap().changed, [""; 0], "{first}");
        }
    }

    #[test]
    fn a_clock_that_is_behind_shortens_no_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let (path, config) = (directory.path(), config(directory.path()));
        let today = TODAY + 5000 * DAY;
        ensure(&config, today).unwrap();
        ensure(&config, TODAY).unwrap();
        for at in [TODAY, today, today + 364 * DAY] {
            assert_eq!(invalid(path, at), [""; 0], "{at}");
        }
    }

    #[test]
    fn boot_with_the_clock_at_1970_keeps_certificates_valid() {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut config) = (directory.path(), config(directory.path()));
        ensure(&config, TODAY).unwrap();
        assert!(!is_renewal_due(path, BOOT).unwrap());
        assert_eq!(ensure(&config, BOOT).unwrap().changed, [""; 0]);
        // DHCP answers before NTP does.
        for last in [8, 9] {
            config.node_addresses = vec![[192, 0, 2, last].into()];
            assert_eq!(ensure(&config, BOOT).unwrap().changed.len(), 4);
            assert_eq!(invalid(path, TODAY), [""; 0]);
        }
    }

    #[test]
    fn a_request_is_signed_in_the_first_minutes_of_1970() {
        let directory = tempfile::tempdir().unwrap();
        let pki = ensure(&config(directory.path()), BOOT).unwrap();
        let (request, _) = crate::certificate_request(&crate::Identity::client("jane", None)).unwrap();
        let signed = pki.client_ca.sign_request(&request, &[RequestedUsage::Client], DAY, BOOT).unwrap();
        assert!(trusts(&pki, &signed, BOOT));
    }
}
