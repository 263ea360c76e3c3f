//! What the components of a process have in common: the version, feature gates and flags.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use crate::{Exposition, Type};

static INFO: OnceLock<ProcessInfo> = OnceLock::new();

/// The binary and how it was started.
#[derive(Debug)]
pub struct ProcessInfo {
    /// The Kubernetes version, such as `v1.36.3+isopod`.
    pub git_version: &'static str,
    /// The flags for `/flagz`, without secrets.
    pub flags: BTreeMap<String, String>,
    /// The feature gates.
    pub features: Vec<Feature>,
}

/// A feature gate.
#[derive(Debug, PartialEq, Eq)]
pub struct Feature {
    /// Upstream's name.
    pub name: &'static str,
    /// `ALPHA`, `BETA`, `DEPRECATED`, or empty if the feature is generally available.
    pub stage: &'static str,
    /// Whether the feature is in effect.
    pub enabled: bool,
}

impl ProcessInfo {
    /// Makes it known to all components. Only the first call has an effect.
    pub fn publish(self) {
        let _ = INFO.set(self);
    }

    /// What was published.
    pub fn get() -> Option<&'static ProcessInfo> {
        INFO.get()
    }

    /// The major and minor version.
    pub fn release(&self) -> (&str, &str) {
        let mut numbers = self.git_version.trim_start_matches('v').split('.');
        (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default())
    }

    pub(crate) fn write(&self, out: &mut Exposition) {
        let (major, minor) = self.release();
        let platform = if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" };
        // The same values as the API server's /version.
        let labels = [
            ("build_date", "1970-01-01T00:00:00Z"),
            ("compiler", "rustc"),
            ("git_commit", ""),
            ("git_tree_state", "clean"),
            ("git_version", self.git_version),
            ("go_version", ""),
            ("major", major),
            ("minor", minor),
            ("platform", platform),
        ];
        out.family("kubernetes_build_info", Type::Gauge, "[BETA] Always 1; the labels describe the binary.");
        out.sample(&labels, 1.0);
        out.family("kubernetes_feature_enabled", Type::Gauge, "[BETA] Whether a feature gate is in effect.");
        for feature in &self.features {
            out.sample(&[("name", feature.name), ("stage", feature.stage)], f64::from(feature.enabled));
        }
    }
}
