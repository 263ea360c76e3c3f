//! The kubelet's serving certificate.

use super::{Certificate, CertificateRotator, Error, Purpose, Signers, newer};
use isopod_client::{Client, Clock, SystemClock};
use isopod_pki::tls::ServingCertificate;
use isopod_pki::{Identity, Leaf};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Lifetime of a self-signed certificate, as upstream.
const SELF_SIGNED_LIFE: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The node that a serving certificate is for.
pub struct Serving<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The node's IP addresses.
    pub addresses: &'a [IpAddr],
    /// An initial certificate.
    pub configured: Option<Leaf>,
    /// The signing CAs.
    pub signers: Signers,
}

/// A self-signed serving certificate, as upstream's kubelet creates when it has none and requests none.
///
/// # Errors
/// No key can be generated.
pub fn self_signed(node: &str, addresses: &[IpAddr]) -> Result<Leaf, Error> {
    let identity = Identity::server(node, [node.to_owned()], addresses.iter().copied());
    Ok(Leaf::self_signed(&identity, SELF_SIGNED_LIFE, SystemClock.now())?)
}

/// Returns the kubelet's serving certificate: the given one, or a newer one in the directory. It is renewed until
/// `shutdown`. If there is none, one is requested at once. A self-signed one is served until that is issued,
/// because upstream's control plane by default neither approves such requests nor verifies kubelets.
///
/// # Errors
/// The given certificate is unusable.
pub fn keep_serving(
    client: Client,
    serving: Serving<'_>,
    directory: &Path,
    shutdown: CancellationToken,
) -> Result<Arc<ServingCertificate>, Error> {
    let shown = ServingCertificate::awaited();
    keep_serving_in(shown.clone(), client, serving, directory, shutdown)?;
    Ok(shown)
}

/// Like [`keep_serving`], for a certificate that also follows files: the later of a renewal and a change is served.
///
/// # Errors
/// The given certificate is unusable.
pub fn keep_serving_in(
    shown: Arc<ServingCertificate>,
    client: Client,
    serving: Serving<'_>,
    directory: &Path,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let Serving { node, addresses, configured, signers } = serving;
    let user = format!("system:node:{node}");
    let organization = Some("system:nodes".to_owned());
    let own = Identity::server(&user, [node.to_owned()], addresses.iter().copied());
    let identity = Identity { organization, ..own };
    let configured = configured.map(|leaf| Certificate::of(leaf, Purpose::Serving)).transpose()?;
    let path = directory.join(super::SERVING_FILE);
    let kept = Certificate::kept(&path, Purpose::Serving).filter(|kept| kept.identity == identity);
    let is_usable = |kept: &Certificate| {
        let failed = |error: &dyn std::error::Error| tracing::warn!(file = %path.display(), %error, "replacing a damaged certificate");
        ServingCertificate::awaited().replace(&kept.leaf).inspect_err(|error| failed(error)).is_ok()
    };
    let current = newer(configured, kept.filter(is_usable));
    match &current {
        Some(current) => shown.replace(&current.leaf)?,
        None => shown.replace(&self_signed(node, addresses)?)?,
    }
    let keeper = CertificateRotator { purpose: Purpose::Serving, identity, path, client, signers };
    isopod_files::blocking::spawn(async move {
        keeper.run(current, |leaf| Ok(shown.replace(leaf)?), shutdown).await;
    });
    Ok(())
}
