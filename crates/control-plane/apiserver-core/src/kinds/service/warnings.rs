//! Warnings about settings of a Service that are valid, but deprecated or without effect.

use isopod_api::Value;
use isopod_api::field::Path;
use isopod_api::release::changes::kinds as changes;

use super::validate::{TOPOLOGY_HINTS, TOPOLOGY_MODE};
use crate::kinds::ip::{cidr_warnings, ip_warning, list_warnings};
use crate::kinds::shared::{annotation, list_at, str_at};

pub(super) fn service(service: &Value) -> Vec<String> {
    let spec = &service["spec"];
    let is_headless = spec["clusterIP"] == "None" || spec["clusterIPs"][0] == "None";
    let is_alias = spec["type"] == "ExternalName";
    let has_external_ips = !list_at(spec, "externalIPs").is_empty();
    let balancer_ip = str_at(spec, "loadBalancerIP");
    let mut warnings = Vec::new();
    if annotation(service, TOPOLOGY_HINTS).is_some() {
        warnings
            .push(format!("annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"));
    }
    let settings = [
        (is_headless && !balancer_ip.is_empty(), "spec.loadBalancerIP is ignored for headless services"),
        (is_headless && has_external_ips, "spec.externalIPs is ignored for headless services"),
        (
            is_headless && spec["sessionAffinity"] == "ClientIP",
            "spec.SessionAffinity is ignored for headless services",
        ),
        (
            has_external_ips && !is_headless && !is_alias && changes::EXTERNAL_IPS_WARNING.is_on(),
            "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
        ),
        (is_alias && has_external_ips, r#"spec.externalIPs is ignored when spec.type is "ExternalName""#),
        (
            !is_alias && !str_at(spec, "externalName").is_empty(),
            r#"spec.externalName is ignored when spec.type is not "ExternalName""#,
        ),
        (
            spec["trafficDistribution"] == "PreferClose" && changes::PREFER_CLOSE_WARNING.is_on(),
            r#"spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#,
        ),
    ];
    warnings.extend(settings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()));
    // A lone `clusterIP` becomes the first of `clusterIPs` only when it is allocated.
    if list_at(service, "spec.clusterIPs").is_empty() {
        let first = Path::new("spec.clusterIPs").index(0);
        warnings.extend(ip_warning(&first, str_at(service, "spec.clusterIP")));
    }
    for list in ["spec.clusterIPs", "spec.externalIPs"] {
        warnings.extend(list_warnings(service, list, &Path::new(list), ip_warning));
    }
    warnings.extend(ip_warning(&Path::new("spec.loadBalancerIP"), balancer_ip));
    let ranges = "spec.loadBalancerSourceRanges";
    warnings.extend(list_warnings(service, ranges, &Path::new(ranges), cidr_warnings));
    warnings
}
