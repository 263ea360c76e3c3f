//! Manifests as their projects publish them, applied with kubectl.

use crate::{local_control_plane, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{published_manifests, run};
use std::collections::BTreeSet;

/// The value of the first line that starts so.
fn field<'t>(document: &'t str, start: &str) -> &'t str {
    document.lines().find_map(|line| line.strip_prefix(start)).unwrap_or_default().trim()
}

#[test]
fn published_manifests_pass_a_server_side_dry_run() -> Result<()> {
    sandbox!();
    let manifests = published_manifests()?;
    let mut all: Vec<&str> = manifests.iter().flat_map(|(_, text)| text.split("\n---")).collect();
    let definitions = all.iter().filter(|document| field(document, "kind:") == "CustomResourceDefinition");
    let custom: BTreeSet<String> =
        definitions.map(|document| field(document, "  group:").to_owned()).collect();
    all.retain(|document| {
        let group = field(document, "apiVersion:").split('/').next().unwrap_or_default();
        !field(document, "kind:").is_empty() && !custom.contains(group)
    });
    ensure!(all.len() > 100, "only {} objects were found", all.len());

    let cluster = local_control_plane()?;
    let namespaces: BTreeSet<&str> = all.iter().map(|document| field(document, "  namespace:")).collect();
    for namespace in namespaces.into_iter().filter(|name| !matches!(*name, "" | "default" | "kube-system")) {
        cluster.kubectl(&["create", "namespace", namespace])?;
    }
    let arguments = ["apply", "--server-side", "--dry-run=server", "-f", "-"];
    let finished = run(&mut cluster.kubectl_command(&arguments), Some(&all.join("\n---\n")))?;
    ensure!(finished.ok, "{}", finished.err);
    Ok(())
}
