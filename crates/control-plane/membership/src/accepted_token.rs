//! Remembers that a join token is of this machine's cluster.
//!
//! `--token` usually stays in a configuration file, and names a CA certificate that a rotation or a renewal replaces.
//! That must not keep the machine from starting.

use std::path::Path;

use crate::error::Error;
use crate::shared_secret::JoinToken;

/// File in the data directory with the CA hash of the last token that was accepted. It is not confidential.
const FILE: &str = "join-ca.sha256";

impl JoinToken {
    /// Checks that the token names a CA of the bundle, in PEM, or did at an earlier start. A shared secret names no CA,
    /// and always passes.
    pub fn check_cluster(&self, data_dir: &Path, pem: &str) -> Result<(), Error> {
        let Self::Issued(token) = self else { return Ok(()) };
        if std::fs::read(data_dir.join(FILE)).is_ok_and(|accepted| accepted == token.authority()) {
            return Ok(());
        }
        token.check_authority(pem)?;
        self.accept(data_dir);
        Ok(())
    }

    /// Records that the token is of this machine's cluster.
    pub(crate) fn accept(&self, data_dir: &Path) {
        // A full disk must not keep the machine from starting.
        if let Self::Issued(token) = self
            && let Err(error) = isopod_pki::write_private(&data_dir.join(FILE), token.authority())
        {
            tracing::warn!(error = Error::from(error).report(), "failed to record the join token's CA");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Token;
    use isopod_pki::{Identity, Leaf};

    #[test]
    fn token_accepted_before_a_ca_rotation_stays_valid() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new, foreign] = [(); 3].map(|()| {
            let (life, now) = (std::time::Duration::from_secs(60), jiff::Timestamp::UNIX_EPOCH);
            Leaf::self_signed(&Identity::client("ca", None), life, now).unwrap().certificate_pem
        });
        let passes = |named: &str, trusted: &str| {
            let der = isopod_pki::tls::certificates(named).unwrap();
            let token = JoinToken::Issued(Token::new(&der[0], "id".into(), "secret".into()));
            token.check_cluster(directory.path(), trusted).is_ok()
        };
        assert!(!passes(&old, &new));
        assert!(passes(&old, &old));
        assert!(!passes(&foreign, &new));
        assert!(passes(&old, &new));
    }
}
