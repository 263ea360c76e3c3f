//! Keeps the add-ons of the source and isopod's built-in components from doing the same work, or changing each other's
//! defaults.

use std::net::IpAddr;

use isopod_api::json;
use isopod_api::keys::{self, LOCAL_PROVISIONER};
use isopod_api::kind::ApiObject;
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::core::{ConfigMap, Service, ServiceSpec};
use isopod_api::view::networking::IngressClass;
use jiff::Timestamp;
use uuid::Uuid;

use crate::cluster::Settings;
use crate::error::Error;
use crate::objects::Objects;

pub(crate) const SYSTEM: &str = "kube-system";
/// The API group of Deployments and DaemonSets.
pub(crate) const APPS: &str = "apps";
const DNS: &str = "kube-dns";
/// CoreDNS plugins that change no answer, or whose work the built-in DNS server does.
const ORDINARY_PLUGINS: [&str; 12] = [
    "cache",
    "errors",
    "health",
    "kubernetes",
    "loadbalance",
    "log",
    "loop",
    "prometheus",
    "ready",
    "reload",
    "forward . /etc/resolv.conf",
    "hosts /etc/coredns/NodeHosts",
];
/// The directory from which k3s' Corefile imports the ConfigMap `coredns-custom`.
const K3S_IMPORTS: &str = "import /etc/coredns/custom/";

/// Hands the `kube-dns` Service to the built-in DNS server, and returns its address.
pub(crate) fn replace_dns(objects: &mut Objects, notes: &mut Vec<String>) -> Result<Option<IpAddr>, Error> {
    const REASON: &str = "The built-in DNS server replaces CoreDNS, at the same address.";
    let Some(mut service) = objects.get("", "Service", SYSTEM, DNS) else { return Ok(None) };
    let address = service.json().view::<Service>().spec().cluster_ip().parse().ok();
    // Another DNS server keeps its Service, which the built-in one then leaves alone.
    if !objects.remove(APPS, "Deployment", SYSTEM, "coredns", REASON) {
        return Ok(address);
    }
    service.json_mut().view_mut::<Service>().spec_mut().remove(ServiceSpec::SELECTOR);
    objects.put(&service, REASON)?;
    objects.remove("", "Endpoints", SYSTEM, DNS, REASON);
    for slice in objects.list("discovery.k8s.io", "EndpointSlice") {
        if slice.namespace() == SYSTEM && slice.labels().get("kubernetes.io/service-name") == Some(DNS) {
            objects.remove("discovery.k8s.io", "EndpointSlice", SYSTEM, slice.name(), REASON);
        }
    }
    let map = objects.get("", "ConfigMap", SYSTEM, "coredns").map(AnyObject::into_json).unwrap_or_default();
    let custom = custom_directives(map.view::<ConfigMap>().data().entry("Corefile").text());
    if !custom.is_empty() {
        notes.push(format!(
            "These parts of the Corefile: `{}`. Put stub domains, hosts and rewrites into the ConfigMap \
             kube-system/isopod-dns.",
            custom.join("`, `")
        ));
    }
    Ok(address)
}

/// The server blocks other than the root zone's, and the plugins of that one which the built-in server lacks.
fn custom_directives(corefile: &str) -> Vec<String> {
    let (mut custom, mut depth, mut is_root) = (Vec::new(), 0usize, false);
    for line in corefile.lines() {
        let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
        let directive = words.iter().copied().take_while(|word| !["{", "}"].contains(word));
        let directive = directive.collect::<Vec<_>>().join(" ");
        let is_ordinary = match depth {
            _ if directive.is_empty() || directive.starts_with(K3S_IMPORTS) => true,
            0 => {
                is_root = [".", ".:53"].contains(&directive.as_str());
                is_root
            }
            1 if is_root => [words[0], directive.as_str()].iter().any(|name| ORDINARY_PLUGINS.contains(name)),
            _ => true,
        };
        custom.extend((!is_ordinary).then_some(directive));
        let count = |brace: &str| words.iter().filter(|word| **word == brace).count();
        depth = (depth + count("{")).saturating_sub(count("}"));
    }
    custom
}

/// A server creates its StorageClass as the default one, which would take the PVCs that name no class.
pub(crate) fn keep_default_storage_class(objects: &mut Objects, now: Timestamp) -> Result<(), Error> {
    if objects.get("storage.k8s.io", "StorageClass", "", "local").is_some() {
        return Ok(());
    }
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {
            "name": "local", "uid": Uuid::new_v4().to_string(),
            "creationTimestamp": now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            "annotations": {"storageclass.kubernetes.io/is-default-class": "false"},
        },
        "provisioner": LOCAL_PROVISIONER, "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    });
    objects.put(&AnyObject::from_json(class), "isopod's own StorageClass does not become the default.")
}

/// Turns off the defaults of `isopod server` that would get in the way of existing objects.
pub(crate) fn adjust_defaults(objects: &Objects, settings: &mut Settings) {
    let is_foreign = |class: &AnyObject| {
        !class.json().view::<IngressClass>().spec().controller().starts_with(keys::PREFIX)
    };
    if !settings.has("ingress") && objects.list("networking.k8s.io", "IngressClass").iter().any(is_foreign) {
        settings.set("ingress", false);
    }
    let has_external_ips =
        |service: &AnyObject| !service.json().view::<Service>().spec().external_ips().is_empty();
    let is_enabled = settings.0.get("enable-admission-plugins").is_some_and(|names| {
        names.iter().flat_map(|list| list.split(',')).any(|name| name == "DenyServiceExternalIPs")
    });
    if !is_enabled && objects.list("", "Service").iter().any(has_external_ips) {
        settings.add("disable-admission-plugins", "DenyServiceExternalIPs");
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn custom_corefile_directives_are_listed() {
        let stock = ".:53 {\n errors\n health {\n lameduck 5s\n }\n kubernetes cluster.local in-addr.arpa {\n \
                     pods insecure\n }\n forward . /etc/resolv.conf {\n max_concurrent 1000\n }\n cache 30 # s\n";
        assert!(custom_directives(&format!("{stock}}}\n")).is_empty());
        let added = format!(
            "{stock} hosts {{\n 192.0.2.1 a\n }}\n forward . 192.0.2.2\n}}\ncorp:53 {{\n whoami\n}}\n"
        );
        assert_eq!(custom_directives(&added), ["hosts", "forward . 192.0.2.2", "corp:53"]);
    }

    #[test]
    fn dns_service_is_taken_over_only_from_coredns() {
        let metadata = |name: &str| json!({"namespace": SYSTEM, "name": name, "uid": name});
        let all = [
            json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata(DNS),
                "spec": {"clusterIP": "10.96.0.53", "selector": {"k8s-app": DNS}}}),
            json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata(DNS)}),
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata("coredns")}),
        ];
        let replace = |all| {
            let mut objects = Objects::of(all);
            assert_eq!(replace_dns(&mut objects, &mut Vec::new()).unwrap(), "10.96.0.53".parse().ok());
            objects.describe_changes()
        };
        assert_eq!(replace(&all[..2]), "");
        expect![[r#"
            Remove Deployment kube-system/coredns
            Edit Service kube-system/kube-dns
            Remove Endpoints kube-system/kube-dns
        "#]]
        .assert_eq(&replace(&all));
    }

    #[test]
    fn defaults_yield_to_existing_objects() {
        let adjusted = |object| {
            let mut settings = Settings::default();
            adjust_defaults(&Objects::of(&[object]), &mut settings);
            format!("{:?}", settings.0)
        };
        let class = |controller: &str| {
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "c"},
                "spec": {"controller": controller}})
        };
        assert_eq!(adjusted(class("k8s.io/ingress-nginx")), r#"{"ingress": ["false"]}"#);
        assert_eq!(adjusted(class("isopod.io/ingress-controller")), "{}");
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "n", "name": "s"},
            "spec": {"externalIPs": ["192.0.2.1"]}});
        assert_eq!(adjusted(service), r#"{"disable-admission-plugins": ["DenyServiceExternalIPs"]}"#);
    }
}
