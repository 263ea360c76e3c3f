//! The system containers of `/stats/summary`, and CPU usage rates of what the runtime does not measure.
//!
//! `kubelet` is the cgroup of this process. As upstream, `runtime` exists only with `--runtime-cgroups`.
//!
//! Upstream's `misc` does not exist, since `--system-cgroups` is ignored.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::{Value, json};
use isopod_host::cgroups::{Membership, OWN_MEMBERSHIPS};
use jiff::Timestamp;
use parking_lot::Mutex;

use crate::cgroups::{Cgroups, Detail, Gauges, Stat};

/// The last samples of CPU time in nanoseconds, each with its rate, by the name of the system container or `node`.
static SAMPLES: Mutex<BTreeMap<&'static str, (Timestamp, u64, u64)>> = Mutex::new(BTreeMap::new());
/// Shorter spans give no meaningful rate.
const SPAN_MIN_MS: i64 = 1000;

/// How long a summary waits between two samples.
pub(super) const SAMPLING_TIME: Duration = Duration::from_millis(SPAN_MIN_MS.unsigned_abs() + 10);
/// A rate over a longer span does not say what happens now.
const SPAN_MAX_MS: i64 = 120_000;

/// Whether the previous summary is recent enough for rates. Records this one.
pub(super) fn is_sampled(now: Timestamp) -> bool {
    let previous = SAMPLES.lock().insert("summary", (now, 0, 0));
    previous.is_some_and(|(at, ..)| now.as_millisecond() - at.as_millisecond() <= SPAN_MAX_MS)
}

/// The CPU usage in nanocores since the previous sample; zero at first.
pub(super) fn cpu_rate(name: &'static str, now: Timestamp, cpu_nanos: u64) -> u64 {
    let mut samples = SAMPLES.lock();
    let (at, nanos, rate) = samples.entry(name).or_insert((now, cpu_nanos, 0));
    let span = now.as_millisecond() - at.as_millisecond();
    if span >= SPAN_MIN_MS {
        *rate = cpu_nanos.saturating_sub(*nanos).saturating_mul(1000) / span.unsigned_abs();
        (*at, *nanos) = (now, cpu_nanos);
    }
    *rate
}

/// The cgroup that accounts for a process's memory, from its `/proc/PID/cgroup`.
fn memory_cgroup(table: &str, is_v2: bool) -> Option<&str> {
    let membership = if is_v2 { Membership::v2(table) } else { Membership::v1(table, "memory") };
    membership.map(|membership| membership.path)
}

/// The cgroup and the stats of each system container.
pub(super) fn all(
    cgroups: &Cgroups,
    gauges: &Gauges,
    runtime: Option<&str>,
    started: &str,
    now: Timestamp,
) -> Vec<(String, Value)> {
    let table = std::fs::read_to_string(OWN_MEMBERSHIPS).unwrap_or_default();
    let own = memory_cgroup(&table, cgroups.is_v2()).map(|path| ("kubelet", path.to_owned(), None));
    let available = cgroups.memory_of_pods().map(|(limit, used)| limit.saturating_sub(used));
    let runtime = runtime.map(|group| ("runtime", group.to_owned(), None));
    let mut out = Vec::new();
    for (name, group, available) in
        own.into_iter().chain(runtime).chain([("pods", cgroups.of_pods(), available)])
    {
        let Some(used) = gauges.round(cgroups).used(&group, Detail::Swap) else { continue };
        let (time, nanos) = (now.to_string(), used.get(Stat::Cpu));
        let rate = nanos.map(|nanos| cpu_rate(name, now, nanos));
        let stats = json!({
            "name": name,
            "startTime": started,
            "cpu": {"time": time.as_str(), "usageNanoCores": rate, "usageCoreNanoSeconds": nanos},
            "memory": {
                "time": time.as_str(),
                "availableBytes": available,
                "usageBytes": used.get(Stat::Memory),
                "workingSetBytes": used.get(Stat::WorkingSet),
                "rssBytes": used.get(Stat::Rss),
                "pageFaults": used.get(Stat::PageFaults),
                "majorPageFaults": used.get(Stat::MajorPageFaults),
            },
            "swap": used.get(Stat::Swap).map(|bytes| json!({"time": time.as_str(), "swapUsageBytes": bytes})),
        });
        out.push((group, stats));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_need_a_second_between_samples() {
        let rate = |ms, nanos| cpu_rate("test", Timestamp::from_millisecond(ms).unwrap(), nanos);
        assert_eq!([rate(0, 100), rate(500, 200), rate(2000, 700), rate(2500, 9000)], [0, 0, 300, 300]);
    }

    #[test]
    fn own_memory_cgroup_is_found_on_cgroup_v1_and_v2() {
        let table = "5:cpu,cpuacct:/a\n4:memory:/system.slice/k.service\n0::/unified\n";
        assert_eq!(memory_cgroup(table, false), Some("/system.slice/k.service"));
        assert_eq!(memory_cgroup(table, true), Some("/unified"));
    }
}
