//! The certificate, key and CA files that flags name. Each is [reloaded](isopod_pki::reload) when it changes, as after
//! a renewal by kubeadm or cert-manager.
#![allow(clippy::disallowed_types, reason = "only its tests connect")]

use anyhow::{Context, Result};
use isopod_pki::reload::{Files, Reloading};
use isopod_pki::tls::{ClientTls, ClientTrust, ServingCertificate, client_config};
use isopod_pki::{CaBundle, Leaf};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A file, and the flag that names it.
#[derive(Clone)]
pub struct TlsFile {
    flag: &'static str,
    path: PathBuf,
}

impl std::fmt::Display for TlsFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "--{}: {}", self.flag, self.path.display())
    }
}

impl TlsFile {
    /// The file at `path`, which errors call `--flag`.
    pub fn new(flag: &'static str, path: &Path) -> Self {
        Self { flag, path: path.to_owned() }
    }

    fn read(&self, files: &mut Files) -> Result<String> {
        crate::flag_file::text(self.flag, files.add(&self.path))
    }

    /// The CAs that verify servers, or that are published.
    pub fn bundle(&self) -> Result<CaBundle> {
        let file = self.clone();
        located(CaBundle::reloading(move |files| file.read(files)), self.to_string())
    }

    /// The CAs that verify clients.
    pub fn client_trust(&self) -> Result<Arc<ClientTrust>> {
        let file = self.clone();
        located(ClientTrust::reloading(move |files| file.read(files)), self.to_string()).map(Arc::new)
    }

    /// The certificate in this file, with its key.
    pub fn certificate(&self, key: TlsFile) -> Result<Arc<ServingCertificate>> {
        let (file, location) = (self.clone(), format!("{self}, {key}"));
        located(ServingCertificate::reloading(move |files| leaf(&file, &key, files)), location)
    }
}

/// Names the files in an error about their content. Errors in reading them already do.
fn located<T>(result: Result<T>, location: String) -> Result<T> {
    result.map_err(|error| if error.is::<isopod_pki::Error>() { error.context(location) } else { error })
}

fn leaf(certificate: &TlsFile, key: &TlsFile, files: &mut Files) -> Result<Leaf> {
    Ok(Leaf { certificate_pem: certificate.read(files)?, key_pem: key.read(files)? })
}

/// The API server's TLS for kubelets.
pub fn to_kubelets(ca: TlsFile, certificate: TlsFile, key: TlsFile) -> Result<Arc<ClientTls>> {
    ClientTls::reloading(move |files| {
        let (ca_pem, leaf) = (ca.read(files)?, leaf(&certificate, &key, files)?);
        client_config(&ca_pem, Some(&leaf), &["http/1.1"])
            .with_context(|| format!("{ca}, {certificate}, {key}"))
    })
}

/// A client of an etcd. After a change of its files, requests use new connections.
pub async fn etcd_client(
    servers: &[String],
    ca: Option<&Path>,
    certificate: Option<&Path>,
    key: Option<&Path>,
) -> Result<Arc<dyn isopod_kv::Store>> {
    let (servers, ca) = (servers.to_vec(), ca.map(|path| TlsFile::new("etcd-cafile", path)));
    let pair = certificate.zip(key).map(|(certificate, key)| {
        (TlsFile::new("etcd-certfile", certificate), TlsFile::new("etcd-keyfile", key))
    });
    let channels = Reloading::new(move |files| {
        let tls = ca.as_ref().map(|ca| etcd_tls(ca, pair.as_ref(), files)).transpose()?;
        let channels =
            isopod_kv::grpc::channels(&servers, tls.as_ref()).context("failed to connect to etcd")?;
        anyhow::Ok(Arc::<[_]>::from(channels))
    })?;
    Ok(isopod_kv::grpc::connect_through(move || channels.current()))
}

fn etcd_tls(
    ca: &TlsFile,
    pair: Option<&(TlsFile, TlsFile)>,
    files: &mut Files,
) -> Result<isopod_kv::grpc::TlsConfig> {
    let ca_pem = ca.read(files)?;
    CaBundle::check(&ca_pem).with_context(|| ca.to_string())?;
    let leaf = pair.map(|(certificate, key)| leaf(certificate, key, files)).transpose()?;
    let identity = leaf.map(|leaf| (leaf.certificate_pem.into_bytes(), leaf.key_pem.into_bytes()));
    Ok(isopod_kv::grpc::TlsConfig { ca_pem: ca_pem.into_bytes(), identity, server_name: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_client::{Clock, SystemClock};
    use isopod_pki::Identity;
    use isopod_pki::tls::{Clients, server_config};
    use std::time::Duration;

    #[tokio::test]
    async fn connections_to_kubelets_use_the_current_files() -> Result<()> {
        let identity = Identity { client: true, ..Identity::server("n", ["n".to_owned()], []) };
        let issue = || Leaf::self_signed(&identity, Duration::from_secs(3600), SystemClock.now());
        let (old, new, directory) = (issue()?, issue()?, tempfile::tempdir()?);
        let [certificate, key] = ["crt", "key"].map(|name| TlsFile::new(name, &directory.path().join(name)));
        let write = |leaf: &Leaf| {
            std::fs::write(&certificate.path, &leaf.certificate_pem)?;
            std::fs::write(&key.path, &leaf.key_pem)
        };
        write(&old)?;
        let tls = to_kubelets(certificate.clone(), certificate.clone(), key.clone())?;
        let reaches = async |kubelet: &Leaf| {
            let clients = Clients::Required { ca_pem: kubelet.certificate_pem.clone() };
            let server = server_config(ServingCertificate::new(kubelet)?, &clients, &[])?;
            let (near, far) = tokio::io::duplex(1 << 16);
            let connect = tokio_rustls::TlsConnector::from(tls.current()).connect("n".try_into()?, near);
            tokio::try_join!(connect, tokio_rustls::TlsAcceptor::from(server).accept(far))?;
            anyhow::Ok(())
        };
        reaches(&old).await?;
        write(&new)?;
        isopod_testkit::until_reloaded(async || reaches(&new).await.is_ok()).await;
        assert!(reaches(&old).await.is_err());
        Ok(())
    }

    #[test]
    fn invalid_content_is_reported_with_its_flag() -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let error = TlsFile::new("client-ca-file", file.path()).client_trust().expect_err("no CA");
        assert_eq!(error.to_string(), format!("--client-ca-file: {}", file.path().display()));
        Ok(())
    }
}
