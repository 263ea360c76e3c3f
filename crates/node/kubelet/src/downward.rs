//! The downward API: fields of the pod and resources of its containers as text.

use isopod_api::quantity::Quantity;
use isopod_kubelet_core::{resources, spec};
use k8s_openapi::api::core::v1::{Node, ObjectFieldSelector, Pod, ResourceFieldSelector};

use crate::config::Config;
use crate::pods::Pods;

/// Why a downward API selector cannot be resolved.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("fieldPath {0:?} does not support subscript")]
    UnsupportedSubscript(String),
    #[error("unsupported fieldPath: {0}")]
    UnsupportedField(String),
    #[error("container {0} not found")]
    ContainerNotFound(String),
    #[error("unsupported container resource : {0}")]
    UnsupportedResource(String),
    #[error("divisor {0:?} is not a quantity")]
    InvalidDivisor(String),
}

/// Addresses that the status may not hold yet when a container starts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses {
    pub(crate) pod_ips: Vec<String>,
    pub(crate) host_ips: Vec<String>,
}

impl Addresses {
    /// The addresses of the pod `uid`, as far as they are known.
    pub(crate) fn of(config: &Config, pods: &Pods, uid: &str) -> Self {
        let host_ips: Vec<String> = config.node_ips.iter().map(ToString::to_string).collect();
        let pod_ips = pods.get(uid).map(|p| {
            if spec::host_network(&p.pod()) {
                host_ips.clone()
            } else {
                p.view().observed.active_sandbox().map(|s| s.ips.clone()).unwrap_or_default()
            }
        });
        Self { pod_ips: pod_ips.unwrap_or_default(), host_ips }
    }
}

/// The value of a field of the pod.
pub(crate) fn field(
    selector: &ObjectFieldSelector,
    pod: &Pod,
    addresses: &Addresses,
) -> Result<String, Error> {
    let m = &pod.metadata;
    let s = spec::of(pod);
    let text = |o: &Option<String>| o.clone().unwrap_or_default();
    let path = selector.field_path.as_str();
    if let Some((base, key)) = subscript(path) {
        let map = match base {
            "metadata.annotations" => &m.annotations,
            "metadata.labels" => &m.labels,
            _ => return Err(Error::UnsupportedSubscript(path.to_owned())),
        };
        return Ok(map.as_ref().and_then(|map| map.get(key)).cloned().unwrap_or_default());
    }
    Ok(match path {
        "metadata.name" => text(&m.name),
        "metadata.namespace" => text(&m.namespace),
        "metadata.uid" => text(&m.uid),
        "metadata.labels" => lines(m.labels.as_ref()),
        "metadata.annotations" => lines(m.annotations.as_ref()),
        "spec.nodeName" => text(&s.node_name),
        "spec.serviceAccountName" => text(&s.service_account_name),
        "status.hostIP" => addresses.host_ips.first().cloned().unwrap_or_default(),
        "status.hostIPs" => addresses.host_ips.join(","),
        "status.podIP" => addresses.pod_ips.first().cloned().unwrap_or_default(),
        "status.podIPs" => addresses.pod_ips.join(","),
        _ => return Err(Error::UnsupportedField(path.to_owned())),
    })
}

fn subscript(path: &str) -> Option<(&str, &str)> {
    let (base, rest) = path.split_once("['")?;
    Some((base, rest.strip_suffix("']")?))
}

/// `key="value"` lines, sorted, with Go's quoting.
fn lines(map: Option<&std::collections::BTreeMap<String, String>>) -> String {
    let list: Vec<String> = map.into_iter().flatten().map(|(k, v)| format!("{k}={}", quote(v))).collect();
    list.join("\n")
}

/// Rust and Go escape the same categories of characters, if a combining mark has a letter before it.
fn is_printable(c: char) -> bool {
    format!("a{c}").escape_debug().count() == 2
}

fn quote(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\x07' => out.push_str("\\a"),
            '\x08' => out.push_str("\\b"),
            '\x0b' => out.push_str("\\v"),
            '\x0c' => out.push_str("\\f"),
            c if (c as u32) < 0x20 || c as u32 == 0x7f => out.push_str(&format!("\\x{:02x}", c as u32)),
            c if c.is_ascii() || is_printable(c) => out.push(c),
            c if c <= '\u{ffff}' => out.push_str(&format!("\\u{:04x}", c as u32)),
            c => out.push_str(&format!("\\U{:08x}", c as u32)),
        }
    }
    out.push('"');
    out
}

/// The value of a container resource, divided by the selector's divisor and rounded up. An unset limit defaults to the
/// pod-level limit, and then to node allocatable.
pub(crate) fn resource(
    selector: &ResourceFieldSelector,
    pod: &Pod,
    container: &str,
    node: &Node,
) -> Result<String, Error> {
    let name = selector.container_name.as_deref().filter(|n| !n.is_empty()).unwrap_or(container);
    let (_, c) = spec::find(pod, name).ok_or_else(|| Error::ContainerNotFound(name.to_owned()))?;
    let (kind, resource) = selector
        .resource
        .split_once('.')
        .ok_or_else(|| Error::UnsupportedResource(selector.resource.clone()))?;
    let own = match kind {
        "limits" => {
            let all = resources::inherited(
                spec::of(pod).resources.as_ref(),
                &c.resources.clone().unwrap_or_default(),
            );
            resources::amounts(all.limits.as_ref())
        }
        "requests" => resources::requests(&c),
        _ => return Err(Error::UnsupportedResource(selector.resource.clone())),
    };
    let mut amount = own.get(resource).copied().unwrap_or(0);
    if amount == 0 && kind == "limits" && !resource.starts_with("hugepages-") {
        let list = node.status.as_ref().and_then(|s| s.allocatable.as_ref());
        amount = list.and_then(|l| l.get(resource)).map_or(0, |q| resources::amount(resource, q));
    }
    let divisor = selector.divisor.as_ref().map_or("1", |d| d.0.as_str());
    let divisor: Quantity = divisor.parse().map_err(|_| Error::InvalidDivisor(divisor.to_owned()))?;
    let divisor = if resource == "cpu" { divisor.milli_value() } else { divisor.value() };
    let divisor = match (divisor, resource) {
        (0, "cpu") => 1000,
        (0, _) => 1,
        (d, _) => d,
    };
    Ok((amount as u64).div_ceil(divisor.unsigned_abs().max(1)).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod() -> Pod {
        isopod_api::yaml::from_slice(
            br#"
metadata: {name: p, namespace: ns, uid: u, labels: {b: "2", a: "x\"y"}}
spec:
  nodeName: n
  containers:
  - {name: c, resources: {limits: {memory: 100Mi}, requests: {cpu: 250m}}}
"#,
        )
        .unwrap()
    }

    #[test]
    fn field_refs_resolve_and_unsupported_paths_are_refused() {
        let get = |path: &str| {
            let s = ObjectFieldSelector { api_version: None, field_path: path.into() };
            let a = Addresses { pod_ips: vec!["1.1.1.1".into(), "::1".into()], host_ips: vec![] };
            field(&s, &pod(), &a)
        };
        assert_eq!(get("metadata.labels").unwrap(), "a=\"x\\\"y\"\nb=\"2\"");
        assert_eq!(get("metadata.labels['b']").unwrap(), "2");
        assert_eq!(get("status.podIPs").unwrap(), "1.1.1.1,::1");
        assert!(get("spec.hostname").is_err());
    }

    #[test]
    fn resources_round_up() {
        let get = |resource: &str, divisor: &str| {
            let s = ResourceFieldSelector {
                resource: resource.into(),
                divisor: Some(k8s_openapi::apimachinery::pkg::api::resource::Quantity(divisor.into())),
                container_name: None,
            };
            let node: Node =
                isopod_api::object::typed(&isopod_api::json!({"status": {"allocatable": {"cpu": "2"}}}))
                    .unwrap();
            super::resource(&s, &pod(), "c", &node).unwrap()
        };
        assert_eq!(get("requests.cpu", "1"), "1");
        assert_eq!(get("requests.cpu", "1m"), "250");
        assert_eq!(get("limits.memory", "1Mi"), "100");
        assert_eq!(get("limits.cpu", "0"), "2");
    }

    #[test]
    fn pod_level_limits_come_before_the_nodes() {
        let pod =
            isopod_api::yaml::from_slice(b"spec: {resources: {limits: {cpu: '3'}}, containers: [{name: c}]}");
        let selector =
            ResourceFieldSelector { resource: "limits.cpu".into(), ..ResourceFieldSelector::default() };
        assert_eq!(resource(&selector, &pod.unwrap(), "c", &Node::default()).unwrap(), "3");
    }

    #[test]
    fn invisible_characters_are_escaped_as_in_go() {
        assert_eq!(quote("\x07\x0c\x1b\u{a0}\u{200b}\u{e0001}"), r#""\a\f\x1b\u00a0\u200b\U000e0001""#);
        assert_eq!(quote("'é e\u{301}"), "\"'é e\u{301}\"");
    }
}
