//! CA rotation, in three steps so that trust is never interrupted:
//!
//! 1. [`add`]: new CAs are created and trusted alongside the old ones, which still sign;
//! 2. [`switch`]: the new CAs sign, and the next [`ensure`](crate::ensure) renews all certificates;
//! 3. [`remove`]: the old CAs are no longer trusted.
//!
//! Every component must pick up the change between steps. `STEM.crt` is the trust bundle; the CA whose key is in
//! `STEM.key` signs, and the new key waits in `STEM.next.key`. Each step is thus one rename per file, and an
//! interrupted step is resumed by running it again. A new CA has the same subject as the old one, because clients
//! select their certificate by the CA names that the server advertises.

use std::fs;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use crate::authority::{CA_LIFE, blocks, generate, pair_paths, parse_key, self_sign, split};
use crate::ca_names::CA_NAMES;
use crate::error::Error;
use crate::files::{io, read_text, write_private};
use crate::key::PrivateKey;
use crate::layout::leaf_stems;
use crate::leaf::Validity;

/// The progress of a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// No rotation is in progress: there is one CA of each kind.
    Settled,
    /// The new CAs are trusted; the old ones still sign.
    Added,
    /// The new ones sign, the old ones are still trusted.
    Switched,
}

fn next_key(directory: &Path, stem: &str) -> PathBuf {
    directory.join(format!("{stem}.next.key"))
}

fn bundle(path: &Path) -> Result<Vec<String>, Error> {
    let missing = || Error::Corrupt { path: path.to_owned(), reason: "it does not exist".into() };
    Ok(blocks(&read_text(path)?.ok_or_else(missing)?))
}

fn key(path: &Path) -> Result<PrivateKey, Error> {
    let missing = || Error::Corrupt { path: path.to_owned(), reason: "it does not exist".into() };
    parse_key(path, &read_text(path)?.ok_or_else(missing)?)
}

/// The certificate of the signing CA, and those of the other trusted CAs.
fn signing(cert: &Path, key_path: &Path) -> Result<(String, String), Error> {
    split(cert, key_path, &bundle(cert)?.concat(), &key(key_path)?)
}

/// Determines the current stage of the CA rotation.
///
/// # Errors
/// A file cannot be read.
pub fn stage(directory: &Path) -> Result<Stage, Error> {
    let mut several = false;
    for (stem, _) in CA_NAMES {
        if next_key(directory, stem).exists() {
            return Ok(Stage::Added);
        }
        several |= bundle(&pair_paths(directory, stem).0)?.len() > 1;
    }
    Ok(if several { Stage::Switched } else { Stage::Settled })
}

/// Creates new CAs, which are trusted alongside the old ones from the next start.
///
/// # Errors
/// A file cannot be read or written. Calling it again resumes.
pub fn add(directory: &Path, now: Timestamp) -> Result<(), Error> {
    for (stem, common_name) in CA_NAMES {
        let (cert, _) = pair_paths(directory, stem);
        let path = next_key(directory, stem);
        if !path.exists() {
            write_private(&path, generate(common_name)?.to_pem().as_bytes())?;
        }
        let key = key(&path)?;
        let trusted = bundle(&cert)?.concat();
        if let Err(Error::Mismatch { .. }) = split(&cert, &path, &trusted, &key) {
            let new = self_sign(common_name, &key, CA_LIFE, now)?;
            write_private(&cert, format!("{trusted}{new}").as_bytes())?;
        }
    }
    Ok(())
}

/// Makes the new CAs the signers.
///
/// # Errors
/// A file cannot be renamed. Calling it again resumes.
pub fn switch(directory: &Path) -> Result<(), Error> {
    for (stem, _) in CA_NAMES {
        let (cert, key) = pair_paths(directory, stem);
        let next = next_key(directory, stem);
        if next.exists() {
            fs::rename(&next, &key).map_err(io("rename a file to", &key))?;
        }
        // The signer goes first, for readers that take only one certificate.
        let (own, others) = signing(&cert, &key)?;
        write_private(&cert, format!("{own}{others}").as_bytes())?;
    }
    Ok(())
}

/// The file stems of certificates signed by a CA that is no longer the signer.
///
/// # Errors
/// A file cannot be read.
pub fn signed_by_others(directory: &Path) -> Result<Vec<String>, Error> {
    let mut signers = Vec::new();
    for (stem, _) in CA_NAMES {
        let (cert, key) = pair_paths(directory, stem);
        signers.push(Validity::of(&cert, &signing(&cert, &key)?.0)?.key_id);
    }
    let mut found = Vec::new();
    for stem in leaf_stems(directory)? {
        let (cert, _) = pair_paths(directory, &stem);
        if let Some(pem) = read_text(&cert)?
            && !signers.contains(&Validity::of(&cert, &pem)?.issuer_key_id)
        {
            found.push(stem);
        }
    }
    Ok(found)
}

/// Removes all CAs except the signers from the trust bundles.
///
/// # Errors
/// A file cannot be read or written. Calling it again resumes.
pub fn remove(directory: &Path) -> Result<(), Error> {
    for (stem, _) in CA_NAMES {
        let (cert, key) = pair_paths(directory, stem);
        let (own, _) = signing(&cert, &key)?;
        write_private(&cert, own.as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{ClientTrust, certificates};
    use crate::{Config, Leaf, ensure};

    #[test]
    fn ca_rotation_keeps_mutual_trust_at_every_step() {
        let temporary = tempfile::tempdir().expect("temporary directory");
        let directory = temporary.path().join("pki");
        let config = Config {
            directory: directory.clone(),
            node_name: "node-1".into(),
            server_names: Vec::new(),
            node_addresses: vec![[192, 0, 2, 7].into()],
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
        };
        let now: Timestamp = "2026-05-01T00:00:00Z".parse().expect("a timestamp");
        let start = || ensure(&config, now).expect("start");
        let trusts = |ca: &str, leaf: &Leaf| {
            let chain = certificates(&leaf.certificate_pem).expect("chain");
            let seconds = u64::try_from(now.as_second()).expect("after 1970");
            ClientTrust::new(ca).expect("trust").verify(&chain, seconds).is_ok()
        };
        let first = start();
        assert_eq!(stage(&directory).expect("stage"), Stage::Settled);

        add(&directory, now).expect("add");
        add(&directory, now).expect("doing it again changes nothing");
        assert_eq!(stage(&directory).expect("stage"), Stage::Added);
        let added = start();
        assert!(added.changed.is_empty(), "{:?}", added.changed);
        assert_eq!(blocks(added.client_ca.certificate_pem()).len(), 2);

        switch(&directory).expect("switch");
        assert_eq!(stage(&directory).expect("stage"), Stage::Switched);
        let leaves = leaf_stems(&directory).expect("leaves");
        assert_eq!(signed_by_others(&directory).expect("leaves"), leaves);
        let switched = start();
        assert!(signed_by_others(&directory).expect("leaves").is_empty());
        assert_eq!(switched.changed.len(), leaves.len(), "all certificates are new: {:?}", switched.changed);
        assert!(!trusts(first.client_ca.certificate_pem(), &switched.admin), "another authority signs");
        assert!(
            trusts(added.client_ca.certificate_pem(), &switched.admin),
            "who saw the first step is ready"
        );
        assert!(
            trusts(switched.client_ca.certificate_pem(), &first.admin),
            "old certificates are still good"
        );

        remove(&directory).expect("remove");
        assert_eq!(stage(&directory).expect("stage"), Stage::Settled);
        let removed = start();
        assert!(removed.changed.is_empty(), "{:?}", removed.changed);
        assert!(trusts(removed.client_ca.certificate_pem(), &switched.admin));
        assert!(!trusts(removed.client_ca.certificate_pem(), &first.admin), "the old authority is gone");
    }
}
