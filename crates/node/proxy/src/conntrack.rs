//! The kernel's conntrack limits and timeouts, set to upstream's defaults in nftables mode.
//!
//! With the kernel's own defaults, a half-closed connection through NAT breaks after a minute. Unlike upstream, a
//! setting that cannot be written is only logged, since `/proc/sys` is partly read-only in containers, and a larger
//! table is never shrunk.

use std::io;
use std::path::Path;
use std::time::Duration;

/// Upstream's upper limit for a table size that is derived from the number of CPUs.
const SCALED_MAX: u64 = 1 << 20;

/// The `conntrack` section of kube-proxy's configuration. Zero leaves a setting unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conntrack {
    /// Tracked connections per CPU.
    pub max_per_core: u32,
    /// The minimum number of tracked connections, regardless of the number of CPUs.
    pub min: u32,
    /// The idle timeout of established TCP connections.
    pub tcp_established_timeout: Duration,
    /// The timeout of TCP connections in the state CLOSE_WAIT.
    pub tcp_close_wait_timeout: Duration,
    /// Whether TCP segments outside the window are accepted instead of marked invalid.
    pub tcp_be_liberal: bool,
    /// The idle timeout of UDP flows without a reply.
    pub udp_timeout: Duration,
    /// The idle timeout of UDP flows in both directions.
    pub udp_stream_timeout: Duration,
}

impl Default for Conntrack {
    fn default() -> Self {
        Self {
            max_per_core: 32_768,
            min: 131_072,
            tcp_established_timeout: Duration::from_secs(24 * 3600),
            tcp_close_wait_timeout: Duration::from_secs(3600),
            tcp_be_liberal: false,
            udp_timeout: Duration::ZERO,
            udp_stream_timeout: Duration::ZERO,
        }
    }
}

impl Conntrack {
    fn table_size(&self, cpus: u64) -> u64 {
        match u64::from(self.max_per_core) * cpus {
            0 => 0,
            scaled => scaled.min(SCALED_MAX).max(self.min.into()),
        }
    }

    /// Writes the settings. Call after rules were applied, which loads the conntrack module.
    pub(crate) fn apply(&self) {
        let sysctl = |name: &str| Path::new("/proc/sys/net/netfilter").join(format!("nf_conntrack_{name}"));
        for (name, value) in [
            ("tcp_timeout_established", self.tcp_established_timeout.as_secs()),
            ("tcp_timeout_close_wait", self.tcp_close_wait_timeout.as_secs()),
            ("tcp_be_liberal", self.tcp_be_liberal.into()),
            ("udp_timeout", self.udp_timeout.as_secs()),
            ("udp_timeout_stream", self.udp_stream_timeout.as_secs()),
        ] {
            set(&sysctl(name), value, |current| current != value);
        }
        let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64);
        let size = self.table_size(cpus);
        // Both are global, and read-only outside the initial network namespace.
        if set(&sysctl("max"), size, |current| current < size) {
            set(&sysctl("buckets"), size / 4, |current| current < size / 4);
        }
    }
}

/// Writes a value other than zero if `is_wrong` holds for the current one. Returns whether it was written.
fn set(path: &Path, value: u64, is_wrong: impl Fn(u64) -> bool) -> bool {
    let write = || -> io::Result<bool> {
        if value == 0 || !std::fs::read_to_string(path)?.trim().parse().is_ok_and(&is_wrong) {
            return Ok(false);
        }
        std::fs::write(path, value.to_string()).map(|()| true)
    };
    write().unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), value, %error, "failed to change a conntrack setting");
        false
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conntrack_table_size_scales_with_cpus_within_limits() {
        assert_eq!([2, 8, 64].map(|cpus| Conntrack::default().table_size(cpus)), [131_072, 262_144, 1 << 20]);
        assert_eq!(Conntrack { max_per_core: 0, ..Conntrack::default() }.table_size(8), 0);
    }
}
