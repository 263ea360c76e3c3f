//! TLS for user-supplied servers, such as webhooks and extension API servers, each with its own CA bundle.

use std::path::Path;
use std::sync::Arc;

use isopod_api::yaml;
use isopod_pki::reload::Files;
use isopod_pki::tls::{ServerTrust, ServingCertificate, certificates};
use isopod_pki::x509::Roots;
use isopod_pki::{CaBundle, Error};
use rustls::ClientConfig;
use rustls::client::{ResolvesClientCert, Resumption};

/// Why a certificate, key or CA that a configuration file names cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PemError {
    #[error("{field}: {why}")]
    Read { field: &'static str, why: String },
    #[error(transparent)]
    Invalid(#[from] Error),
}

impl PemError {
    /// The field at fault and the reason. Invalid content is attributed to `content`.
    pub(crate) fn at(self, content: &'static str) -> (&'static str, String) {
        match self {
            Self::Read { field, why } => (field, why),
            Self::Invalid(error) => (content, error.to_string()),
        }
    }
}

/// Reads the file that `field` names.
pub(crate) fn read_pem(files: &mut Files, field: &'static str, path: &str) -> Result<String, PemError> {
    let fail = |error: &dyn std::fmt::Display| PemError::Read { field, why: format!("{path}: {error}") };
    let bytes = isopod_files::trusted::read(files.add(Path::new(path))).map_err(|error| fail(&error))?;
    Ok(yaml::text(&bytes).map_err(|error| fail(&error))?.into_owned())
}

/// How to verify the server's certificate.
#[derive(Debug, Clone, Copy)]
pub enum Trust<'a> {
    /// It must be signed by a CA in this PEM bundle, or be in the bundle itself.
    Bundle(&'a str),
    /// As `Bundle`, with the content that the bundle has at each handshake.
    Current(&'a CaBundle),
    /// It must be signed by one of the system's root CAs.
    Machine,
    /// No verification.
    Anyone,
}

/// A client certificate that can be rotated; new connections present the new one.
pub type ShownCertificate = ServingCertificate;

/// A client's configuration. `protocols` are ALPN names in order of preference.
///
/// # Errors
/// When the bundle cannot be used.
pub fn client_config(
    trust: Trust<'_>,
    shown: Option<&Arc<ShownCertificate>>,
    protocols: &[&str],
) -> Result<Arc<ClientConfig>, Error> {
    let servers = match trust {
        Trust::Bundle(pem) => {
            let roots = Roots::from_pem(pem.as_bytes());
            if roots.is_empty() {
                // With only malformed certificates, it is the calls that fail.
                certificates(pem)?;
            }
            ServerTrust::new(roots)
        }
        Trust::Current(bundle) => ServerTrust::new(bundle.clone()),
        Trust::Machine => ServerTrust::new(Roots::system()),
        Trust::Anyone => ServerTrust::unverified(),
    };
    let shown = shown.map(|shown| Arc::clone(shown) as Arc<dyn ResolvesClientCert>);
    let mut config = servers.client_config(shown, protocols);
    if matches!(trust, Trust::Current(_)) {
        // A resumed session would keep a replaced CA in effect.
        config.resumption = Resumption::disabled();
    }
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;
    use crate::authn::tests_support::pki;
    use isopod_pki::Identity;
    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::{ServerName, UnixTime};

    #[test]
    fn ca_bundle_trusts_a_signing_ca_or_the_server_certificate_itself() {
        let (pki, now) = pki();
        let ca = &pki.serving_ca;
        let name = "api.default.svc";
        let identity = Identity::server("api", [name.to_owned()], []);
        let signed = ca.issue(&identity, Duration::from_secs(3600), now).expect("leaf").certificate_pem;
        let alone = |ca: IsCa| {
            let mut params = CertificateParams::new([name.to_owned()]).expect("names");
            params.is_ca = ca;
            params.self_signed(&KeyPair::generate().expect("key")).expect("certificate").pem()
        };
        let own = alone(IsCa::ExplicitNoCa);
        let authority = alone(IsCa::Ca(BasicConstraints::Unconstrained));
        let at = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().unsigned_abs()));
        let fits = |bundle: &str, shown: &str, name: &'static str| {
            let bundle = ServerTrust::new(Roots::from_pem(bundle.as_bytes()));
            let chain = certificates(shown).expect("a chain");
            let name = ServerName::try_from(name).expect("a name");
            bundle.verify_server_cert(&chain[0], &[], &name, &[], at).is_ok()
        };
        for (what, bundle, shown, name, want) in [
            ("signed", ca.certificate_pem(), &signed, name, true),
            ("another name", ca.certificate_pem(), &signed, "other.default.svc", false),
            ("another authority", &*own, &signed, name, false),
            ("itself", &own, &own, name, true),
            ("itself, an authority", &authority, &authority, name, true),
            ("itself under another name", &authority, &authority, "other.default.svc", false),
        ] {
            assert_eq!(fits(bundle, shown, name), want, "{what}");
        }
    }
}
