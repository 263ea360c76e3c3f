//! The downward API: fields of the pod and resources of its containers as text.

use isopod_api::quantity::Quantity;
use isopod_api::view::core::{Node, ObjectFieldSelector, Pod, ResourceFieldSelector};
use isopod_api::view::{QuantityString, Str, StringMap, View};
use isopod_kubelet_core::{resources, spec};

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
        let host_ips = config.host_ips();
        let pod_ips = pods.get(uid).map(|p| {
            if p.pod().spec().host_network() {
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
    let (metadata, path) = (pod.metadata(), selector.field_path());
    if let Some((base, key)) = subscript(path) {
        let map = match base {
            "metadata.annotations" => metadata.annotations(),
            "metadata.labels" => metadata.labels(),
            _ => return Err(Error::UnsupportedSubscript(path.to_owned())),
        };
        return Ok(map.get(key).unwrap_or_default().to_owned());
    }
    Ok(match path {
        "metadata.name" => metadata.name().to_owned(),
        "metadata.namespace" => metadata.namespace().to_owned(),
        "metadata.uid" => metadata.uid().to_owned(),
        "metadata.labels" => lines(metadata.labels()),
        "metadata.annotations" => lines(metadata.annotations()),
        "spec.nodeName" => pod.spec().node_name().to_owned(),
        "spec.serviceAccountName" => pod.spec().service_account_name().to_owned(),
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
fn lines(map: &StringMap<Str>) -> String {
    let list: Vec<String> = map.iter().map(|(k, v)| format!("{k}={}", quote(v))).collect();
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
    let name = Some(selector.container_name()).filter(|n| !n.is_empty()).unwrap_or(container);
    let (_, c) = spec::find(pod, name).ok_or_else(|| Error::ContainerNotFound(name.to_owned()))?;
    let unsupported = || Error::UnsupportedResource(selector.resource().to_owned());
    let (kind, resource) = selector.resource().split_once('.').ok_or_else(unsupported)?;
    let own = match kind {
        "limits" => resources::amounts(resources::inherited(pod.spec().resources(), c.resources()).limits()),
        "requests" => resources::requests(c),
        _ => return Err(unsupported()),
    };
    let mut amount = own.get(resource).copied().unwrap_or(0);
    if amount == 0 && kind == "limits" && !resource.starts_with("hugepages-") {
        amount = resources::amount(resource, node.status().allocatable().entry(resource));
    }
    let divisor = selector.divisor().if_set().map_or("1", QuantityString::text);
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
            let s = ObjectFieldSelector::default().with(ObjectFieldSelector::FIELD_PATH, path);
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
            let s = ResourceFieldSelector::from_json(
                isopod_api::json!({"resource": resource, "divisor": divisor}),
            );
            let node = Node::from_json(isopod_api::json!({"status": {"allocatable": {"cpu": "2"}}}));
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
        let selector = ResourceFieldSelector::default().with(ResourceFieldSelector::RESOURCE, "limits.cpu");
        assert_eq!(resource(&selector, &pod.unwrap(), "c", &Node::default()).unwrap(), "3");
    }

    #[test]
    fn invisible_characters_are_escaped_as_in_go() {
        assert_eq!(quote("\x07\x0c\x1b\u{a0}\u{200b}\u{e0001}"), r#""\a\f\x1b\u00a0\u200b\U000e0001""#);
        assert_eq!(quote("'é e\u{301}"), "\"'é e\u{301}\"");
    }
}
