//! Follows the CA and the client certificate of a kubeconfig, whether it embeds them or names their files.
//!
//! The rest of the kubeconfig is read once. A version that names another server, or lacks a CA or certificate that the
//! first one had, is not used: it is half written, or needs a restart.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_api::Value;
use isopod_pki::reload::{Files, Reloading};
use isopod_pki::tls::ServingCertificate;
use isopod_pki::{CaBundle, Leaf};
use parking_lot::Mutex;

use crate::connect::ConnectError;
use crate::kubeconfig::read_kubeconfig;
use crate::servers::Servers;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Kubeconfig(#[from] ConnectError),
    #[error("{} is missing or not a regular file", .0.display())]
    NoFile(PathBuf),
    #[error("failed to read {}: {error}", path.display())]
    Read { path: PathBuf, error: std::io::Error },
    #[error("{0}-data is not base64-encoded PEM")]
    Encoding(&'static str),
    #[error(transparent)]
    Invalid(#[from] isopod_pki::Error),
    #[error(
        "the server URL changed, or a CA or certificate was added or removed: restart to apply the change"
    )]
    OtherSettings,
}

/// What the current context of a kubeconfig says about TLS.
struct Content {
    server: String,
    ca_pem: Option<String>,
    /// The client certificate and its key.
    pair: Option<(String, String)>,
}

/// The TLS settings of a kubeconfig file, for [`Servers::following`].
pub struct KubeconfigTls {
    current: Reloading<Arc<Content>>,
    applied: Mutex<Arc<Content>>,
    has_credentials: bool,
}

impl KubeconfigTls {
    /// Call this before the kubeconfig is loaded, so that no change is missed. `None` if the file cannot be followed,
    /// such as a pipe, or is invalid, which loading it reports.
    pub fn of(path: &Path) -> Option<Self> {
        let (path, first) = (path.to_owned(), OnceLock::new());
        let load = move |files: &mut Files| {
            let content = Content::read(&path, files)?;
            let settings = (content.server.clone(), content.ca_pem.is_some(), content.pair.is_some());
            let is_same = *first.get_or_init(|| settings.clone()) == settings;
            if is_same { Ok(Arc::new(content)) } else { Err(Error::OtherSettings) }
        };
        let current = Reloading::new(load).ok()?;
        Some(Self { applied: Mutex::new(current.current()), current, has_credentials: true })
    }

    /// Follows only the CA, for a client that must not present the kubeconfig's certificate.
    #[must_use]
    pub fn without_credentials(self) -> Self {
        Self { has_credentials: false, ..self }
    }

    /// Sets only what has changed, since the kubelet may be using a newer certificate than its kubeconfig has.
    pub(crate) fn apply(&self, servers: &Servers) {
        let mut applied = self.applied.lock();
        let current = self.current.current();
        if Arc::ptr_eq(&applied, &current) {
            return;
        }
        let ca = current.ca_pem.as_ref().filter(|_| current.ca_pem != applied.ca_pem);
        let pair = current.pair.as_ref().filter(|_| self.has_credentials && current.pair != applied.pair);
        let results = [
            pair.map(|(certificate, key)| servers.set_certificate(certificate, key)),
            ca.map(|pem| servers.set_authorities(pem)),
        ];
        for error in results.into_iter().flatten().filter_map(Result::err) {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to apply the reloaded kubeconfig"
            );
        }
        *applied = current;
    }
}

impl Content {
    fn read(path: &Path, files: &mut Files) -> Result<Self, Error> {
        let config = isopod_api::object::value_of(&read_kubeconfig(regular(files.add(path))?)?);
        let find = |list: &str, name: &Value, field: &str| {
            let entry = config[list].as_array().into_iter().flatten().find(|entry| entry["name"] == *name);
            entry.map_or(Value::Null, |entry| entry[field].clone())
        };
        let context = find("contexts", &config["current-context"], "context");
        let cluster = find("clusters", &context["cluster"], "cluster");
        let user = find("users", &context["user"], "user");
        let content = Self {
            server: cluster["server"].as_str().unwrap_or_default().to_owned(),
            ca_pem: pem(&cluster, "certificate-authority", files)?,
            pair: pem(&user, "client-certificate", files)?.zip(pem(&user, "client-key", files)?),
        };
        content.ca_pem.as_deref().map(CaBundle::check).transpose()?;
        if let Some((certificate_pem, key_pem)) = content.pair.clone() {
            ServingCertificate::new(&Leaf { certificate_pem, key_pem })?;
        }
        Ok(content)
    }
}

/// Reading a pipe would take its content from the client.
fn regular(path: &Path) -> Result<&Path, Error> {
    if path.is_file() { Ok(path) } else { Err(Error::NoFile(path.to_owned())) }
}

/// The content of `FIELD-data`, or else of the file that `field` names.
fn pem(entry: &Value, field: &'static str, files: &mut Files) -> Result<Option<String>, Error> {
    if let Some(data) = entry[format!("{field}-data").as_str()].as_str() {
        let decoded = STANDARD.decode(data.trim()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        return decoded.map(Some).ok_or(Error::Encoding(field));
    }
    let Some(path) = entry[field].as_str().map(Path::new) else { return Ok(None) };
    let text = isopod_files::trusted::open(regular(files.add(path))?).and_then(std::io::read_to_string);
    text.map(Some).map_err(|error| Error::Read { path: path.to_owned(), error })
}
