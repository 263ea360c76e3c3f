//! The image archives that stand in for a registry.

use super::machine::tool;
use crate::{BUSYBOX, binary};
use anyhow::Result;
use isopod_testkit::{Image, busybox, run_ok};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// What kubeadm needs of the pause image: it waits, and `-v` succeeds.
const PAUSE: &str = r#"[ "$0" = -v ] || { trap exit TERM; sleep 1000000 & wait; }"#;

/// Dropping it removes the archives.
pub(super) struct Images {
    /// The release's container image, `localhost/isopod:latest`.
    pub(super) isopod: PathBuf,
    /// busybox, and the pause image under the name in `containerd.toml`.
    pub(super) others: [PathBuf; 2],
    directory: TempDir,
}

impl Images {
    pub(super) fn build() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let isopod = directory.path().join("isopod.tar");
        let arch = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };
        let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/image"));
        script.env("SOURCE_DATE_EPOCH", "1700000000").env("IMAGE_COMPRESSION", "none");
        run_ok(script.arg(&isopod).arg(format!("{arch}={}", binary().display())))?;
        let mut pause = busybox("registry.k8s.io/pause:3.10.1")?;
        (pause.entrypoint, pause.cmd) = (vec!["sh".into(), "-c".into(), PAUSE.into()], Vec::new());
        let others = [pause.write(directory.path())?, busybox(BUSYBOX)?.write(directory.path())?];
        Ok(Self { isopod, others, directory })
    }

    /// An archive of `localhost/upstream:latest`, with etcd and upstream's control plane.
    pub(super) fn upstream(&self) -> Result<PathBuf> {
        // etcd needs the C library, which comes with any program.
        let mut image = Image::new("localhost/upstream:latest").program("/usr/bin/true".as_ref())?;
        image = image.copy(&tool("etcd-3.5/usr/bin/etcd")?, "/usr/local/bin/etcd")?;
        for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
            let program = tool(&format!("kubernetes-server/bin/{name}"))?;
            image = image.copy(&program, &format!("/usr/local/bin/{name}"))?;
        }
        image.env = vec!["PATH=/usr/local/bin".into()];
        image.write(self.directory.path())
    }
}
