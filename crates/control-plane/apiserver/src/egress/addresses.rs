//! Resolves Services to addresses, and rejects addresses that the API server must not dial.

use std::net::{IpAddr, SocketAddr};

use isopod_api::Value;
use isopod_api::status::Status;

use crate::body::BoxError;
use crate::objects::Objects;

/// A failure to resolve a Service to addresses that may be dialed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResolveError {
    #[error(transparent)]
    Api(#[from] Status),
    #[error("service {0:?} not found")]
    ServiceNotFound(String),
    #[error("no service port {port} found for service {service:?}")]
    PortNotFound { service: String, port: u16 },
    #[error(transparent)]
    Endpoints(BoxError),
    #[error("lookup {name}: {error}")]
    Lookup { name: String, error: std::io::Error },
    #[error("address not allowed")]
    AddressNotAllowed,
}

/// Whether an address may be proxied to at all.
pub(crate) fn check_address(ip: IpAddr) -> Result<(), Status> {
    // `::ffff:127.0.0.1` leads to 127.0.0.1.
    let ip = ip.to_canonical();
    let link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.segments()[0] & 0xffc0 == 0xfe80,
    };
    if ip.is_loopback() || link_local || ip.is_unspecified() || ip.is_multicast() {
        return Err(Status::bad_request("address not allowed"));
    }
    Ok(())
}

/// Picks a ready endpoint of a Service port, given by name. A Service's only port may be unnamed.
pub(crate) async fn endpoint(
    objects: &dyn Objects,
    namespace: &str,
    service: &str,
    port: &str,
) -> Result<(IpAddr, u16), Status> {
    let slices = objects.list("discovery.k8s.io", "endpointslices", namespace).await?;
    let of_service = |slice: &&Value| slice["metadata"]["labels"]["kubernetes.io/service-name"] == service;
    let mut candidates = Vec::new();
    for slice in slices.iter().filter(of_service) {
        let mut ports = slice["ports"].as_array().into_iter().flatten();
        let found = ports.find(|found| found["name"].as_str().unwrap_or_default() == port);
        let number = found.and_then(|found| u16::try_from(found["port"].as_u64()?).ok());
        let Some(number) = number else { continue };
        for endpoint in slice["endpoints"].as_array().into_iter().flatten() {
            let ready = endpoint["conditions"]["ready"] != Value::Bool(false);
            let ip = endpoint["addresses"][0].as_str().and_then(|ip| ip.parse::<IpAddr>().ok());
            if let (true, Some(ip)) = (ready, ip) {
                candidates.push((ip, number));
            }
        }
    }
    if candidates.is_empty() {
        return Err(Status::service_unavailable(format!("no endpoints available for service {service:?}")));
    }
    Ok(candidates[rand::random_range(0..candidates.len())])
}

/// Resolves an ExternalName Service to the addresses that may be dialed; there is at least one.
pub(crate) async fn external(service: &Value, port: u16) -> Result<Vec<SocketAddr>, ResolveError> {
    let name = service["spec"]["externalName"].as_str().unwrap_or_default();
    let found = tokio::net::lookup_host((name, port)).await;
    let found = found.map_err(|error| ResolveError::Lookup { name: name.to_owned(), error })?;
    let allowed: Vec<SocketAddr> = found.filter(|address| check_address(address.ip()).is_ok()).collect();
    if allowed.is_empty() { Err(ResolveError::AddressNotAllowed) } else { Ok(allowed) }
}
