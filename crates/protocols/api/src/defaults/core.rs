//! Defaults of the core group.

use super::{
    Hook, container_resources, is_empty, missing, object, object_or_new, objects, set, set_number, text,
};
use crate::release::Gate;
use crate::{Map, Value, json};

pub(super) fn hook(name: &str) -> Option<Hook> {
    Some(match name {
        "Pod" => pod,
        "PodSpec" => pod_spec,
        "Container" | "EphemeralContainer" => container,
        "Volume" => volume,
        "Probe" => probe,
        "HTTPGetAction" => http_get,
        "SecretVolumeSource"
        | "ConfigMapVolumeSource"
        | "DownwardAPIVolumeSource"
        | "ProjectedVolumeSource" => |map| set(map, "defaultMode", 0o644),
        "EndpointPort" => |map| set(map, "protocol", "TCP"),
        "ServiceAccountTokenProjection" => |map| set(map, "expirationSeconds", 3600),
        "HostPathVolumeSource" => host_path,
        "ObjectFieldSelector" => |map| set(map, "apiVersion", "v1"),
        "Service" => service,
        "ReplicationController" => replication_controller,
        "Secret" => secret,
        "PersistentVolume" => persistent_volume,
        "PersistentVolumeClaim" => |map| set(object_or_new(map, "status"), "phase", "Pending"),
        "PersistentVolumeClaimSpec" => |map| set(map, "volumeMode", "Filesystem"),
        "PodStatus" => |map| same_first(map, "podIP", "podIPs", |ip| json!({"ip": ip})),
        "Namespace" => namespace,
        "NamespaceStatus" => |map| set(map, "phase", "Active"),
        "NodeSpec" => |map| same_first(map, "podCIDR", "podCIDRs", |range| json!(range)),
        "NodeStatus" => node_status,
        "LimitRangeItem" => limit_range_item,
        _ => return None,
    })
}

fn pod(pod: &mut Map) {
    let Some(spec) = object(pod, "spec") else { return };
    for list in ["containers", "initContainers"] {
        objects(spec, list).for_each(container_resources::requests_from_limits);
    }
    container_resources::pod_level_on_decode(spec);
    set(spec, "enableServiceLinks", true);
    if spec.get("hostNetwork") == Some(&Value::Bool(true)) {
        for list in ["containers", "initContainers"] {
            for port in objects(spec, list).flat_map(|container| objects(container, "ports")) {
                let number = port.get("containerPort").and_then(Value::as_i64).unwrap_or_default();
                set_number(port, "hostPort", number);
            }
        }
    }
}

fn pod_spec(spec: &mut Map) {
    set(spec, "dnsPolicy", "ClusterFirst");
    set(spec, "restartPolicy", "Always");
    set(spec, "securityContext", json!({}));
    set(spec, "terminationGracePeriodSeconds", 30);
    set(spec, "schedulerName", "default-scheduler");
    // `serviceAccount` is a deprecated alias that follows `serviceAccountName`.
    let account = if missing(spec, "serviceAccountName") { "serviceAccount" } else { "serviceAccountName" };
    let account = text(spec, account).to_owned();
    if !account.is_empty() {
        spec.insert("serviceAccount", account.as_str().into());
        spec.insert("serviceAccountName", account.into());
    }
}

fn container(container: &mut Map) {
    let policy = pull_policy(text(container, "image"));
    set(container, "imagePullPolicy", policy);
    set(container, "terminationMessagePath", "/dev/termination-log");
    set(container, "terminationMessagePolicy", "File");
}

/// `Always` for images tagged `latest` or without tag and digest. An invalid image reference counts as neither.
fn pull_policy(image: &str) -> &'static str {
    let (name, digest) = image.split_once('@').unwrap_or((image, ""));
    let tag = name.rfind(':').filter(|at| !name[*at..].contains('/'));
    let (repository, tag) = tag.map_or((name, ""), |at| (&name[..at], &name[at + 1..]));
    let newest = if tag.is_empty() { digest.is_empty() && !name.ends_with(':') } else { tag == "latest" };
    if newest && is_repository(repository) { "Always" } else { "IfNotPresent" }
}

/// Maximum length of a repository name, including the registry.
const REPOSITORY_MAX: usize = 255;
/// The prefixes for names without a registry, and for Docker Hub names without a namespace.
const REGISTRY: &str = "docker.io/";
const FOLDER: &str = "library/";

/// Whether a repository name is valid in the grammar of `distribution/reference`.
fn is_repository(name: &str) -> bool {
    let is_host =
        |part: &str| part.contains(['.', ':']) || part == "localhost" || part.contains(char::is_uppercase);
    let (host, path) = name.split_once('/').filter(|(host, _)| is_host(host)).unwrap_or(("", name));
    let implied = match host {
        "" if path.contains('/') => REGISTRY.len(),
        "" => REGISTRY.len() + FOLDER.len(),
        _ => 0,
    };
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_component = |part: &str| {
        let ends = part.starts_with(is_plain) && part.ends_with(is_plain);
        // Between letters and digits there is a dot, one or two underscores, or any number of hyphens.
        let mut separators = part.split(is_plain).filter(|separator| !separator.is_empty());
        ends && separators.all(|s| matches!(s, "." | "_" | "__") || s.bytes().all(|byte| byte == b'-'))
    };
    let is_identifier = host.is_empty() && path.len() == 64 && path.bytes().all(|b| b.is_ascii_hexdigit());
    host.chars().all(|c| c.is_ascii_alphanumeric() || ".:-[]".contains(c))
        && path.split('/').all(is_component)
        && !is_identifier
        && implied + name.len() <= REPOSITORY_MAX
}

fn volume(volume: &mut Map) {
    if volume.iter().all(|(key, value)| key == "name" || value.is_null()) {
        volume.insert("emptyDir", json!({}));
    }
    if let Some(image) = object(volume, "image")
        && Gate::ImageVolume.is_on()
    {
        let policy = pull_policy(text(image, "reference"));
        set(image, "pullPolicy", policy);
    }
}

fn host_path(source: &mut Map) {
    set(source, "type", "");
}

fn probe(probe: &mut Map) {
    for (key, value) in
        [("timeoutSeconds", 1), ("periodSeconds", 10), ("successThreshold", 1), ("failureThreshold", 3)]
    {
        set_number(probe, key, value);
    }
}

fn http_get(action: &mut Map) {
    set(action, "path", "/");
    set(action, "scheme", "HTTP");
}

fn service(service: &mut Map) {
    let Some(spec) = object(service, "spec") else { return };
    set(spec, "sessionAffinity", "None");
    match text(spec, "sessionAffinity") {
        "None" => {
            spec.remove("sessionAffinityConfig");
        }
        "ClientIP" => {
            let client_ip = object_or_new(object_or_new(spec, "sessionAffinityConfig"), "clientIP");
            set(client_ip, "timeoutSeconds", 10_800);
        }
        _ => {}
    }
    set(spec, "type", "ClusterIP");
    for port in objects(spec, "ports") {
        set(port, "protocol", "TCP");
        let target = port.get("targetPort");
        if target.is_none_or(|target| target.is_null() || *target == 0 || *target == "") {
            let number = port.get("port").cloned().unwrap_or_else(|| 0.into());
            port.insert("targetPort", number);
        }
    }
    let kind = text(spec, "type").to_owned();
    let exposed = kind == "NodePort" || kind == "LoadBalancer";
    if exposed || kind == "ClusterIP" && !is_empty(spec, "externalIPs") {
        set(spec, "externalTrafficPolicy", "Cluster");
    }
    if exposed || kind == "ClusterIP" {
        set(spec, "internalTrafficPolicy", "Cluster");
    }
    if kind == "LoadBalancer" {
        set(spec, "allocateLoadBalancerNodePorts", true);
        let balancer = object(service, "status").and_then(|status| object(status, "loadBalancer"));
        for ingress in balancer.into_iter().flat_map(|balancer| objects(balancer, "ingress")) {
            if !missing(ingress, "ip") {
                set(ingress, "ipMode", "VIP");
            }
        }
    }
}

fn replication_controller(controller: &mut Map) {
    let template = controller.get("spec").and_then(|spec| spec.get("template"));
    let labels = template.and_then(|template| template.pointer("/metadata/labels")).cloned();
    let Some(labels) = labels.filter(Value::is_object) else { return };
    if let Some(spec) = object(controller, "spec").filter(|spec| is_empty(spec, "selector")) {
        spec.insert("selector", labels.clone());
    }
    let metadata = object_or_new(controller, "metadata");
    if is_empty(metadata, "labels") {
        metadata.insert("labels", labels);
    }
}

fn secret(secret: &mut Map) {
    set(secret, "type", "Opaque");
    let Some(Value::Object(texts)) = secret.remove("stringData") else { return };
    let data = object_or_new(secret, "data");
    for (key, value) in texts {
        let text = value.as_str().unwrap_or_default();
        data.insert(key, crate::codec::scalar::to_base64(text.as_bytes()).into());
    }
}

fn persistent_volume(volume: &mut Map) {
    set(object_or_new(volume, "status"), "phase", "Pending");
    let spec = object_or_new(volume, "spec");
    set(spec, "persistentVolumeReclaimPolicy", "Retain");
    set(spec, "volumeMode", "Filesystem");
}

fn namespace(namespace: &mut Map) {
    let metadata = object_or_new(namespace, "metadata");
    let name = text(metadata, "name").to_owned();
    if !name.is_empty() {
        object_or_new(metadata, "labels").insert("kubernetes.io/metadata.name", name.into());
    }
}

/// Syncs a list with the older field for its first item, which wins if both are set.
fn same_first(map: &mut Map, one: &str, all: &str, item: fn(&str) -> Value) {
    let single = text(map, one).to_owned();
    let first = map.get(all).and_then(|all| all.get(0)).cloned();
    match first {
        Some(first) if single.is_empty() => {
            let first = first.get("ip").cloned().unwrap_or(first);
            map.insert(one, first);
        }
        first if !single.is_empty() && first != Some(item(&single)) => {
            map.insert(all, Value::Array(vec![item(&single)]));
        }
        _ => {}
    }
}

fn node_status(status: &mut Map) {
    if let Some(capacity) = status.get("capacity").filter(|capacity| !capacity.is_null()).cloned() {
        set(status, "allocatable", capacity);
    }
}

fn limit_range_item(item: &mut Map) {
    if text(item, "type") != "Container" {
        return;
    }
    for (from, to) in [("max", "default"), ("default", "defaultRequest"), ("min", "defaultRequest")] {
        if let Some(Value::Object(amounts)) = item.get(from).cloned().filter(|amounts| *amounts != json!({}))
        {
            let target = object_or_new(item, to);
            for (name, amount) in amounts {
                set(target, &name, amount);
            }
        }
    }
}
