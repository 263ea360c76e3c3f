//! A certificate authority (CA): its self-signed certificate and key, and signing.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyUsagePurpose, SerialNumber,
    SigningKey,
};

use crate::encode;
use crate::error::Error;
use crate::files::{read_text, write_private};
use crate::key::PrivateKey;
use crate::leaf::{Identity, Leaf, Validity, has_signature_of};

/// Validity period of a CA.
pub(crate) const CA_LIFE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Certificates are backdated to tolerate clock skew.
pub(crate) const BACKDATE: Duration = Duration::from_secs(5 * 60);

/// A certificate authority.
pub struct Authority {
    pub(crate) name: String,
    /// Its own certificate, followed by those of other trusted CAs.
    bundle_pem: String,
    /// Its subject key identifier, which the certificates it signs refer to.
    key_id: Vec<u8>,
    /// Its subject in DER.
    subject: Vec<u8>,
    pub(crate) key: PrivateKey,
}

impl Authority {
    /// Loads or creates the CA stored in `directory` as `stem.crt` and `stem.key`. Renewal keeps the key, so issued
    /// certificates stay valid. Returns whether a certificate was created.
    ///
    /// A CA with another name, as that of an imported cluster, is kept until it expires: the certificates that it has
    /// issued name its subject, and clients that have its certificate expect that subject.
    pub(crate) fn ensure(
        directory: &Path,
        stem: &str,
        common_name: &str,
        now: Timestamp,
    ) -> Result<(Self, bool), Error> {
        let (cert_path, key_path) = pair_paths(directory, stem);
        let (key, fresh_key) = match read_text(&key_path)? {
            Some(pem) => (parse_key(&key_path, &pem)?, false),
            None if read_text(&cert_path)?.is_some() => {
                return Err(Error::Mismatch { cert: cert_path, key: key_path });
            }
            None => (generate(common_name)?, true),
        };
        let (mut others, mut life) = (String::new(), CA_LIFE);
        if !fresh_key && let Some(bundle) = read_text(&cert_path)? {
            let (own, rest) = split(&cert_path, &key_path, &bundle, &key)?;
            let validity = Validity::of(&cert_path, &own)?;
            // An imported CA may be an intermediate one, or have a signature algorithm that is no longer accepted.
            if validity.is_root_named(common_name) && !has_signature_of(&own, &own) {
                return Err(Error::Corrupt { path: cert_path, reason: "its signature is invalid".into() });
            }
            if !validity.wants_renewal_as_ca(common_name, now) {
                return Ok((Self::load(&cert_path, common_name, &own, &rest, key)?, false));
            }
            (others, life) = (rest, validity.life_of_replacement(CA_LIFE, now));
        } else if !fresh_key {
            tracing::warn!(file = %cert_path.display(), "CA certificate is missing, creating a new one for the existing CA key");
        }
        let own = self_sign(common_name, &key, life, now)?;
        if fresh_key {
            write_private(&key_path, key.to_pem().as_bytes())?;
        }
        write_private(&cert_path, format!("{own}{others}").as_bytes())?;
        Ok((Self::load(&cert_path, common_name, &own, &others, key)?, true))
    }

    /// Loads a CA from PEM files, as given to `kube-controller-manager --cluster-signing-cert-file`.
    ///
    /// # Errors
    /// Either file cannot be parsed, or the key does not match the certificate.
    pub fn from_files(cert_path: &Path, key_path: &Path) -> Result<Self, Error> {
        let missing =
            |path: &Path| Error::Corrupt { path: path.to_owned(), reason: "it does not exist".into() };
        let cert = read_text(cert_path)?.ok_or_else(|| missing(cert_path))?;
        let key = read_text(key_path)?.ok_or_else(|| missing(key_path))?;
        Self::from_pem((cert_path, &cert), (key_path, &key))
    }

    /// [`Self::from_files`] for files that have been read, each given by its path and its content.
    ///
    /// # Errors
    /// Either cannot be parsed, or the key does not match the certificate.
    pub fn from_pem((cert_path, cert): (&Path, &str), (key_path, key): (&Path, &str)) -> Result<Self, Error> {
        let key = parse_key(key_path, key)?;
        let (own, others) = split(cert_path, key_path, cert, &key)?;
        Self::load(cert_path, &cert_path.display().to_string(), &own, &others, key)
    }

    fn load(path: &Path, name: &str, own: &str, others: &str, key: PrivateKey) -> Result<Self, Error> {
        let Validity { key_id, subject, .. } = Validity::of(path, own)?;
        Ok(Self { name: name.to_owned(), bundle_pem: format!("{own}{others}"), key_id, subject, key })
    }

    /// The trust bundle: this CA's certificate and, during CA rotation, the other CA's too.
    pub fn certificate_pem(&self) -> &str {
        &self.bundle_pem
    }

    /// The CA's subject key identifier.
    pub(crate) fn key_id(&self) -> &[u8] {
        &self.key_id
    }

    /// Generates a key and issues a certificate for it.
    ///
    /// # Errors
    /// A name is not valid in a certificate.
    pub fn issue(&self, identity: &Identity, life: Duration, now: Timestamp) -> Result<Leaf, Error> {
        let key = generate(&identity.common_name)?;
        Ok(Leaf { certificate_pem: self.certify(identity, &key, life, now)?, key_pem: key.to_pem() })
    }

    /// Issues a certificate for a key, in PEM.
    pub(crate) fn certify(
        &self,
        identity: &Identity,
        key: &PrivateKey,
        life: Duration,
        now: Timestamp,
    ) -> Result<String, Error> {
        let failed = |source| Error::Make { subject: identity.common_name.clone(), source };
        let mut params = identity.params().map_err(failed)?;
        self.set_common(&mut params, life, now);
        encode::issued(&params, key, (self.subject.as_slice(), self.key_id(), &self.key)).map_err(failed)
    }

    fn set_common(&self, params: &mut CertificateParams, life: Duration, now: Timestamp) {
        set_life(params, life, now);
        params.serial_number = Some(random_serial());
        params.use_authority_key_identifier_extension = true;
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Identifies each CA of a bundle, in order, by 128 bits of the SHA-256 of its public key in hexadecimal. Unlike a hash
/// of the certificate, this survives the CA's renewal.
///
/// # Errors
/// A certificate cannot be parsed.
pub fn key_fingerprints(bundle_pem: &str) -> Result<Vec<String>, Error> {
    let fingerprint = |block: &String| {
        let key = Validity::of(Path::new("the CA bundle"), block)?.public_key;
        let digest = ring::digest::digest(&ring::digest::SHA256, &key);
        let bits = digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        Ok(format!("{:032x}", u128::from_be_bytes(*bits)))
    };
    blocks(bundle_pem).iter().map(fingerprint).collect()
}

/// Splits a bundle into PEM blocks.
pub(crate) fn blocks(pem: &str) -> Vec<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let blocks = pem.split_inclusive(END).filter(|block| block.ends_with(END));
    blocks.map(|block| format!("{}\n", block.trim_start())).collect()
}

/// The certificate of a bundle that belongs to a key, and the others.
pub(crate) fn split(
    cert_path: &Path,
    key_path: &Path,
    bundle: &str,
    key: &PrivateKey,
) -> Result<(String, String), Error> {
    let (mut own, mut others) = (None, String::new());
    for block in blocks(bundle) {
        let belongs = Validity::of(cert_path, &block)?.public_key == key.public().to_spki();
        if belongs && own.is_none() {
            own = Some(block);
        } else {
            others.push_str(&block);
        }
    }
    if own.is_none() && others.is_empty() {
        return Err(Error::Corrupt { path: cert_path.to_owned(), reason: "no certificate found".into() });
    }
    let own = own.ok_or_else(|| Error::Mismatch { cert: cert_path.to_owned(), key: key_path.to_owned() })?;
    Ok((own, others))
}

pub(crate) fn pair_paths(directory: &Path, stem: &str) -> (PathBuf, PathBuf) {
    (directory.join(format!("{stem}.crt")), directory.join(format!("{stem}.key")))
}

pub(crate) fn parse_key(path: &Path, pem: &str) -> Result<PrivateKey, Error> {
    PrivateKey::from_pem(pem.as_bytes())
        .map_err(|error| Error::Corrupt { path: path.to_owned(), reason: error.to_string() })
}

pub(crate) fn generate(subject: &str) -> Result<PrivateKey, Error> {
    PrivateKey::generate()
        .map_err(|_| Error::Make { subject: subject.to_owned(), source: rcgen::Error::RingUnspecified })
}

pub(crate) fn self_sign(
    common_name: &str,
    key: &impl SigningKey,
    life: Duration,
    now: Timestamp,
) -> Result<String, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_life(&mut params, life, now);
    params.serial_number = Some(random_serial());
    encode::self_signed(&params, key)
        .map_err(|source| Error::Make { subject: common_name.to_owned(), source })
}

pub(crate) fn set_life(params: &mut CertificateParams, life: Duration, now: Timestamp) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let since_epoch = Duration::from_secs(u64::try_from(now.as_second()).unwrap_or(0));
    params.not_before = epoch + since_epoch.saturating_sub(BACKDATE);
    params.not_after = epoch + since_epoch + life;
}

/// Sixteen random bytes, positive and never zero, as RFC 5280 asks.
pub(crate) fn random_serial() -> SerialNumber {
    let mut bytes: [u8; 16] = rand::random();
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    SerialNumber::from_slice(&bytes)
}
