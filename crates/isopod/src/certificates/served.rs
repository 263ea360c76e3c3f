//! Renews the running server's certificates, periodically and on SIGHUP, and puts them into use immediately.

use crate::config::Config;
use anyhow::{Context, Result};
use isopod_apiserver::trust::ShownCertificate;
use isopod_client::{Clock, SystemClock};
use isopod_membership::{Member, user_kubeconfig};
use isopod_pki::tls::{ClientTls, ServingCertificate};
use isopod_pki::{Leaf, Pki};
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::info;

/// How often certificates are looked at; they are renewed long before they expire.
const CHECK: Duration = Duration::from_secs(12 * 60 * 60);

/// Everything that holds a certificate of this process.
pub(crate) struct ServedCertificates {
    /// What the API server shows.
    pub(crate) apiserver: Arc<ServingCertificate>,
    /// What the kubelet shows.
    pub(crate) kubelet: Arc<ServingCertificate>,
    /// What the API server shows kubelets.
    pub(crate) to_kubelets: Arc<ClientTls>,
    /// What the API server shows extension API servers.
    pub(crate) proxy_client: Arc<ShownCertificate>,
    /// The member of the store, where there are others.
    pub(crate) member: Option<Member>,
}

/// The API server's certificate followed by its authority's: who has only the authority's hash, as a server that
/// joins, needs to see it.
fn with_authority(pki: &Pki) -> Leaf {
    let certificate_pem = format!("{}{}", pki.apiserver.certificate_pem, pki.serving_ca.certificate_pem());
    Leaf { certificate_pem, key_pem: pki.apiserver.key_pem.clone() }
}

/// How the API server reaches kubelets.
pub(crate) fn to_kubelets(pki: &Pki) -> Result<Arc<ClientConfig>> {
    let own = &pki.apiserver_kubelet_client;
    Ok(isopod_pki::tls::client_config(pki.serving_ca.certificate_pem(), Some(own), &["http/1.1"])?)
}

/// Writes the administrator's kubeconfig.
pub(crate) fn write_kubeconfig(config: &Config, pki: &Pki) -> Result<()> {
    let text = isopod_pki::kubeconfig(
        user_kubeconfig::NAME,
        &config.local_url(),
        pki.serving_ca.certificate_pem(),
        "isopod-admin",
        &isopod_pki::Credentials::Certificate(&pki.admin),
    );
    isopod_pki::write_private(&config.kubeconfig, text.as_bytes())
        .with_context(|| format!("failed to write {}", config.kubeconfig.display()))?;
    crate::admin::remember_kubeconfig(&config.data_dir, &config.kubeconfig)
}

impl ServedCertificates {
    pub(crate) fn new(pki: &Pki, member: Option<Member>) -> Result<Self> {
        Ok(ServedCertificates {
            apiserver: ServingCertificate::new(&with_authority(pki))?,
            kubelet: ServingCertificate::new(&pki.kubelet_serving)?,
            to_kubelets: ClientTls::new(to_kubelets(pki)?),
            proxy_client: ShownCertificate::new(&pki.front_proxy_client)?,
            member,
        })
    }

    /// Uses other certificates from now on.
    fn replace(&self, config: &Config, pki: &Pki) -> Result<()> {
        self.apiserver.replace(&with_authority(pki))?;
        self.kubelet.replace(&pki.kubelet_serving)?;
        self.to_kubelets.replace(to_kubelets(pki)?);
        self.proxy_client.replace(&pki.front_proxy_client)?;
        self.member.as_ref().map_or(Ok(()), |member| member.replace_certificates(pki))?;
        write_kubeconfig(config, pki)
    }

    /// Renews certificates in time until `stop`.
    pub(crate) async fn keep(self, config: Config, stop: CancellationToken) -> Result<()> {
        let pki_config = crate::control_plane::pki_config(&config);
        let mut asked = signal(SignalKind::hangup()).context("failed to listen for SIGHUP")?;
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(CHECK) => {}
                _ = asked.recv() => info!("received SIGHUP, checking certificates"),
            }
            let renewed =
                isopod_pki::ensure(&pki_config, SystemClock.now()).context("failed to renew certificates");
            let used = renewed.and_then(|pki| {
                if pki.changed.is_empty() {
                    return Ok(());
                }
                info!(renewed = ?pki.changed, "certificates renewed");
                self.replace(&config, &pki)
            });
            // They are good for weeks yet: a full disk is no reason to stop serving.
            if let Err(error) = used {
                tracing::error!(error = format!("{error:#}"), "failed to renew certificates");
            }
        }
    }
}
