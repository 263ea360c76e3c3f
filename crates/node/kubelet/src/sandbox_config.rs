//! The CRI configuration of a pod's sandbox.
//!
//! Unlike upstream, a missing `/etc/resolv.conf` counts as empty, so that pods can start on a host without a DNS
//! configuration.

use std::io::{ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodSpec, Protocol};
use isopod_cri::v1;
use isopod_kubelet_core::dns::{self, Resolver};
use isopod_kubelet_core::{cgroup, hosts, resources, spec};
use isopod_rules::pod::long_running;

use crate::cgroups::Cgroups;
use crate::config::Config;
use crate::events::Events;
use crate::logs::layout::{PodLogs, PodName};
use crate::userns::UserRanges;
use crate::{labels, security, userns};

const DEFAULT_RESOLV_CONF: &str = "/etc/resolv.conf";
/// The address of systemd-resolved's stub, and the file with the nameservers behind it.
const RESOLVED_STUB: &str = "127.0.0.53";
const RESOLVED_UPLINKS: &str = "/run/systemd/resolve/resolv.conf";
/// How much of a resolv.conf is read, as upstream.
const RESOLV_CONF_BYTES_MAX: u64 = 10 << 20;
/// How long a pod waits for the node's DNS server to start. A static pod must also start without an API server.
const NODE_DNS_WAIT: Duration = Duration::from_secs(10);

/// The dependencies of a sandbox's configuration.
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) cgroups: Arc<Cgroups>,
    pub(crate) events: Events,
    pub(crate) user_ranges: Arc<UserRanges>,
}

/// Why the CRI configuration of a pod sandbox cannot be built.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Hostname(#[from] hosts::FqdnTooLong),
    #[error(transparent)]
    UserNamespace(#[from] userns::Error),
    #[error("failed to read {}: {source}", path.display())]
    ResolvConf { path: std::path::PathBuf, source: std::io::Error },
}

/// The directory of a pod's logs.
pub(crate) fn log_directory(config: &Config, pod: &Pod) -> std::path::PathBuf {
    PodLogs::of(config).path(&PodName::of(pod).directory())
}

/// The configuration of the sandbox with that attempt.
pub(crate) fn make(cx: &Context, pod: &Pod, attempt: u32) -> Result<v1::PodSandboxConfig, Error> {
    let config = &cx.config;
    let r = resolver(cx, pod)?;
    let sysctls = pod.spec().security_context().sysctls().iter();
    let (overhead, resources) = resources(pod);
    Ok(v1::PodSandboxConfig {
        metadata: Some(v1::PodSandboxMetadata {
            name: pod.name().to_owned(),
            uid: pod.uid().to_owned(),
            namespace: pod.namespace().to_owned(),
            attempt,
        }),
        hostname: hosts::kernel_name(pod, &config.cluster_domain)?,
        log_directory: log_directory(config, pod).to_string_lossy().into_owned(),
        dns_config: Some(v1::DnsConfig { servers: r.servers, searches: r.searches, options: r.options }),
        port_mappings: port_mappings(pod),
        labels: labels::of_sandbox(pod),
        annotations: pod.metadata().annotations().to_map(),
        linux: Some(v1::LinuxPodSandboxConfig {
            cgroup_parent: cx.cgroups.name(pod),
            security_context: Some(security::sandbox(pod, cx.user_ranges.of(pod)?)),
            sysctls: sysctls.map(|s| (s.name().to_owned(), s.value().to_owned())).collect(),
            overhead: Some(overhead),
            resources: Some(resources),
        }),
        ..v1::PodSandboxConfig::default()
    })
}

/// The overhead of a pod's sandbox, and the sum of its containers without that overhead.
pub(crate) fn resources(pod: &Pod) -> (v1::LinuxContainerResources, v1::LinuxContainerResources) {
    let convert = |limits: cgroup::Limits| v1::LinuxContainerResources {
        cpu_shares: limits.shares,
        cpu_period: cgroup::QUOTA_PERIOD_US,
        cpu_quota: limits.quota_us.max(0),
        memory_limit_in_bytes: limits.memory_bytes,
        ..v1::LinuxContainerResources::default()
    };
    let Some(overhead) = pod.spec().overhead().if_set() else {
        return (v1::LinuxContainerResources::default(), convert(cgroup::pod_limits(pod)));
    };
    let overhead = resources::amounts(overhead);
    let [milli, memory_bytes] = ["cpu", "memory"].map(|name| overhead.get(name).copied().unwrap_or(0));
    let overhead =
        cgroup::Limits { shares: cgroup::shares(milli), quota_us: cgroup::quota_us(milli), memory_bytes };
    let mut bare = pod.clone();
    bare.spec_mut().remove(PodSpec::OVERHEAD);
    (convert(overhead), convert(cgroup::pod_limits(&bare)))
}

/// Reads a resolv.conf of the node.
fn read_resolver(path: &Path) -> Result<Resolver, Error> {
    let mut bytes = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(RESOLV_CONF_BYTES_MAX).read_to_end(&mut bytes))
    {
        Ok(_) => Ok(Resolver::parse(&String::from_utf8_lossy(&bytes))),
        // A machine need not have a resolver, but a file that was configured must exist.
        Err(e) if e.kind() == ErrorKind::NotFound && path == Path::new(DEFAULT_RESOLV_CONF) => {
            Ok(Resolver::default())
        }
        Err(source) => Err(Error::ResolvConf { path: path.to_owned(), source }),
    }
}

fn resolver(cx: &Context, pod: &Pod) -> Result<Resolver, Error> {
    let config = &cx.config;
    let cluster: Vec<String> = config.cluster_dns.iter().map(ToString::to_string).collect();
    let host = if config.resolv_conf.as_os_str().is_empty() {
        Resolver::local(&config.node_ips)
    } else {
        let mut host = read_resolver(&config.resolv_conf)?;
        if host.is_unreachable_for(pod, !cluster.is_empty()) {
            let substitutes = substitutes(cx, &host, &cluster);
            if !substitutes.is_empty() {
                host.substitute(&substitutes);
            }
        }
        host
    };
    Ok(dns::resolver(pod, &host, &cluster, &config.cluster_domain))
}

/// Nameservers for a pod that cannot reach those of the `host`.
///
/// The node's DNS server is best, since it forwards to them. The cluster IP comes last: CoreDNS behind it has
/// `dnsPolicy: Default` and would forward to itself.
fn substitutes(cx: &Context, host: &Resolver, cluster: &[String]) -> Vec<String> {
    let listening = cx.config.node_dns.as_ref().and_then(|at| at.borrow().first().copied());
    // resolv.conf cannot name another port.
    if let Some(at) = listening.filter(|at| at.port() == 53) {
        return vec![at.ip().to_string()];
    }
    // A file that was chosen for pods is taken at its word.
    if cx.config.resolv_conf != Path::new(DEFAULT_RESOLV_CONF) {
        return Vec::new();
    }
    let mut servers = host.reachable_servers();
    if host.servers.iter().any(|server| server == RESOLVED_STUB) {
        servers.extend(read_resolver(Path::new(RESOLVED_UPLINKS)).unwrap_or_default().reachable_servers());
    }
    if servers.is_empty() { cluster.to_vec() } else { servers }
}

/// Records an event for the node if its resolv.conf cannot be read or exceeds what a pod can get.
pub(crate) fn check_resolv_conf(cx: &Context) {
    let path = &cx.config.resolv_conf;
    let problem = match read_resolver(path) {
        Ok(host) => host.exceeded_limit(&path.to_string_lossy(), &cx.config.cluster_domain),
        Err(error) => (!path.as_os_str().is_empty()).then(|| error.to_string()),
    };
    if let Some(text) = problem {
        cx.events.node(true, "CheckLimitsForResolvConf", text);
    }
}

/// Waits for the node's DNS server if the pod needs its address, and records events for the parts of the pod's DNS
/// configuration that cannot be applied.
pub(crate) async fn prepare_dns(cx: &Context, pod: &Pod) -> Result<(), Error> {
    if let Some(mut listening) = cx.config.node_dns.clone()
        && read_resolver(&cx.config.resolv_conf)
            .is_ok_and(|host| host.is_unreachable_for(pod, !cx.config.cluster_dns.is_empty()))
    {
        let _ = tokio::time::timeout(NODE_DNS_WAIT, listening.wait_for(|at| !at.is_empty())).await;
    }
    for (reason, mut text) in resolver(cx, pod)?.warnings {
        if reason == dns::MISSING_CLUSTER_DNS {
            cx.events.node(true, reason, text.clone());
            text = format!("pod: {:?}. {text}", spec::describe(pod));
        }
        cx.events.pod(pod, None, true, reason, text);
    }
    Ok(())
}

fn port_mappings(pod: &Pod) -> Vec<v1::PortMapping> {
    if pod.spec().host_network() {
        return Vec::new();
    }
    long_running(pod.spec())
        .flat_map(|c| c.ports().iter())
        .map(|p| v1::PortMapping {
            protocol: match p.protocol().get() {
                Some(Protocol::UDP) => v1::Protocol::Udp,
                Some(Protocol::SCTP) => v1::Protocol::Sctp,
                _ => v1::Protocol::Tcp,
            } as i32,
            container_port: i32::try_from(p.container_port()).unwrap_or(0),
            host_port: i32::try_from(p.host_port()).unwrap_or(0),
            host_ip: p.host_ip().to_owned(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overhead_is_passed_apart_from_the_containers() {
        let text =
            b"spec: {overhead: {memory: '5'}, containers: [{name: c, resources: {limits: {memory: '7'}}}]}";
        let (overhead, own) = resources(&isopod_api::yaml::from_slice(text).unwrap());
        assert_eq!((overhead.memory_limit_in_bytes, own.memory_limit_in_bytes), (5, 7));
    }
}
