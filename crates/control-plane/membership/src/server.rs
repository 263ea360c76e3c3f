//! A server in an HA cluster: the keys that servers share and the settings that must match.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use isopod_pki::shared::Settings;

use crate::error::{Context, Error, refused};
use crate::join_request::{self, Join};
use crate::shared_secret::{JoinToken, Joiner};

/// File in the data directory that marks this server as part of an HA cluster.
const SETTINGS: &str = "cluster.json";

/// The file whose presence marks a server as part of an HA cluster.
pub fn settings_path(data_dir: &Path) -> PathBuf {
    data_dir.join(SETTINGS)
}

/// A server that belongs to an HA cluster or is about to join one.
#[derive(Debug, Clone)]
pub struct Server {
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its name.
    pub name: String,
    /// The address at which other servers reach it.
    pub address: IpAddr,
    /// Settings that must match on all servers.
    pub settings: Settings,
    /// The server to join through, if it has not joined yet.
    pub join: Option<Join>,
    /// Disk space that its member of the store holds in advance, in bytes; 0 for none.
    pub disk_reserve_bytes: u64,
    /// The TLS versions and cipher suites of its member's client and peer ports.
    pub tls_options: isopod_pki::TlsOptions,
}

impl Server {
    /// Fetches the cluster's shared keys and settings if this server is joining. Call it before anything else starts.
    ///
    /// # Errors
    /// The token or the settings belong to another cluster, or the server is unreachable.
    pub fn prepare(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let pki = self.data_dir.join("pki");
            if let Some(join) = &self.join {
                let authority = pki.join("serving-ca.crt");
                if authority.exists() {
                    let pem = std::fs::read_to_string(&authority)
                        .context(format!("failed to read {}", authority.display()))?;
                    // A member must be able to start while the other servers are down.
                    let token = if settings_path(&self.data_dir).exists() {
                        join.token.clone()
                    } else {
                        let token = join.token(Joiner::Server).await;
                        JoinToken::Issued(token.context(format!("failed to join {}", join.server))?)
                    };
                    token.check_cluster(&self.data_dir, &pem).context(format!(
                        "{} belongs to another cluster than --token: drop --server and --token to stay in it, or \
                         change clusters with `isopod rejoin`, which keeps the volumes",
                        self.data_dir.display()
                    ))?;
                } else {
                    let bundle = join_request::bundle(join)
                        .await
                        .context(format!("failed to join {}", join.server))?;
                    check_settings_match(&self.settings, &bundle.settings)?;
                    bundle.install(&pki)?;
                    join.token.accept(&self.data_dir);
                }
            }
            Ok(self.settings.write(&settings_path(&self.data_dir))?)
        })
    }
}

/// Refuses settings that differ from the cluster's.
fn check_settings_match(own: &Settings, cluster: &Settings) -> Result<(), Error> {
    for (flag, own, cluster) in [
        ("cluster-cidr", &own.cluster_cidr, &cluster.cluster_cidr),
        ("service-cluster-ip-range", &own.service_cidr, &cluster.service_cidr),
        ("cluster-domain", &own.cluster_domain, &cluster.cluster_domain),
    ] {
        if own != cluster {
            return Err(refused(format!("--{flag} is {own} here and {cluster} in the cluster")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_differ_from_the_clusters_are_refused() {
        let own = Settings {
            cluster_cidr: "10.42.0.0/16".into(),
            service_cidr: "10.43.0.0/16".into(),
            cluster_domain: "cluster.local".into(),
        };
        check_settings_match(&own, &own).expect("the same");
        let other = Settings { cluster_domain: "example.org".into(), ..own.clone() };
        let error = check_settings_match(&own, &other).expect_err("another domain").to_string();
        assert_eq!(error, "--cluster-domain is cluster.local here and example.org in the cluster");
    }
}
