//! The chain of a URL: name, address, route, certificate, Service.

use std::net::IpAddr;

use isopod_api::view::AnyObject;

use crate::network::cluster::Cluster;
use crate::network::service::Client;
use crate::{Resource, Step, Unknown};

use super::host::{below_svc, normalized};
use super::request::Request;
use super::{address, route, service};

pub(super) fn follow(cluster: &Cluster<'_>, url: &http::Uri, namespace: &str) -> Vec<Step> {
    let host = normalized(url.host().unwrap_or_default());
    let is_secure = matches!(url.scheme_str(), Some("https" | "wss"));
    let port = url.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    if let Some([.., name, namespace]) = below_svc(&host).as_deref() {
        let subject = Resource::SERVICES.subject(namespace, name);
        let mut steps = vec![Step::ok(None, format!("{host} is a name that only pods resolve"))];
        match service::find(cluster, &subject, namespace, name) {
            Ok(found) => steps.extend(service::follow_number(cluster, found, port, Client::Outside)),
            Err(step) => steps.push(*step),
        }
        return steps;
    }
    let addresses =
        host.parse().map(|ip| vec![ip]).or_else(|_| cluster.facts.addresses(&host).map(<[IpAddr]>::to_vec));
    let request = Request { host, port, is_secure, url, addresses };
    let may_list = |resource| cluster.facts.list::<AnyObject>(&resource, None).err();
    let refusals = [Resource::INGRESSES, Resource::SERVICES].map(may_list);
    if refusals.contains(&Some(Unknown::Pending)) {
        return vec![Step::unchecked(None, "the routes", &Unknown::Pending)];
    }
    let [of_routes, of_services] = refusals.map(|refusal| refusal.map(|_| namespace));
    let Some(mut steps) = address::of_request(cluster, &request, of_services, None) else {
        return route::follow(cluster, &request, of_routes, of_services);
    };
    // The Service is then that of the other controller.
    if url.port().is_none() && route::is_foreign(cluster, &request.host, of_routes) {
        steps.extend(route::follow(cluster, &request, of_routes, of_services));
    }
    steps
}
