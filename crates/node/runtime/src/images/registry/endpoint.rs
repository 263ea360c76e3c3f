//! Registry endpoints: the registry itself or its mirrors.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_cri::Reference;
use rustls::ClientConfig;

use super::{Credentials, Proxies};
use crate::images::Peers;
use isopod_shim::error::Error;

/// A registry or mirror host.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// The URL prefix before the repository: `https://registry.example/v2`.
    pub url: String,
    /// The repository on this host, if it differs from the one in the image name.
    pub repository: Option<String>,
    /// Whether it may resolve tags. Otherwise it is only used to fetch by digest.
    pub resolves: bool,
    /// The credentials to use, unless the request has credentials for the registry itself.
    pub credentials: Option<Credentials>,
    /// The credentials for hosts that it may redirect to, by `host[:port]`.
    pub other_credentials: BTreeMap<String, Credentials>,
    /// CA certificates to trust in addition to the system's, in PEM.
    pub ca_certs: Vec<Vec<u8>>,
    /// A client certificate and its key, in PEM.
    pub identity: Option<Vec<u8>>,
    /// Skip TLS certificate verification.
    pub skip_verify: bool,
    /// Headers to send with each request.
    pub headers: Vec<(String, String)>,
    /// The connect timeout, if not the default.
    pub connect_timeout: Option<Duration>,
    /// In a local cluster, the socket that leads to the host's loopback. Only an endpoint on loopback uses it, so no
    /// other registry can redirect there.
    pub host_loopback: Option<PathBuf>,
    /// For an endpoint in the cluster, the node's own TLS settings. They replace the others, and any proxy.
    pub cluster_tls: Option<Arc<ClientConfig>>,
}

impl Endpoint {
    /// An endpoint with default settings.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            repository: None,
            resolves: true,
            credentials: None,
            other_credentials: BTreeMap::new(),
            ca_certs: Vec::new(),
            identity: None,
            skip_verify: false,
            headers: Vec::new(),
            connect_timeout: None,
            host_loopback: None,
            cluster_tls: None,
        }
    }

    /// The registry's own endpoint, by its name in image references. A registry on this host is asked in plain HTTP
    /// first.
    pub fn of_registry(registry: &str) -> Self {
        let scheme = if is_loopback(registry) { "http" } else { "https" };
        Self::new(format!("{scheme}://{}/v2", host_of(registry)))
    }
}

/// The host that serves a registry.
pub(super) fn host_of(registry: &str) -> &str {
    if registry == "docker.io" { "registry-1.docker.io" } else { registry }
}

/// Whether a host, with an optional port, is a loopback address.
pub(super) fn is_loopback(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => name,
        _ => host,
    };
    name == "localhost"
        || name.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the endpoints for an image, in the order to try them. Called on every pull.
pub type Endpoints = Arc<dyn Fn(&Reference) -> Result<Vec<Endpoint>, Error> + Send + Sync>;

/// Where a node gets an image.
#[derive(Debug, Default)]
pub struct Source {
    /// The cluster's own registry, which replaces the [`Endpoints`].
    pub built_in: Option<Endpoint>,
    /// The same, if the image has one of its aliases. It follows the [`Endpoints`].
    pub fallback: Option<Endpoint>,
    /// When other nodes are asked.
    pub sharing: Sharing,
}

/// When a node takes an image from other nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Sharing {
    /// Nor does it offer the image.
    #[default]
    Never,
    /// Only if the registry does not answer.
    AsFallback,
    /// It asks them for the layers before it asks the registry.
    First,
}

/// The cluster that a node is part of.
pub trait Cluster: Send + Sync {
    /// Called on every pull.
    fn source<'a>(&'a self, image: &'a Reference) -> BoxFuture<'a, Result<Source, Error>>;

    /// The nodes to ask for an image that is shared.
    fn peers<'a>(&'a self, image: &'a Reference) -> BoxFuture<'a, Result<Peers, Error>>;

    /// The digest that the image's tag had when its registry was last up, if the cluster keeps track of that.
    fn current_digest<'a>(&'a self, image: &'a Reference) -> BoxFuture<'a, Result<Option<String>, Error>>;
}

/// Registry endpoints and proxies.
#[derive(Clone)]
pub struct Registries {
    /// Returns the endpoints for an image.
    pub endpoints: Endpoints,
    /// The HTTP proxies for registry requests.
    pub proxies: Proxies,
    /// Without it, every image comes from outside.
    pub cluster: Option<Arc<dyn Cluster>>,
}

impl Default for Registries {
    /// No mirrors and no proxy.
    fn default() -> Self {
        let endpoints: Endpoints = Arc::new(|image| Ok(vec![Endpoint::of_registry(&image.registry)]));
        Self { endpoints, proxies: Proxies::default(), cluster: None }
    }
}

impl std::fmt::Debug for Registries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registries").field("proxies", &self.proxies).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_url_is_https_except_on_loopback() {
        for (registry, url) in [
            ("docker.io", "https://registry-1.docker.io/v2"),
            ("registry.example:5000", "https://registry.example:5000/v2"),
            ("localhost", "http://localhost/v2"),
            ("127.0.0.1:5000", "http://127.0.0.1:5000/v2"),
            ("[::1]:5000", "http://[::1]:5000/v2"),
            ("[::1]", "http://[::1]/v2"),
            ("[2001:db8::1]", "https://[2001:db8::1]/v2"),
        ] {
            assert_eq!(Endpoint::of_registry(registry).url, url);
        }
    }
}
