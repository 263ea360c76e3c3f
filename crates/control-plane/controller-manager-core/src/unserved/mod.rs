//! Finds what an object asks of a built-in feature in vain: the feature is off, or a value has no effect.
//!
//! Upstream has no such controller. Another controller may serve the object, so each message is true in that case too.

mod pending;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use isopod_api::keys::{EXCLUDE_FROM_BACKUP, IGNORE_FS_GROUP, INGRESS_CONTROLLER, INGRESS_NODE};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{
    IPFamily, Node, PersistentVolume, PersistentVolumeClaim, Pod, Service, ServiceType,
};
use isopod_api::view::networking::{Ingress, IngressClass, NetworkPolicy};

use crate::local_volumes::is_asked;
use crate::meta::reference;
use crate::plan::Event;
pub use pending::Pending;

/// Long enough for `kubectl apply` to create the other objects of a manifest.
const GRACE: Duration = Duration::from_secs(3);
/// Another load balancer needs time to assign an address.
const LOAD_BALANCER_GRACE: Duration = Duration::from_secs(60);
const FEATURE_DISABLED: &str = "FeatureDisabled";
const INVALID_ANNOTATION: &str = "InvalidAnnotation";

/// A Warning event that is due once its cause has lasted.
#[derive(Clone, Debug)]
pub struct Finding {
    event: Event,
    grace: Duration,
}

impl From<Event> for Finding {
    fn from(event: Event) -> Self {
        Self { event, grace: GRACE }
    }
}

fn on(object: &impl BuiltInKind, reason: &'static str, message: impl Into<String>) -> Finding {
    Event::warning(reference(object), reason, message).into()
}

fn not_boolean(object: &impl BuiltInKind, key: &str) -> Option<Finding> {
    let value = object.annotations().get(key).filter(|value| !["true", "false"].contains(value))?;
    let text = format!(
        "Annotation {key} has no effect: its value must be \"true\" or \"false\", not \"{value:.20}\""
    );
    Some(on(object, INVALID_ANNOTATION, text))
}

/// The findings of an Ingress while the built-in ingress controller is off.
pub fn of_ingress(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> Vec<Finding> {
    let field = ingress.spec().ingress_class_name().filter(|name| !name.is_empty());
    let is_ours = match field.or_else(|| ingress.annotations().get("kubernetes.io/ingress.class")) {
        None => classes.is_empty(),
        Some(name) => match classes.iter().find(|class| class.name() == name) {
            Some(class) => class.spec().controller() == INGRESS_CONTROLLER,
            None => name == "isopod",
        },
    };
    let text = "The built-in ingress controller is off, so this Ingress is served only if another controller takes \
                it; to turn it on, start the servers with --ingress=true and without --disable traefik";
    let is_waiting = is_ours && ingress.status().load_balancer().ingress().is_empty();
    Vec::from_iter(is_waiting.then(|| on(ingress, FEATURE_DISABLED, text)))
}

/// The findings of a Service. `has_load_balancer` is whether the built-in one runs.
pub fn of_service(service: &Service, has_load_balancer: bool) -> Vec<Finding> {
    let (spec, mut findings) = (service.spec(), Vec::new());
    let is_waiting = spec.type_() == ServiceType::LoadBalancer
        && spec.load_balancer_class().is_none()
        && service.status().load_balancer().ingress().is_empty();
    if is_waiting && !has_load_balancer {
        let text = "The built-in load balancer is off, so this Service gets an address only if another load balancer \
                    assigns one; to turn it on, start the servers without --disable servicelb, and with \
                    service-lb-controller among --controllers";
        findings.push(Finding { grace: LOAD_BALANCER_GRACE, ..on(service, FEATURE_DISABLED, text) });
    }
    for ip in spec.external_ips().iter().filter_map(isopod_api::ip::parse) {
        let family = if ip.is_ipv4() { IPFamily::IPv4 } else { IPFamily::IPv6 };
        let why = if isopod_api::ip::parse(spec.cluster_ip()).is_none() {
            "the Service has no cluster IP"
        } else if !spec.ip_families().iter().any(|own| own == family) {
            "its IP family is not in spec.ipFamilies"
        } else {
            continue;
        };
        findings.push(on(service, "AddressUnusable", format!("External IP {ip} is not served: {why}")));
    }
    findings
}

/// The findings of a NetworkPolicy while a server's node enforces none.
pub fn of_policy(policy: &NetworkPolicy) -> Vec<Finding> {
    let text = "isopod does not enforce this policy on nodes that run with --disable-network-policy, and a \
     server runs with that flag; remove the flag, unless another program enforces policies";
    vec![on(policy, FEATURE_DISABLED, text)]
}

/// The findings of a claim. `has_provisioner` is whether the built-in one runs.
pub fn of_claim(claim: &PersistentVolumeClaim, has_provisioner: bool) -> Vec<Finding> {
    let text = "The built-in volume provisioner is off, so no volume is created for this claim; to turn it on, start \
                the servers without --disable local-storage, and with local-volume-provisioner among --controllers";
    let waits = (!has_provisioner && is_asked(claim)).then(|| on(claim, FEATURE_DISABLED, text));
    waits.into_iter().chain(not_boolean(claim, EXCLUDE_FROM_BACKUP)).collect()
}

/// The findings of a volume.
pub fn of_volume(volume: &PersistentVolume) -> Vec<Finding> {
    Vec::from_iter(not_boolean(volume, IGNORE_FS_GROUP))
}

/// The findings of a node. `has_ingress` is whether the built-in ingress controller runs.
pub fn of_node(node: &Node, has_ingress: bool) -> Vec<Finding> {
    let (reason, why) = match node.labels().get(INGRESS_NODE) {
        None | Some("false") => return Vec::new(),
        Some("true") if has_ingress => return Vec::new(),
        Some("true") => {
            (FEATURE_DISABLED, "start the servers with --ingress=true and without --disable traefik")
        }
        Some(_) => ("InvalidLabel", "its value must be \"true\" or \"false\""),
    };
    vec![on(node, reason, format!("Label {INGRESS_NODE} has no effect: {why}"))]
}

/// The findings of a pod.
pub fn of_pod(pod: &Pod) -> Vec<Finding> {
    let mut findings = of_hooks(pod);
    let ports = pod.spec().containers().iter().flat_map(|container| container.ports().iter());
    for port in ports.filter(|port| port.host_port() != 0 && !pod.spec().host_network()) {
        let Some(ip) =
            isopod_api::ip::parse(port.host_ip()).filter(|ip| !ip.is_unspecified() && !ip.is_loopback())
        else {
            continue;
        };
        let own = pod.status().pod_ips();
        if !own.is_empty() && own.iter().all(|own| own.ip().contains(':') != ip.is_ipv6()) {
            let text = format!(
                "Host port {} is not served on {ip}: the pod has no address of that IP family",
                port.host_port()
            );
            findings.push(on(pod, "AddressUnusable", text));
        }
    }
    findings
}

/// The mistakes in a pod's backup hooks, which would otherwise show only in a backup.
fn of_hooks(pod: &Pod) -> Vec<Finding> {
    let has_container = |name: &str| {
        let mut all = pod.spec().containers().iter().chain(pod.spec().init_containers().iter());
        all.any(|container| container.name() == name)
    };
    let check = |(key, value): (&str, &str)| {
        let (phase, setting) = key.split_once("hook.backup.velero.io/")?;
        let why = match setting {
            _ if value.is_empty() || !["", "pre.", "post."].contains(&phase) => return None,
            "container" if !has_container(value) => "names no container of the pod, so the hook fails",
            "on-error" if !["Fail", "Continue"].contains(&value) => {
                "must be Fail or Continue, so Fail is used"
            }
            "timeout" if isopod_api::duration::parse(value).is_err() => {
                "must be a duration such as 2m, so 30s is used"
            }
            "command" if value.starts_with('[') && serde_json::from_str::<Vec<String>>(value).is_err() => {
                "is not a JSON list of strings, so it is treated as the name of a program"
            }
            _ => return None,
        };
        Some(on(pod, INVALID_ANNOTATION, format!("Annotation {key} {why}")))
    };
    pod.annotations().iter().filter_map(check).collect()
}
