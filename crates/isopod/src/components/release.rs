//! The flags that select the Kubernetes release of a standalone component.

use anyhow::{Result, bail};
use clap::Args;
use isopod_api::release::cluster::ClusterVersion;
use isopod_api::release::{Release, Selection};

/// `--kubernetes-version`.
#[derive(Args, Debug, Clone)]
pub(crate) struct ReleaseFlag {
    /// Behave as this Kubernetes release, from 1.34 to 1.37, with exactly its APIs and feature gates [default: 1.36]
    #[arg(long, value_parser = Release::parse_served, value_name = "VERSION", help_heading = "Kubernetes version")]
    pub(crate) kubernetes_version: Option<Release>,
}

impl ReleaseFlag {
    pub(crate) fn selection(&self) -> Selection {
        ClusterVersion::new(self.kubernetes_version).selection()
    }
}

/// That flag and upstream's own, for the control plane.
#[derive(Args, Debug, Clone)]
pub(crate) struct EmulationFlags {
    #[command(flatten)]
    binary: ReleaseFlag,
    /// Emulate the APIs and feature gates of this release; fields and all other behavior still follow
    /// --kubernetes-version
    #[arg(long, value_parser = parse, value_name = "VERSION", help_heading = "Kubernetes version")]
    emulated_version: Option<Release>,
    /// Oldest release that must be able to read the stored objects [default: the one before the emulated version]
    #[arg(long, value_parser = parse, value_name = "VERSION", help_heading = "Kubernetes version")]
    min_compatibility_version: Option<Release>,
}

/// Upstream's flags can name the component, of which `kube` is the only one.
fn parse(text: &str) -> Result<Release> {
    match text.split_once('=').unwrap_or(("kube", text)) {
        ("kube", version) => Ok(version.trim().parse()?),
        (component, _) => bail!("component not registered: {component}"),
    }
}

impl EmulationFlags {
    pub(crate) fn selection(&self) -> Result<Selection> {
        let (plain, emulated) = (self.binary.selection(), self.emulated_version);
        // Without --kubernetes-version, the binary is as new as it must be.
        let binary =
            self.binary.kubernetes_version.unwrap_or(plain.binary.max(emulated.unwrap_or(plain.binary)));
        let selection =
            Selection::emulating(binary, emulated.unwrap_or(binary), self.min_compatibility_version)?;
        // Emulating the default release asks for nothing.
        Ok(if selection.emulated == plain.emulated {
            Selection { gates: plain.gates, has_extras: plain.has_extras, ..selection }
        } else {
            selection
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::release::Gate;
    use isopod_cli::flags::ParsedFlags;

    #[test]
    fn flags_select_the_binary_emulated_and_oldest_release() {
        for (line, want) in [
            ("", "1.36 1.36 1.35 true"),
            ("--kubernetes-version=1.36", "1.36 1.36 1.35 false"),
            ("--kubernetes-version=v1.34", "1.34 1.34 1.33 false"),
            ("--emulated-version=1.36", "1.36 1.36 1.35 true"),
            ("--emulated-version=kube=1.34", "1.36 1.34 1.33 false"),
            ("--emulated-version=1.37 --min-compatibility-version=1.35", "1.37 1.37 1.35 false"),
            (
                "--emulated-version=1.33",
                "--emulated-version: this isopod serves Kubernetes 1.34 to 1.37, not 1.33",
            ),
            (
                "--kubernetes-version=1.35 --emulated-version=1.36",
                "--emulated-version: emulation version 1.36 is not between [1.34, 1.35]",
            ),
        ] {
            let flags = ParsedFlags::<EmulationFlags>::parse(line.split_whitespace().map(Into::into));
            let shown = flags.expect(line).args.selection().map(|found| {
                let has_extras = found.gates.has(Gate::ContainerStopSignals);
                format!("{} {} {} {has_extras}", found.binary, found.emulated, found.min_compatibility)
            });
            assert_eq!(shown.unwrap_or_else(|error| error.to_string()), want, "{line}");
        }
    }
}
