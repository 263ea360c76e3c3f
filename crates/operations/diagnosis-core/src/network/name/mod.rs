//! What a name means to a pod, and to the user's machine.

mod dns_policy;

pub(super) mod headless_port;
pub(super) mod localhost;
mod malformed;
mod pod_name;
pub(super) mod public;

use std::net::IpAddr;

use isopod_api::view::core::{ConfigMap, Namespace, Pod, Service};

use crate::network::cluster::{Cluster, subject_of};
use crate::{Resource, Step};

use super::host::below_svc;
use super::service;

/// Where a pod's connection goes.
#[derive(Clone, Copy)]
pub(super) enum Destination<'f> {
    /// The pod's own loopback address.
    Own,
    Pod(&'f Pod),
    Service(&'f Service),
    Address(IpAddr),
    /// A name that cluster DNS forwards.
    Outside,
}

/// Follows the pod's hosts file and search path.
pub(super) fn resolve<'f>(
    cluster: &Cluster<'f>,
    source: &'f Pod,
    host: &str,
) -> Result<Destination<'f>, Vec<Step>> {
    let mut aliases = source.spec().host_aliases().iter();
    let literal = aliases.find(|alias| alias.hostnames().contains(host)).map_or(host, |alias| alias.ip());
    if let Ok(ip) = literal.parse() {
        return of_address(cluster, ip);
    }
    if host == "localhost" {
        return Ok(Destination::Own);
    }
    if host == source.metadata().name() {
        return Ok(Destination::Pod(source));
    }
    if let Some((address, _)) = host.split_once('.').filter(|_| host.contains(".pod"))
        && let Ok(ip) = address.replace('-', ".").parse()
    {
        return of_address(cluster, ip);
    }
    let outcome = in_cluster(cluster, source, host);
    if matches!(outcome, Ok(Destination::Service(_) | Destination::Pod(_)))
        && let Some(step) = dns_policy::check(source, host)
    {
        return Err(vec![step]);
    }
    let has_own_search = !source.spec().dns_config().searches().is_empty() && below_svc(host).is_none();
    if outcome.is_err() && has_own_search {
        return Err(vec![Step::unexplained(
            None,
            format!("cannot check {host}: the pod has its own DNS search domains"),
        )]);
    }
    let rules =
        || cluster.facts.get::<ConfigMap>(&Resource::CONFIG_MAPS, "kube-system", "isopod-dns").ok().flatten();
    let is_word = |(_, text): (&str, &str)| {
        text.split(|c: char| !c.is_ascii_alphanumeric() && !"-.".contains(c)).any(|word| word == host)
    };
    if outcome.is_err() && rules().is_some_and(|rules| rules.data().iter().any(is_word)) {
        return Err(vec![Step::unexplained(
            None,
            format!("cannot check {host}: a DNS rule in kube-system/isopod-dns names it"),
        )]);
    }
    outcome
}

fn in_cluster<'f>(cluster: &Cluster<'f>, source: &'f Pod, host: &str) -> Result<Destination<'f>, Vec<Step>> {
    let client = subject_of(&Resource::PODS, source);
    let own = client.namespace.as_str();
    let find = |namespace, name| service::find(cluster, &client, namespace, name).map_err(|step| vec![*step]);
    let exists = |namespace, name| {
        cluster.facts.get::<Service>(&Resource::SERVICES, namespace, name).is_ok_and(|found| found.is_some())
    };
    let qualified = below_svc(host);
    if let Some(step) = malformed::check(&client, host) {
        return Err(vec![step]);
    }
    let is_namespace = |name| {
        qualified.is_some()
            || name == own
            || cluster
                .facts
                .get::<Namespace>(&Resource::NAMESPACES, "", name)
                .is_ok_and(|found| found.is_some())
    };
    let labels = qualified.clone().unwrap_or_else(|| host.split('.').collect());
    match labels[..] {
        [name] => find(own, name).map(Destination::Service),
        [pod, name] if qualified.is_none() && exists(own, name) && !exists(name, pod) => {
            pod_name::find(cluster, find(own, name)?, pod)
        }
        [name, namespace]
            if exists(namespace, name) || is_namespace(namespace) && !is_public(cluster, host) =>
        {
            find(namespace, name).map(Destination::Service)
        }
        [pod, name, namespace]
            if exists(namespace, name) || is_namespace(namespace) && !is_public(cluster, host) =>
        {
            pod_name::find(cluster, find(namespace, name)?, pod)
        }
        _ => Ok(Destination::Outside),
    }
}

/// A namespace can have the name of a top-level domain, such as `dev`.
fn is_public(cluster: &Cluster<'_>, host: &str) -> bool {
    below_svc(host).is_none() && cluster.facts.addresses(host).is_ok_and(|addresses| !addresses.is_empty())
}

fn of_address<'f>(cluster: &Cluster<'f>, ip: IpAddr) -> Result<Destination<'f>, Vec<Step>> {
    if ip.is_loopback() {
        return Ok(Destination::Own);
    }
    let address = ip.to_string();
    let (services, pods) = (
        cluster.facts.list::<Service>(&Resource::SERVICES, None),
        cluster.facts.list::<Pod>(&Resource::PODS, None),
    );
    let unchecked = |why| vec![Step::unchecked(None, &format!("whose address {ip} is"), &why)];
    let has = |service: &&Service| {
        service.spec().cluster_ip() == address || service.spec().cluster_ips().contains(&address)
    };
    if let Some(service) = services.map_err(unchecked)?.into_iter().find(has) {
        return Ok(Destination::Service(service));
    }
    let has = |pod: &&Pod| {
        !pod.spec().host_network()
            && !isopod_rules::pod::is_terminal(pod)
            && (pod.status().pod_ip() == address
                || pod.status().pod_ips().iter().any(|ip| ip.ip() == address))
    };
    Ok(pods.map_err(unchecked)?.into_iter().find(has).map_or(Destination::Address(ip), Destination::Pod))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::network::testing::{ask_from, shop};

    #[test]
    fn outside_host_is_unknown() {
        expect![[r#"
            unknown: api.example.org is outside the cluster: cannot check whether the node resolves it, or whether it answers
        "#]].assert_eq(&ask_from(&shop(), "api.example.org", 443));
    }
}
