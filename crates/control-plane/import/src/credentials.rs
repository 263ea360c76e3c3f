//! The CAs and keys that existing kubeconfigs and tokens depend on.
//!
//! Certificates other than the CAs are not carried over: the server issues its own at its first start. Neither is
//! etcd's CA, since the new store has no clients or peers yet.

use std::net::IpAddr;
use std::path::Path;

use isopod_apiserver::authn::ServiceAccountTokens;
use jiff::Timestamp;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

use crate::cluster::DataFile;
use crate::error::Error;
use crate::root::read_text;

/// A CA that can sign.
#[derive(Clone)]
pub struct Ca {
    /// Its certificate, and any others that are trusted with it.
    bundle_pem: String,
    key_pem: String,
}

impl Ca {
    /// Reads a CA from its PEM files.
    ///
    /// # Errors
    /// A file is missing or damaged, or the two do not match.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, Error> {
        let bundle_pem = read_text(certificate)?;
        if !key.exists() {
            return Err(Error::Refused(format!(
                "{} is missing, as with an external CA: isopod issues its own certificates, so copy the key there",
                key.display()
            )));
        }
        Self::from_pem((certificate, bundle_pem), (key, read_text(key)?))
    }

    /// A CA from the content of its files, whose paths are for errors.
    ///
    /// # Errors
    /// Either is damaged, or the two do not match.
    pub fn from_pem(certificate: (&Path, String), key: (&Path, String)) -> Result<Self, Error> {
        match isopod_pki::Authority::from_pem((certificate.0, &certificate.1), (key.0, &key.1)) {
            Ok(_) => Ok(Self { bundle_pem: certificate.1, key_pem: key.1 }),
            // The advice in these errors, to remove the file, would destroy the source.
            Err(isopod_pki::Error::Corrupt { path, reason }) => Err(Error::Damaged { path, reason }),
            Err(_) => Err(Error::damaged(key.0, format!("it is not the key of {}", certificate.0.display()))),
        }
    }

    /// Whether the bundles have a certificate in common.
    pub(crate) fn is_in(&self, bundle_pem: &str) -> bool {
        let others = blocks(bundle_pem);
        blocks(&self.bundle_pem).iter().any(|own| others.iter().any(|other| other.contents == own.contents))
    }

    fn has_expired(&self, now: Timestamp) -> bool {
        let is_valid = |block: &Pem| {
            block.parse_x509().is_ok_and(|parsed| parsed.validity().not_after.timestamp() > now.as_second())
        };
        !blocks(&self.bundle_pem).iter().any(is_valid)
    }
}

fn blocks(pem: &str) -> Vec<Pem> {
    Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok).collect()
}

/// The keys of service account tokens.
#[derive(Clone)]
pub struct ServiceAccountKeys {
    signing_pem: String,
    verifying_pem: String,
}

impl ServiceAccountKeys {
    /// `signing` has the private key; the first, if there are several. `verifying` are the files of all keys whose tokens
    /// are accepted, public or private. Each is a path for errors, and the content.
    ///
    /// # Errors
    /// A file has no usable key.
    pub fn new(signing: (&Path, String), verifying: &[(&Path, String)]) -> Result<Self, Error> {
        let check = |path: &Path, others: &[String]| {
            let tokens = ServiceAccountTokens::new("issuer", &[], &signing.1, others);
            tokens.map(drop).map_err(|error| Error::damaged(path, error))
        };
        check(signing.0, &[])?;
        let mut verifying_pem = String::new();
        for (path, pem) in verifying {
            check(path, std::slice::from_ref(pem))?;
            verifying_pem.extend([pem.trim_end(), "\n"]);
        }
        Ok(Self { signing_pem: signing.1, verifying_pem })
    }
}

/// What clients trust, and are trusted by.
#[derive(Clone)]
pub struct Credentials {
    /// Signs the certificates in kubeconfigs.
    pub client_ca: Ca,
    /// Signs the API server's certificate. With kubeadm it is the client CA.
    pub serving_ca: Ca,
    /// Signs the certificate with which the API server calls extension API servers.
    pub front_proxy_ca: Ca,
    /// Sign and verify service account tokens.
    pub service_account_keys: ServiceAccountKeys,
}

impl Credentials {
    fn cas(&self) -> [(&'static str, &Ca); 3] {
        [
            ("client-ca", &self.client_ca),
            ("serving-ca", &self.serving_ca),
            ("front-proxy-ca", &self.front_proxy_ca),
        ]
    }

    pub(crate) fn check(&self, now: Timestamp) -> Result<(), Error> {
        match self.cas().into_iter().find(|(_, ca)| ca.has_expired(now)) {
            Some((stem, _)) => {
                Err(Error::Refused(format!("the cluster's {stem} has expired: renew it first")))
            }
            None => Ok(()),
        }
    }

    /// The files under the names that `isopod-pki` reads.
    pub(crate) fn files(&self) -> Vec<DataFile> {
        let file = |name: &str, content: &str| DataFile {
            path: Path::new("pki").join(name),
            content: content.to_owned(),
            flag: None,
        };
        let keys = &self.service_account_keys;
        let mut files = vec![file("sa.key", &keys.signing_pem)];
        // The signing key's own tokens are always accepted.
        if blocks(&keys.verifying_pem).len() > 1 {
            let flag = Some("service-account-key-file");
            files.push(DataFile { flag, ..file("sa-imported.pem", &keys.verifying_pem) });
        }
        for (stem, ca) in self.cas() {
            files.push(file(&format!("{stem}.crt"), &ca.bundle_pem));
            files.push(file(&format!("{stem}.key"), &ca.key_pem));
        }
        files
    }
}

/// The DNS names and IP addresses of the first certificate in a file.
pub(crate) fn alternative_names(path: &Path) -> Result<Vec<String>, Error> {
    let blocks = blocks(&read_text(path)?);
    let certificate = blocks.first().and_then(|block| block.parse_x509().ok());
    let certificate = certificate.ok_or_else(|| Error::damaged(path, "no certificate found"))?;
    let extension = certificate.subject_alternative_name().map_err(|error| Error::damaged(path, error))?;
    let text = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(*octets).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*octets).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    };
    Ok(extension.iter().flat_map(|names| &names.value.general_names).filter_map(text).collect())
}
