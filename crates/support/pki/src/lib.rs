//! The cluster's PKI: certificates and keys are generated at first start, stored in `<data>/pki`, and renewed
//! automatically.
//!
//! - Clients, serving, etcd and the front proxy have separate CAs, so a certificate from one is not valid for another.
//! - [`ensure`] is idempotent. It creates what is missing, renews certificates that have less than a third of their
//!   lifetime left, are [not valid yet](clock) or no longer match (after a node address change, for example), and
//!   reports what changed. It is called at start and then periodically.
//! - Directories are 0700 and files 0600. Files are written atomically: to a temporary file, fsynced and renamed. An
//!   existing but unusable file is reported as an error and never replaced, since it may be the only copy of a trusted
//!   key.
//! - Keys are ECDSA P-256, which is strong and takes microseconds to generate. The administrator's is then
//!   [replaced](Pki::replace_admin_key) by an RSA key.
//!
//! Every TLS client and server loads its [keys](key) and verifies [certificates](x509) here, by the rules of Go.
//!
//! Every TLS connection takes its keys and its verifier from this crate; a pure core uses only its parsers.

mod admin_key;
mod authority;
mod bundle;
mod ca_names;
mod client_trust;
pub mod clock;
#[cfg(test)]
mod compat;
mod der;
mod encode;
mod error;
mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod handshake_log;
pub mod jwt;
pub mod key;
mod key_pair;
mod kubeconfig;
mod layout;
mod leaf;
pub mod pem;
pub mod possession;
mod provider;
pub mod reload;
mod request;
pub mod rotation;
mod server_trust;
pub mod shared;
mod signing;
mod sni;
#[cfg(test)]
mod tests;
pub mod tls;
mod tls_options;
pub mod x509;

pub use authority::{Authority, key_fingerprints};
pub use bundle::CaBundle;
pub use error::Error;
pub use files::{make_directory, write_private};
pub use kubeconfig::{Credentials, embeds_ec_key, kubeconfig};
pub use layout::{Config, Pki, apiserver_identity, ensure, leaf_stems, missing_keys};
pub use leaf::{Identity, Leaf};
pub use request::{RequestedNames, certificate_request, requested_names, stub_request};
pub use signing::{RequestedUsage, certificate_pem, not_after};
pub use tls_options::{TlsOptions, TlsOptionsError};
