//! The credential ID of a bootstrap token.
//!
//! The user name has only the token's ID, which a later token may have too. The credential ID tells the two apart, and a
//! CertificateSigningRequest records it. Upstream gives bootstrap tokens none.

use sha2::{Digest, Sha256};

/// The key of the credential ID in a user's extra attributes.
pub const EXTRA_KEY: &str = "authentication.kubernetes.io/credential-id";

/// The ID of the token with this secret in the Secret with this UID.
pub fn credential_id(secret_uid: &str, token_secret: &[u8]) -> String {
    let digest =
        Sha256::new().chain_update(secret_uid).chain_update(".").chain_update(token_secret).finalize();
    format!("BootstrapTokenSHA256={digest:x}")
}
