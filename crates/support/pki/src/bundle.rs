//! A CA bundle that follows its file, and the verification of servers against it.

use std::fmt::Display;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::reload::{Files, Reloading};
use crate::server_trust::{PresentedChain, ServerCheck, ServerTrust};
use crate::tls::complete_roots;
use crate::x509::Roots;

/// CA certificates in PEM. It is compared and serialized as its current text.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct CaBundle(pub(crate) Arc<Reloading<Arc<str>>>);

impl CaBundle {
    /// The bundle that `read` returns, which is [reloaded](Reloading::new) when its file changes.
    ///
    /// # Errors
    /// It cannot be read, is cut off, or has no usable certificate.
    pub fn reloading<E: From<Error> + Display + 'static>(
        read: impl Fn(&mut Files) -> Result<String, E> + Send + 'static,
    ) -> Result<Self, E> {
        let load = move |files: &mut Files| -> Result<Arc<str>, E> {
            let pem = read(files)?;
            Self::check(&pem)?;
            Ok(pem.into())
        };
        Ok(Self(Arc::new(Reloading::new(load)?)))
    }

    /// Checks that a bundle is complete and has a usable certificate.
    ///
    /// # Errors
    /// It is not so.
    pub fn check(pem: &str) -> Result<(), Error> {
        complete_roots(pem).map(drop)
    }

    /// The current text.
    pub fn pem(&self) -> Arc<str> {
        self.0.current()
    }

    /// Whether the text can change.
    pub fn has_file(&self) -> bool {
        self.0.has_files()
    }

    /// Makes `config` verify servers against the current bundle. It then resumes no sessions, which would skip that.
    pub fn verify_servers_of(&self, config: &mut ClientConfig) {
        config.dangerous().set_certificate_verifier(Arc::new(ServerTrust::new(self.clone())));
        config.resumption = Resumption::disabled();
    }
}

impl From<String> for CaBundle {
    fn from(pem: String) -> Self {
        Self(Arc::new(Reloading::fixed(pem.into())))
    }
}

impl From<CaBundle> for String {
    fn from(bundle: CaBundle) -> Self {
        bundle.pem().to_string()
    }
}

impl PartialEq for CaBundle {
    fn eq(&self, other: &Self) -> bool {
        self.pem() == other.pem()
    }
}

impl Eq for CaBundle {}

/// Parses the bundle at each handshake, which costs little beside the signatures.
impl ServerCheck for CaBundle {
    fn check(&self, server: &PresentedChain<'_>) -> Result<(), rustls::Error> {
        Roots::from_pem(self.pem().as_bytes()).check(server)
    }
}
