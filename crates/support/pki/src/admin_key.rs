//! The administrator's key, which is RSA because fabric8's Java client before version 7 loads no other type.
//!
//! Generating one takes as long as a server's start. So the certificate is first issued for an ECDSA key like all others,
//! and issued again for an RSA key once the server runs. Copies of the first stay valid.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use isopod_files::atomic::{Durability, Options, write_with};
use jiff::Timestamp;

use crate::authority::{Authority, pair_paths};
use crate::error::Error;
use crate::files::{io, read_text};
use crate::key::{PrivateKey, PublicKey};
use crate::layout::Pki;
use crate::leaf::{Identity, LEAF_LIFE, Leaf, Validity};

pub(crate) const STEM: &str = "admin";

pub(crate) fn identity() -> Identity {
    Identity::client("kubernetes-admin", Some("system:masters"))
}

impl Leaf {
    /// Whether its key is an RSA key.
    pub fn has_rsa_key(&self) -> bool {
        PrivateKey::from_pem(self.key_pem.as_bytes())
            .is_ok_and(|key| matches!(key.public(), PublicKey::Rsa { .. }))
    }
}

impl Authority {
    /// Issues an administrator's certificate for `key`, for as long as a server's own.
    ///
    /// # Errors
    /// The CA cannot sign.
    pub fn issue_admin(&self, key: &PrivateKey, now: Timestamp) -> Result<Leaf, Error> {
        self.admin_leaf(key, LEAF_LIFE, now)
    }

    fn admin_leaf(&self, key: &PrivateKey, life: Duration, now: Timestamp) -> Result<Leaf, Error> {
        Ok(Leaf {
            certificate_pem: self.certify(&identity(), key, life, now)?,
            key_pem: key.to_labelled_pem(),
        })
    }
}

impl Pki {
    /// Issues the administrator's certificate for `key`, and stores both in `directory`. Returns false, and changes
    /// nothing, if the stored certificate is no longer the one that was loaded.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn replace_admin_key(
        &mut self,
        directory: &Path,
        key: &PrivateKey,
        now: Timestamp,
    ) -> Result<bool, Error> {
        let (cert_path, key_path) = pair_paths(directory, STEM);
        if read_text(&cert_path)?.as_ref() != Some(&self.admin.certificate_pem) {
            return Ok(false);
        }
        let life = Validity::of(&cert_path, &self.admin.certificate_pem)?.life_of_replacement(LEAF_LIFE, now);
        let leaf = self.client_ca.admin_leaf(key, life, now)?;
        // Clients read these files, so both are synced before the two renames follow each other.
        let options = Options { durability: Durability::ProcessCrash, ..Options::PRIVATE };
        let written = write_with(&cert_path, options, |file| {
            file.write_all(leaf.certificate_pem.as_bytes())?;
            file.sync_all()?;
            write_with(&key_path, options, |file| {
                file.write_all(leaf.key_pem.as_bytes())?;
                file.sync_all()
            })
        });
        written.map_err(io("write", &cert_path))?;
        self.admin = leaf;
        Ok(true)
    }
}
