//! Configuration of what the kubelet shares with other software on the host: well-known paths, and cgroups.

use std::path::PathBuf;

/// The paths at which log collectors, backup tools and drivers expect a kubelet's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPaths {
    /// Holds the log directory of each pod (`podLogsDir`).
    pub pod_logs: PathBuf,
    /// Holds a symlink to the log of each container.
    pub container_logs: PathBuf,
    /// Upstream's kubelet root directory.
    pub kubelet_root: PathBuf,
}

impl Default for HostPaths {
    fn default() -> Self {
        Self {
            pod_logs: "/var/log/pods".into(),
            container_logs: "/var/log/containers".into(),
            kubelet_root: super::WELL_KNOWN_DIR.into(),
        }
    }
}

/// Who creates the cgroups of pods. The kubelet and the container runtime must agree on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CgroupDriver {
    /// The kubelet, in the cgroup file system.
    #[default]
    Cgroupfs,
    /// systemd, as slice units.
    Systemd,
}

impl CgroupDriver {
    /// The value of `cgroupDriver`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cgroupfs => "cgroupfs",
            Self::Systemd => "systemd",
        }
    }
}

/// What the kubelet's owner has set up for it. The kubelet only reports it in `/configz`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provided {
    /// The socket of an external container runtime.
    pub runtime_endpoint: Option<String>,
    /// The socket of a separate image service.
    pub image_endpoint: Option<String>,
    /// The CA bundle that verifies clients, if a flag names it.
    pub client_ca_file: Option<PathBuf>,
    /// The serving certificate, if a flag names it.
    pub tls_cert_file: Option<PathBuf>,
    /// Its key.
    pub tls_private_key_file: Option<PathBuf>,
    /// The client certificate is not renewed.
    pub keeps_client_certificate: bool,
    /// The serving certificate is neither requested nor renewed.
    pub keeps_serving_certificate: bool,
}
