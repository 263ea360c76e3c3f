//! Kubelet flags for reserved resources, eviction thresholds, memory QoS and swap.

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use isopod_kubelet::cpuset::CpuSet;
use isopod_kubelet::thresholds::{self, Threshold};
use isopod_kubelet::{Config, Eviction, Placing, Reserve, ReservedGroup, reserve};

/// Flags that are not set keep the kubelet's defaults.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct Resources {
    /// Resources reserved for Kubernetes components, e.g. cpu=200m,memory=500Mi,ephemeral-storage=1Gi,pid=1000
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Reserved resources")]
    kube_reserved: Vec<String>,
    /// Resources reserved for the operating system, in the format of --kube-reserved
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Reserved resources")]
    system_reserved: Vec<String>,
    /// CPUs reserved for the system and Kubernetes components, e.g. 0-1; overrides cpu in --kube-reserved and
    /// --system-reserved
    #[arg(long, value_name = "CPUSET", help_heading = "Reserved resources")]
    reserved_cpus: Option<String>,
    /// Node allocatable limits to enforce: pods, kube-reserved, system-reserved, kube-reserved-compressible or
    /// system-reserved-compressible (CPU only), or none [default: pods]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Reserved resources")]
    enforce_node_allocatable: Vec<String>,
    /// cgroup of the Kubernetes components
    #[arg(long, value_name = "CGROUP", help_heading = "Reserved resources")]
    kube_reserved_cgroup: Option<String>,
    /// cgroup of the system daemons
    #[arg(long, value_name = "CGROUP", help_heading = "Reserved resources")]
    system_reserved_cgroup: Option<String>,
    /// Throttle a container whose memory usage exceeds request + FACTOR * (limit - request), e.g. 0.9; needs cgroup v2
    /// and the feature gate MemoryQoS [default: none from Kubernetes 1.37 on, else 0.9]
    #[arg(long, value_name = "FACTOR", help_heading = "Reserved resources")]
    memory_throttling_factor: Option<f64>,
    /// Protection of requested memory from reclaim: None, or TieredReservation for memory.min in Guaranteed pods and
    /// memory.low in Burstable ones; needs cgroup v2 and the feature gate MemoryQoS [default: None]
    #[arg(long, value_parser = ["None", "TieredReservation"], value_name = "POLICY")]
    #[arg(help_heading = "Reserved resources")]
    memory_reservation_policy: Option<String>,
    /// Hard eviction thresholds, which evict pods immediately; omitted signals have no threshold unless
    /// --merge-default-eviction-settings is set; on a small node, the default for memory is 5% of its memory
    /// [default: memory.available<100Mi, nodefs.available<5%, nodefs.inodesFree<5%, imagefs.available<5%,
    /// imagefs.inodesFree<5%]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Eviction")]
    eviction_hard: Vec<String>,
    /// Soft eviction thresholds, which evict pods after a grace period
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Eviction")]
    eviction_soft: Vec<String>,
    /// Grace periods for soft eviction thresholds, e.g. memory.available=1m30s
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Eviction")]
    eviction_soft_grace_period: Vec<String>,
    /// Maximum termination grace period of a pod evicted by a soft threshold [default: 0]
    #[arg(long, value_name = "SECONDS", help_heading = "Eviction")]
    eviction_max_pod_grace_period: Option<i64>,
    /// Amount to reclaim beyond the threshold before evictions stop, e.g. memory.available=500Mi
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Eviction")]
    eviction_minimum_reclaim: Vec<String>,
    /// Keep the default thresholds for signals that --eviction-hard omits
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Eviction")]
    merge_default_eviction_settings: Option<bool>,
    /// Swap for containers: NoSwap, or LimitedSwap to give Burstable containers a share of the node's swap [default:
    /// NoSwap]
    #[arg(long, value_parser = ["NoSwap", "LimitedSwap"], value_name = "BEHAVIOR", help_heading = "Swap")]
    memory_swap_behavior: Option<String>,
    /// Fail to start if swap is enabled on the node [default: false]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(value_name = "BOOL", help_heading = "Swap")]
    fail_swap_on: Option<bool>,
}

/// Pairs such as `memory.available<100Mi` or `cpu=1`.
fn pairs(flag: &str, list: &[String]) -> Result<Vec<(String, String)>> {
    let pair = |text: &String| {
        let (name, value) =
            text.split_once(['<', '=']).filter(|(name, value)| !name.is_empty() && !value.is_empty())?;
        Some((name.trim().to_owned(), value.trim().to_owned()))
    };
    let pairs = list.iter().filter(|text| !text.is_empty());
    pairs.map(|text| pair(text).with_context(|| format!("--{flag}: {text:?} is not name=value"))).collect()
}

impl Resources {
    /// Applies the flags.
    pub(super) fn apply(&self, config: &mut Config) -> Result<()> {
        config.limited_swap = self.memory_swap_behavior.as_deref() == Some("LimitedSwap");
        config.fail_swap_on = self.fail_swap_on == Some(true);
        config.memory_qos.throttling_factor = self.memory_throttling_factor;
        config.memory_qos.is_tiered = self.memory_reservation_policy.as_deref() == Some("TieredReservation");
        self.set_apart(&mut config.reserve)?;
        self.evict(&mut config.eviction, &config.placing, isopod_kubelet::memory_capacity())
    }

    fn set_apart(&self, to: &mut Reserve) -> Result<()> {
        let amounts = |flag: &str, list: &[String]| {
            let pairs = pairs(flag, list)?;
            let pairs = pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            reserve::parse(pairs).map_err(|why| anyhow::anyhow!("--{flag}: {why}"))
        };
        to.kube = amounts("kube-reserved", &self.kube_reserved)?;
        to.system = amounts("system-reserved", &self.system_reserved)?;
        if let Some(text) = &self.reserved_cpus {
            to.cpus = text.parse::<CpuSet>().map_err(|why| anyhow::anyhow!("--reserved-cpus: {why}"))?;
        }
        let enforce: Vec<&str> =
            self.enforce_node_allocatable.iter().map(String::as_str).filter(|key| !key.is_empty()).collect();
        if self.enforce_node_allocatable.is_empty() {
            return Ok(());
        }
        to.enforce_pods = enforce.contains(&"pods");
        for key in &enforce {
            let (name, compressible_only) =
                key.strip_suffix("-compressible").map_or((*key, false), |name| (name, true));
            let (group, path) = match name {
                "kube-reserved" => (&mut to.kube_group, &self.kube_reserved_cgroup),
                "system-reserved" => (&mut to.system_group, &self.system_reserved_cgroup),
                "pods" if !compressible_only => continue,
                "none" if !compressible_only => {
                    ensure!(
                        enforce.len() == 1,
                        "--enforce-node-allocatable: none cannot be combined with other options"
                    );
                    continue;
                }
                _ => bail!(
                    "--enforce-node-allocatable: option {key:?} is not one of none, pods, system-reserved, kube-reserved"
                ),
            };
            let path = path.clone().filter(|path| !path.is_empty());
            let path = path.with_context(|| {
                format!("--{name}-cgroup must be specified when {key:?} is contained in --enforce-node-allocatable")
            })?;
            *group = Some(ReservedGroup { path, compressible_only });
        }
        Ok(())
    }

    fn evict(&self, eviction: &mut Eviction, placing: &Placing, memory_bytes: Option<u64>) -> Result<()> {
        // The memory manager's `--reserved-memory` must add up to the threshold, which users take to be upstream's.
        if let Some(bytes) = memory_bytes.filter(|_| placing.memory.is_none()) {
            eviction.scale_to_memory(bytes);
        }
        let hard = pairs("eviction-hard", &self.eviction_hard)?;
        let soft = pairs("eviction-soft", &self.eviction_soft)?;
        let grace = pairs("eviction-soft-grace-period", &self.eviction_soft_grace_period)?;
        let reclaim = pairs("eviction-minimum-reclaim", &self.eviction_minimum_reclaim)?;
        for (name, _) in hard.iter().chain(&soft).filter(|(name, _)| thresholds::is_copy(name)) {
            tracing::warn!(
                signal = name,
                "eviction threshold has no effect: containers write to one of the other filesystems"
            );
        }
        let keep = self.eviction_hard.is_empty() || self.merge_default_eviction_settings == Some(true);
        let known = |t: &Threshold| hard.iter().any(|(name, _)| name == t.signal.name());
        let kept = eviction.thresholds.iter().filter(|t| keep && !known(t)).copied();
        let time = |text: &str| {
            let time = isopod_api::duration::parse(text).map_err(|error| format!("{text:?}: {error}"))?;
            i64::try_from(time.as_millis()).map_err(|_| format!("{text:?} is too long"))
        };
        let configured = thresholds::parse(&hard, &soft, &grace, &reclaim, time).map_err(|why| {
            anyhow::anyhow!("invalid eviction settings (--eviction-hard and related flags): {why}")
        })?;
        let mut all: Vec<Threshold> = kept.chain(configured).collect();
        for threshold in all.iter_mut().filter(|t| t.reclaim.is_none()) {
            let more = reclaim.iter().find(|(name, _)| name == threshold.signal.name());
            threshold.reclaim = more.and_then(|(name, text)| thresholds::Value::parse(name, text).ok());
        }
        eviction.thresholds = all;
        if let Some(seconds) = self.eviction_max_pod_grace_period {
            ensure!(seconds >= 0, "--eviction-max-pod-grace-period must not be negative");
            eviction.max_pod_grace_seconds = seconds;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use isopod_kubelet::thresholds::{Signal, Value};

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        resources: Resources,
    }

    fn parse_flags(words: &[&str]) -> Resources {
        Flags::try_parse_from(["kubelet"].iter().chain(words)).expect("flags").resources
    }

    fn eviction(words: &[&str]) -> Result<Vec<(Signal, Value, i64)>, String> {
        let mut eviction = Eviction::default();
        parse_flags(words)
            .evict(&mut eviction, &Placing::default(), None)
            .map_err(|error| error.to_string())?;
        Ok(eviction.thresholds.iter().map(|t| (t.signal, t.value, t.grace_ms)).collect())
    }

    #[test]
    fn eviction_thresholds_parse_in_flag_and_file_syntax() {
        let defaults = eviction(&[]).expect("defaults");
        assert_eq!(defaults.len(), 5);
        let one = (Signal::MemoryAvailable, Value::QuantityString(200 << 20), 0);
        assert_eq!(eviction(&["--eviction-hard=memory.available<200Mi"]), Ok(vec![one]));
        assert_eq!(eviction(&["--eviction-hard="]), Ok(vec![]), "none at all");
        let merged =
            eviction(&["--eviction-hard=memory.available=200Mi", "--merge-default-eviction-settings"]);
        let merged = merged.expect("merged");
        assert!(merged.len() == 5 && merged.contains(&one), "{merged:?}");
        let soft = ["--eviction-soft=pid.available<3%", "--eviction-soft-grace-period=pid.available=1m30s"];
        let soft = eviction(&soft).expect("soft");
        assert_eq!(soft[5], (Signal::PidAvailable, Value::Percent(3.0), 90_000));
        for wrong in ["memory.available", "memory.available<x", "cpu.available<1%"] {
            assert!(eviction(&["--eviction-hard", wrong]).is_err(), "{wrong}");
        }
        assert!(
            eviction(&["--eviction-soft=memory.available<1Gi"])
                .expect_err("no grace")
                .contains("grace period")
        );
    }

    #[test]
    fn only_the_default_memory_threshold_scales_down_on_a_small_node() {
        let threshold = |words: &[&str], placing: &Placing, mebibytes: u64| {
            let mut eviction = Eviction::default();
            parse_flags(words).evict(&mut eviction, placing, Some(mebibytes << 20)).expect("thresholds");
            let of_memory = eviction.thresholds.iter().filter(|t| t.signal == Signal::MemoryAvailable);
            of_memory.map(|t| t.value.to_string()).collect::<Vec<_>>().join(" ")
        };
        let none = Placing::default();
        let defaults = [16, 48, 512, 1999, 2000, 1 << 20].map(|mebibytes| threshold(&[], &none, mebibytes));
        assert_eq!(defaults, ["1Mi", "2Mi", "25Mi", "99Mi", "100Mi", "100Mi"]);
        let merge = "--merge-default-eviction-settings";
        let cases: [(&[&str], &str); 5] = [
            (&["--eviction-hard=memory.available<100Mi"], "100Mi"),
            (&["--eviction-hard=memory.available<100Mi", merge], "100Mi"),
            (&["--eviction-hard=pid.available<1%", merge], "25Mi"),
            (&["--eviction-hard=pid.available<1%"], ""),
            (
                &[
                    "--eviction-soft=memory.available<90Mi",
                    "--eviction-soft-grace-period=memory.available=1s",
                ],
                "25Mi 90Mi",
            ),
        ];
        for (words, wanted) in cases {
            assert_eq!(threshold(words, &none, 512), wanted, "{words:?}");
        }
        let memory_manager = Placing { memory: Some(Default::default()), ..Placing::default() };
        assert_eq!(threshold(&[], &memory_manager, 512), "100Mi");
    }

    #[test]
    fn reservation_and_allocatable_flags_are_parsed_and_validated() {
        let reserve = |words: &[&str]| {
            let mut reserve = Reserve::default();
            parse_flags(words).set_apart(&mut reserve).map(|()| reserve).map_err(|error| error.to_string())
        };
        let reservation = reserve(&[
            "--kube-reserved=cpu=200m,memory=1Gi",
            "--reserved-cpus=0-1",
            "--enforce-node-allocatable=pods,kube-reserved,system-reserved-compressible",
            "--kube-reserved-cgroup=/kube.slice",
            "--system-reserved-cgroup=/system.slice",
        ])
        .expect("flags");
        assert_eq!(
            (reservation.kube["cpu"], reservation.kube["memory"], reservation.cpus.len()),
            (200, 1 << 30, 2)
        );
        let group =
            |path: &str, compressible_only| Some(ReservedGroup { path: path.into(), compressible_only });
        assert_eq!(reservation.kube_group, group("/kube.slice", false));
        assert_eq!(reservation.system_group, group("/system.slice", true));
        assert!(
            reservation.enforce_pods
                && !reserve(&["--enforce-node-allocatable=none"]).expect("none").enforce_pods
        );
        for wrong in [
            "--enforce-node-allocatable=kube-reserved",
            "--enforce-node-allocatable=none,pods",
            "--kube-reserved=pods=1",
        ] {
            assert!(reserve(&[wrong]).is_err(), "{wrong}");
        }
    }
}
