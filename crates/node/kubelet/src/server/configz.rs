//! `/configz`: the effective configuration, with upstream's field names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use isopod_api::{Value, json};
use isopod_kubelet_core::reserve;
use isopod_kubelet_core::resources::Amounts;
use isopod_kubelet_core::thresholds::Threshold;

use super::response::{Body, json as answer};
use crate::config::{Config, SystemLogs};
use crate::kubelet::Kubelet;

/// Serves `/configz`.
pub(super) fn configz(kubelet: &Arc<Kubelet>) -> Response<Body> {
    let c = &kubelet.config;
    let dns: Vec<String> = c.cluster_dns.iter().map(ToString::to_string).collect();
    let mut value: Value = json!({
        "address": c.bind_address.to_string(),
        "port": c.port,
        "readOnlyPort": 0,
        "authentication": {"anonymous": {"enabled": false}, "webhook": {"enabled": true}},
        "authorization": {"mode": "Webhook"},
        "staticPodPath": c.static_pod_dir.as_ref().map(|p| p.to_string_lossy().into_owned()),
        "clusterDomain": c.cluster_domain,
        "clusterDNS": dns,
        "maxPods": c.max_pods,
        "podPidsLimit": c.pod_pids_limit,
        "resolvConf": c.resolv_conf.to_string_lossy(),
        "cgroupDriver": kubelet.cgroups.driver().name(),
        "podLogsDir": c.host_paths.as_ref().map_or(&c.pod_log_dir, |host| &host.pod_logs).to_string_lossy(),
        "seccompDefault": c.seccomp_default,
        "singleProcessOOMKill": c.single_process_oom_kill.unwrap_or(!kubelet.cgroups.is_v2()),
        "containerLogMaxSize": c.container_log_max_bytes.to_string(),
        "containerLogMaxFiles": c.container_log_max_files,
        "imageGCHighThresholdPercent": c.image_gc.high_percent,
        "imageGCLowThresholdPercent": c.image_gc.low_percent,
        "maxParallelImagePulls": c.parallel_image_pulls,
        "failSwapOn": c.fail_swap_on,
        "memorySwap": {"swapBehavior": if c.limited_swap { "LimitedSwap" } else { "NoSwap" }},
    });
    for (name, part) in eviction(c).into_iter().chain(reserved(c)).chain(limits(c)) {
        value[name] = part;
    }
    if let Some(tracing) = &c.tracing {
        value["tracing"] =
            json!({"endpoint": tracing.endpoint(), "samplingRatePerMillion": tracing.rate_per_million()});
    }
    answer(&json!({"kubeletconfig": value}))
}

/// Formats a duration in seconds or milliseconds, which Go can parse.
fn time(time: Duration) -> String {
    if time.subsec_millis() == 0 { format!("{}s", time.as_secs()) } else { format!("{}ms", time.as_millis()) }
}

fn limits(config: &Config) -> Vec<(&'static str, Value)> {
    vec![
        ("allowedUnsafeSysctls", json!(config.unsafe_sysctls.patterns())),
        ("crashLoopBackOff", json!({"maxContainerRestartPeriod": time(config.max_container_restart_period)})),
        ("cpuCFSQuota", json!(config.cpu_quota_period.is_some())),
        ("cpuCFSQuotaPeriod", json!(time(config.cpu_quota_period.unwrap_or(Duration::from_millis(100))))),
        ("nodeLeaseDurationSeconds", json!(config.lease_duration_seconds)),
        ("nodeStatusMaxImages", json!(i32::try_from(config.node_status_max_images).unwrap_or(-1))),
        ("podsPerCore", json!(config.pods_per_core)),
        ("enableSystemLogHandler", json!(config.system_logs != SystemLogs::Disabled)),
        ("enableSystemLogQuery", json!(config.system_logs == SystemLogs::Query)),
        ("imageMaximumGCAge", json!(time(config.image_gc.maximum_age))),
        ("imageMinimumGCAge", json!(time(config.image_gc.minimum_age))),
        ("runtimeRequestTimeout", json!(time(config.runtime_request_timeout))),
    ]
}

fn eviction(config: &Config) -> Vec<(&'static str, Value)> {
    let eviction = &config.eviction;
    let list = |soft: bool, value: &dyn Fn(&Threshold) -> Option<String>| {
        let limits = eviction.thresholds.iter().filter(|limit| limit.is_hard() != soft);
        let pairs = limits.filter_map(|limit| Some((limit.signal.name(), value(limit)?)));
        json!(pairs.collect::<BTreeMap<_, _>>())
    };
    let value = |limit: &Threshold| Some(limit.value.to_string());
    let grace = |limit: &Threshold| Some(time(Duration::from_millis(limit.grace_ms.unsigned_abs())));
    vec![
        ("evictionHard", list(false, &value)),
        ("evictionSoft", list(true, &value)),
        ("evictionSoftGracePeriod", list(true, &grace)),
        ("evictionMinimumReclaim", list(false, &|limit| Some(limit.reclaim?.to_string()))),
        ("evictionMaxPodGracePeriod", json!(eviction.max_pod_grace_seconds)),
        ("evictionPressureTransitionPeriod", json!(time(eviction.pressure_transition))),
    ]
}

fn reserved(config: &Config) -> Vec<(&'static str, Value)> {
    let reserve = &config.reserve;
    let amounts = |amounts: &Amounts| {
        let pairs = amounts.iter().map(|(name, amount)| (name, reserve::text(name, *amount)));
        json!(pairs.collect::<BTreeMap<_, _>>())
    };
    let mut enforced = Vec::new();
    if reserve.enforce_pods {
        enforced.push("pods".to_owned());
    }
    let groups = [("kube-reserved", &reserve.kube_group), ("system-reserved", &reserve.system_group)];
    for (name, group) in groups {
        let word = |only: bool| if only { format!("{name}-compressible") } else { name.to_owned() };
        enforced.extend(group.iter().map(|group| word(group.compressible_only)));
    }
    let path = |group: &Option<crate::ReservedGroup>| json!(group.as_ref().map(|group| &group.path));
    vec![
        ("kubeReserved", amounts(&reserve.kube)),
        ("systemReserved", amounts(&reserve.system)),
        ("reservedSystemCPUs", json!(reserve.cpus.to_string())),
        ("enforceNodeAllocatable", json!(enforced)),
        ("kubeReservedCgroup", path(&reserve.kube_group)),
        ("systemReservedCgroup", path(&reserve.system_group)),
    ]
}
