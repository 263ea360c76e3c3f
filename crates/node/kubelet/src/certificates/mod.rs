//! Certificate bootstrap and rotation for a standalone kubelet. Certificates are obtained through
//! CertificateSigningRequests (CSRs), renewed well before they expire, and used without a restart. They are stored with
//! the kubelet's data and take precedence over older ones given by flags.

mod bootstrap;
mod client;
mod error;
mod metrics;
mod serving;

pub use bootstrap::{Kubeconfigs, no_client};
pub use client::connect;
pub use error::Error;
pub use isopod_client::node_certificate::{CLIENT_FILE, CaBundles, Purpose, SERVING_FILE};
pub use serving::{Serving, keep_serving, keep_serving_in, self_signed};

use error::unusable;
use isopod_backoff::Backoff;
use isopod_client::node_certificate::{keep, request};
use isopod_client::{Clock, SystemClock};
use isopod_pki::{Identity, Leaf};
use jiff::{SignedDuration, Timestamp};
use metrics::RotationMetrics;
use rand::Rng;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The fraction of a certificate's lifetime after which it is rotated: random within this range, as upstream.
const RENEW_AT: std::ops::Range<f64> = 0.7..0.9;
/// How often the rotation deadline is checked, because the wall clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Retry delays with and without a current certificate. The first are short, since servers restart in a CA rotation.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
const RETRY_WITHOUT_CERTIFICATE: Duration = Duration::from_secs(2);

/// A parsed certificate with its key.
#[derive(Debug)]
pub struct Certificate {
    leaf: Leaf,
    identity: Identity,
    not_before: Timestamp,
    not_after: Timestamp,
}

fn address(octets: &[u8]) -> Option<std::net::IpAddr> {
    let four = <[u8; 4]>::try_from(octets).map(Into::into);
    four.or_else(|_| <[u8; 16]>::try_from(octets).map(Into::into)).ok()
}

impl Certificate {
    /// Parses a certificate.
    ///
    /// # Errors
    /// `leaf` is not a valid certificate.
    pub fn of(leaf: Leaf, purpose: Purpose) -> Result<Self, Error> {
        let der = isopod_pki::tls::certificates(&leaf.certificate_pem)?;
        let bad = unusable("a certificate that cannot be read");
        let (_, parsed) = X509Certificate::from_der(&der[0]).map_err(|error| bad(&error))?;
        let subject = parsed.subject();
        let name = subject.iter_common_name().next().and_then(|n| n.as_str().ok()).unwrap_or_default();
        let group = subject.iter_organization().next().and_then(|o| o.as_str().ok());
        let mut identity = match purpose {
            Purpose::Client => Identity::client(name, group),
            Purpose::Serving => {
                Identity { organization: group.map(str::to_owned), ..Identity::server(name, [], []) }
            }
        };
        let names = parsed.subject_alternative_name().ok().flatten();
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::DNSName(name) => identity.dns_names.extend([(*name).to_owned()]),
                GeneralName::IPAddress(octets) => identity.addresses.extend(address(octets)),
                _ => {}
            }
        }
        let validity = parsed.validity();
        let (not_before, not_after) = (
            Timestamp::from_second(validity.not_before.timestamp()).map_err(|error| bad(&error))?,
            Timestamp::from_second(validity.not_after.timestamp()).map_err(|error| bad(&error))?,
        );
        Ok(Certificate { identity, leaf, not_before, not_after })
    }

    /// Loads the certificate stored by an earlier run.
    fn kept(path: &Path, purpose: Purpose) -> Option<Self> {
        let text = std::fs::read_to_string(path).ok()?;
        Certificate::of(Leaf { certificate_pem: text.clone(), key_pem: text }, purpose).ok()
    }

    /// The rotation deadline of a certificate from an earlier run. One that is not valid yet was issued by a server whose
    /// clock was ahead. A new one is not judged so, or a node whose own clock is behind would never stop asking.
    fn first_due(&self, now: Timestamp) -> Timestamp {
        if now < self.not_before && isopod_pki::clock::is_set(now) { now } else { self.due() }
    }

    /// The rotation deadline.
    fn due(&self) -> Timestamp {
        let life = self.not_after.duration_since(self.not_before).as_secs_f64();
        let part = SignedDuration::from_secs_f64(life * rand::rng().random_range(RENEW_AT));
        self.not_before.checked_add(part).unwrap_or(self.not_before)
    }
}

/// Returns the certificate that expires later.
fn newer(configured: Option<Certificate>, kept: Option<Certificate>) -> Option<Certificate> {
    configured.into_iter().chain(kept).max_by_key(|certificate| certificate.not_after)
}

/// The current CA bundles, if the caller tracks them.
pub type Signers = Option<watch::Receiver<CaBundles>>;

/// Waits for a CA rotation.
async fn wait_for_ca_rotation(signers: &mut Signers) {
    let changed = match signers {
        Some(signers) => signers.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending().await
    }
}

/// Rotates one certificate.
struct CertificateRotator {
    purpose: Purpose,
    /// The subject to request.
    identity: Identity,
    /// Where the certificate is stored.
    path: PathBuf,
    client: isopod_client::Client,
    signers: Signers,
}

impl CertificateRotator {
    /// Whether the certificate was issued by a CA that no longer signs, and will soon not be trusted.
    fn is_outdated(&self, certificate: &Certificate) -> bool {
        let Some(signers) = &self.signers else { return false };
        let bundles = signers.borrow();
        let bundle = match self.purpose {
            Purpose::Client => &bundles.client,
            Purpose::Serving => &bundles.serving,
        };
        certificate.leaf.is_signed_by(bundle).is_ok_and(|signed| !signed)
    }

    /// Rotates the certificate before each expiry. If there is none, requests one at once.
    async fn run(
        mut self,
        mut current: Option<Certificate>,
        take: impl Fn(&Leaf) -> Result<(), Error>,
        shutdown: CancellationToken,
    ) {
        let metrics = RotationMetrics::new(self.purpose, current.as_ref().map(|current| current.not_after));
        let good = |keeper: &CertificateRotator, current: &Certificate| !keeper.is_outdated(current);
        let mut due = current
            .as_ref()
            .filter(|c| good(&self, c))
            .map_or(Timestamp::UNIX_EPOCH, |c| c.first_due(SystemClock.now()));
        let mut retry = RETRY;
        loop {
            let left = Duration::try_from(due.duration_since(SystemClock.now())).unwrap_or_default();
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(left.min(CHECK_INTERVAL)) => {}
                () = wait_for_ca_rotation(&mut self.signers) => {
                    if current.as_ref().is_some_and(|current| !good(&self, current)) {
                        due = Timestamp::UNIX_EPOCH;
                        retry.reset();
                    }
                }
            }
            if SystemClock.now() < due {
                continue;
            }
            let renewed = tokio::select! {
                () = shutdown.cancelled() => return,
                renewed = self.renew(&take) => renewed,
            };
            match renewed {
                Ok(new) => {
                    info!(purpose = ?self.purpose, until = %new.not_after, "rotated kubelet certificate");
                    // In an HA cluster, one server may still sign with the old CA.
                    due = if good(&self, &new) {
                        retry.reset();
                        new.due()
                    } else {
                        SystemClock.now() + retry.next_delay()
                    };
                    metrics.renewed(new.not_after);
                    current = Some(new);
                }
                Err(error) => {
                    metrics.failed();
                    let until = current.as_ref().map(|c| c.not_after.to_string());
                    warn!(
                        purpose = ?self.purpose,
                        error = error.report(),
                        until,
                        "failed to obtain a new kubelet certificate"
                    );
                    due = SystemClock.now()
                        + if current.is_some() { retry.next_delay() } else { RETRY_WITHOUT_CERTIFICATE };
                }
            }
        }
    }

    async fn renew(&self, take: &impl Fn(&Leaf) -> Result<(), Error>) -> Result<Certificate, Error> {
        let leaf = request(&self.client, self.purpose, &self.identity).await?;
        keep(&self.path, &leaf)?;
        take(&leaf)?;
        Certificate::of(leaf, self.purpose)
    }
}

/// Makes the names of missing certificates symlinks, in a directory that upstream's kubelet may use later. That kubelet
/// fails to rotate a certificate whose name is a regular file.
///
/// # Errors
/// A symlink cannot be created.
pub fn link_as_upstream(directory: &Path) -> std::io::Result<()> {
    for name in [CLIENT_FILE, SERVING_FILE] {
        let link = directory.join(name);
        if link.symlink_metadata().is_err() {
            std::os::unix::fs::symlink(name.replace("current", "isopod"), link)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_expiring_certificate_is_used_and_renewed_before_expiry() {
        let now = SystemClock.now();
        let make = |name: &str, hours: u64| {
            let identity = Identity::client(name, Some("system:nodes"));
            let life = Duration::from_secs(hours * 3600);
            let leaf = Leaf::self_signed(&identity, life, now).expect("a leaf");
            Certificate::of(leaf, Purpose::Client).expect("a certificate")
        };
        let short = make("system:node:a", 1);
        assert_eq!(short.identity, Identity::client("system:node:a", Some("system:nodes")));
        let due = short.due();
        assert!(due > now && due < short.not_after, "{due}");
        let early = now - Duration::from_secs(3600);
        assert_eq!(short.first_due(early), early, "it was issued by a clock that was ahead");
        assert!(short.first_due(now) > now && short.first_due(Timestamp::UNIX_EPOCH) > now);
        let long = make("system:node:a", 2).not_after;
        let of = |hours| Some(make("system:node:a", hours));
        for (configured, kept) in [(of(1), of(2)), (of(2), of(1)), (None, of(2)), (of(2), None)] {
            assert_eq!(newer(configured, kept).expect("one of them").not_after, long);
        }
    }

    #[test]
    fn writing_a_certificate_keeps_upstreams_symlinks() {
        let dir = tempfile::tempdir().expect("a directory");
        std::os::unix::fs::symlink(dir.path().join("dated.pem"), dir.path().join(CLIENT_FILE))
            .expect("a symlink");
        link_as_upstream(dir.path()).expect("linked");
        for path in [CLIENT_FILE, SERVING_FILE].map(|name| dir.path().join(name)) {
            keep(&path, &Leaf { certificate_pem: "a".into(), key_pem: "b".into() }).expect("written");
            assert!(path.is_symlink());
            assert_eq!(std::fs::read_to_string(path).expect("read"), "ab");
        }
    }

    #[test]
    fn identity_is_read_back_from_a_serving_certificate() {
        let names = ["a".to_owned()];
        let mut identity = Identity::server("system:node:a", names, [[192, 0, 2, 1].into()]);
        identity.organization = Some("system:nodes".into());
        let leaf =
            Leaf::self_signed(&identity, Duration::from_secs(3600), SystemClock.now()).expect("a leaf");
        assert_eq!(Certificate::of(leaf, Purpose::Serving).expect("a certificate").identity, identity);
    }
}
