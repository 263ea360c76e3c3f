//! Clusters with `--kubernetes-version`. Raising it is in `upgrade::kubernetes`.

mod controllers;
mod projections;

use crate::{BUSYBOX, local_cluster_with};
use anyhow::{Result, ensure};
use isopod_testkit::sandbox;

#[test]
fn each_release_has_its_version_resources_and_fields_and_runs_a_pod() -> Result<()> {
    sandbox!();
    for (release, policies, bundles, hostname) in [
        ("1.34", false, false, "p"),
        ("1.35", false, false, "other"),
        ("1.36", true, false, "other"),
        ("1.37", true, true, "other"),
    ] {
        let cluster = local_cluster_with(&["--kubernetes-version", release, "--agents=1"])?;
        let kubectl = |line: &str| cluster.kubectl(&line.split(' ').collect::<Vec<_>>());
        ensure!(kubectl("version")?.contains(&format!("Server Version: v{release}.")));
        let nodes = kubectl("get nodes -o jsonpath={..kubeletVersion}")?;
        ensure!(nodes.matches(&format!("v{release}.")).count() == 2, "{nodes}");
        let resources = kubectl("api-resources")?;
        let found = ["mutatingadmissionpolicies", "clustertrustbundles"].map(|name| resources.contains(name));
        assert_eq!(found, [policies, bundles], "{release}");
        let run = |spec: &str| {
            kubectl(&format!("run p --image={BUSYBOX} --overrides={{\"spec\":{spec}}} -- sleep 600"))
        };
        // A cluster without the flag accepts this.
        let refused = run(r#"{"tolerations":[{"key":"a","operator":"Gt","value":"1"}]}"#).expect_err(release);
        ensure!(format!("{refused:#}").contains("Unsupported value: \"Gt\""), "{refused:#}");
        run(r#"{"hostnameOverride":"other"}"#)?;
        kubectl("wait --for=condition=Ready pod/p --timeout=60s")?;
        assert_eq!(kubectl("exec p -- hostname")?.trim(), hostname, "{release}");
    }
    Ok(())
}
