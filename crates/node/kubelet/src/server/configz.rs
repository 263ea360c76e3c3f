//! `/configz`: the effective configuration as a `KubeletConfiguration`, with which a kubelet would start the same way.
//!
//! Fields that have no effect in isopod are left out, or have the value that describes what it does.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Response;
use isopod_api::duration::format as time;
use isopod_api::release::Gate;
use isopod_api::release::changes::kubelet::CRASH_LOOP_MAX_IS_DEFAULTED;
use isopod_api::{Value, json};
use isopod_kubelet_core::reserve;
use isopod_kubelet_core::resources::Amounts;
use isopod_kubelet_core::thresholds::Threshold;

use super::response::{Body, json as answer};
use crate::cgroups::Cgroups;
use crate::config::{Config, RESTART_PERIOD_MAX, SystemLogs};
use crate::images::CredentialVerification;

/// Serves `/configz`.
pub(super) fn configz(c: &Config, cgroups: &Cgroups) -> Response<Body> {
    let dns: Vec<String> = c.cluster_dns.iter().map(ToString::to_string).collect();
    let mut value: Value = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": c.bind_address.to_string(),
        "port": c.port,
        "readOnlyPort": 0,
        "authorization": {"mode": "Webhook"},
        "staticPodPath": c.static_pod_dir.as_ref().map(|p| p.to_string_lossy().into_owned()),
        "clusterDomain": c.cluster_domain,
        "clusterDNS": dns,
        "maxPods": c.max_pods,
        "podPidsLimit": c.pod_pids_limit,
        "resolvConf": c.resolv_conf.to_string_lossy(),
        "cgroupDriver": cgroups.driver().name(),
        "podLogsDir": c.host_paths.as_ref().map_or(&c.pod_log_dir, |host| &host.pod_logs).to_string_lossy(),
        "seccompDefault": c.seccomp_default,
        "singleProcessOOMKill": c.single_process_oom_kill.unwrap_or(!cgroups.is_v2()),
        "containerLogMaxSize": reserve::text("memory", i64::try_from(c.container_log_max_bytes).unwrap_or(i64::MAX)),
        "containerLogMaxFiles": c.container_log_max_files,
        "containerLogMonitorInterval": time(c.container_log_monitor_interval),
        "imageGCHighThresholdPercent": c.image_gc.high_percent,
        "imageGCLowThresholdPercent": c.image_gc.low_percent,
        "maxParallelImagePulls": c.parallel_image_pulls,
        "failSwapOn": c.fail_swap_on,
        "memorySwap": {"swapBehavior": if c.limited_swap { "LimitedSwap" } else { "NoSwap" }},
    });
    if let Some(source) = &c.static_pod_url {
        value["staticPodURL"] = json!(source.to_string());
        value["httpCheckFrequency"] = json!(time(source.interval));
        for name in source.headers.keys() {
            value["staticPodURLHeader"][name.as_str()] = json!(["<masked>"]);
        }
    }
    let parts = [fixed(), serving(c), node(c), managers(c), eviction(c), reserved(c), limits(c)];
    for (name, part) in parts.into_iter().flatten().filter(|(_, part)| !part.is_null()) {
        value[name] = part;
    }
    if let Some(tracing) = &c.tracing {
        value["tracing"] =
            json!({"endpoint": tracing.endpoint(), "samplingRatePerMillion": tracing.rate_per_million()});
    }
    answer(&json!({"kubeletconfig": value}))
}

/// Switches that cannot be changed. A client would take a missing one for `false`.
fn fixed() -> Vec<(&'static str, Value)> {
    let enabled =
        ["cgroupsPerQOS", "enableControllerAttachDetach", "enableServer", "localStorageCapacityIsolation"];
    enabled.into_iter().map(|name| (name, json!(true))).collect()
}

fn serving(config: &Config) -> Vec<(&'static str, Value)> {
    let provided = &config.provided;
    let path =
        |path: &Option<std::path::PathBuf>| json!(path.as_ref().map(|path| path.display().to_string()));
    let x509 =
        provided.client_ca_file.is_some().then(|| json!({"clientCAFile": path(&provided.client_ca_file)}));
    let authentication = json!({"anonymous": {"enabled": false}, "webhook": {"enabled": true}, "x509": x509});
    let has_tls12 = config.tls_options.versions().len() > 1;
    vec![
        ("authentication", authentication),
        ("tlsCertFile", path(&provided.tls_cert_file)),
        ("tlsPrivateKeyFile", path(&provided.tls_private_key_file)),
        ("tlsMinVersion", json!(if has_tls12 { "VersionTLS12" } else { "VersionTLS13" })),
        ("rotateCertificates", json!(!provided.keeps_client_certificate)),
        ("serverTLSBootstrap", json!(!provided.keeps_serving_certificate)),
        ("healthzBindAddress", json!(config.healthz.map(|address| address.ip().to_string()))),
        ("healthzPort", json!(config.healthz.map_or(0, |address| address.port()))),
    ]
}

fn node(config: &Config) -> Vec<(&'static str, Value)> {
    let (verification, allowed) = match &config.image_credentials {
        CredentialVerification::NeverVerify => ("NeverVerify", None),
        CredentialVerification::NeverVerifyPreloadedImages => ("NeverVerifyPreloadedImages", None),
        CredentialVerification::NeverVerifyAllowlistedImages(list) => {
            ("NeverVerifyAllowlistedImages", Some(list.clone()))
        }
        CredentialVerification::AlwaysVerify => ("AlwaysVerify", None),
    };
    let periods = config.shutdown.periods.iter().map(
        |period| json!({"priority": period.priority, "shutdownGracePeriodSeconds": period.grace_seconds}),
    );
    vec![
        ("cgroupRoot", json!(config.cgroup_root.as_str())),
        ("containerRuntimeEndpoint", json!(config.provided.runtime_endpoint.clone())),
        ("imageServiceEndpoint", json!(config.provided.image_endpoint.clone())),
        ("imagePullCredentialsVerificationPolicy", json!(verification)),
        ("preloadedImagesVerificationAllowlist", json!(allowed)),
        ("serializeImagePulls", json!(config.parallel_image_pulls == 1)),
        ("nodeStatusUpdateFrequency", json!(time(config.node_status_update))),
        ("nodeStatusReportFrequency", json!(time(config.node_status_report))),
        ("podCIDR", json!(Some(config.initial_pod_cidrs.join(",")).filter(|list| !list.is_empty()))),
        ("providerID", json!(config.provider_id.clone())),
        ("registerWithTaints", json!(config.register_with_taints)),
        ("shutdownGracePeriodByPodPriority", json!(periods.collect::<Vec<_>>())),
        ("userNamespaces", json!({"idsPerPod": config.user_namespace_ids_per_pod})),
    ]
}

/// The CPU, memory and topology managers, whose policies NUMA-aware schedulers read here.
fn managers(config: &Config) -> Vec<(&'static str, Value)> {
    let placing = &config.placing;
    let cpu_options = placing.cpus.unwrap_or_default().enabled().into_iter().map(|name| (name, "true"));
    let mut topology_options = BTreeMap::new();
    if placing.closest {
        topology_options.insert("prefer-closest-numa-nodes", "true".to_owned());
    }
    if placing.nodes_max != crate::Placing::default().nodes_max {
        topology_options.insert("max-allowable-numa-nodes", placing.nodes_max.to_string());
    }
    let memory = placing.memory.iter().flatten();
    let memory = memory.map(|(node, limits)| json!({"numaNode": *node, "limits": amounts(limits)}));
    vec![
        ("cpuManagerPolicy", json!(if placing.cpus.is_some() { "static" } else { "none" })),
        ("cpuManagerPolicyOptions", json!(cpu_options.collect::<BTreeMap<_, _>>())),
        ("cpuManagerReconcilePeriod", json!(time(placing.reconcile))),
        ("memoryManagerPolicy", json!(if placing.memory.is_some() { "Static" } else { "None" })),
        ("reservedMemory", json!(memory.collect::<Vec<_>>())),
        ("topologyManagerPolicy", json!(placing.topology.to_string())),
        ("topologyManagerPolicyOptions", json!(topology_options)),
        ("topologyManagerScope", json!(if placing.whole_pods { "pod" } else { "container" })),
    ]
}

fn amounts(amounts: &Amounts) -> Value {
    let pairs = amounts.iter().map(|(name, amount)| (name, reserve::text(name, *amount)));
    json!(pairs.collect::<BTreeMap<_, _>>())
}

fn limits(config: &Config) -> Vec<(&'static str, Value)> {
    let mut back_off = json!({});
    if CRASH_LOOP_MAX_IS_DEFAULTED.is_on() || config.max_container_restart_period != RESTART_PERIOD_MAX {
        back_off["maxContainerRestartPeriod"] = json!(time(config.max_container_restart_period));
    }
    let memory_qos = Gate::MemoryQoS.is_on().then(|| config.memory_qos.effective());
    let policy = memory_qos.map(|qos| if qos.is_tiered { "TieredReservation" } else { "None" });
    vec![
        ("allowedUnsafeSysctls", json!(config.unsafe_sysctls.patterns())),
        ("crashLoopBackOff", back_off),
        ("memoryReservationPolicy", json!(policy)),
        ("memoryThrottlingFactor", json!(memory_qos.and_then(|qos| qos.throttling_factor))),
        ("cpuCFSQuota", json!(config.cpu_quota_period.is_some())),
        ("cpuCFSQuotaPeriod", json!(time(config.cpu_quota_period.unwrap_or(Duration::from_millis(100))))),
        ("nodeLeaseDurationSeconds", json!(config.lease_duration_seconds)),
        ("nodeStatusMaxImages", json!(i32::try_from(config.node_status_max_images).unwrap_or(-1))),
        ("enableDebuggingHandlers", json!(config.enable_debugging_handlers)),
        ("registerNode", json!(config.register_node)),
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
