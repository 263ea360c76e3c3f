//! The manifests in a server's `addons` directory.

use crate::servers::Server;
use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, until};
use std::fs;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// It sorts before the file that defines its namespace and its kind.
const INSTANCES: &str = "apiVersion: example.com/v1
kind: Widget
metadata: {name: widget, namespace: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data: {a: '1', b: '2'}
";

const DEFINITIONS: &str = "apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

fn config_map(name: &str) -> String {
    format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\n")
}

fn control_plane(flags: &[&str]) -> Result<Cluster> {
    let flags = flags.iter().chain(&["--disable-agent"]).map(ToString::to_string).collect();
    Cluster::prepare(binary(), &ClusterOptions { flags })
}

/// Waits until the output of `isopod status` has the text.
pub(crate) fn wait_for_status(cluster: &Cluster, want: &str) -> Result<()> {
    until(want, MINUTE, || {
        let status = cluster.isopod(&["status"], &["--timeout-seconds=20"])?;
        ensure!(status.contains(want), "{status}");
        Ok(())
    })
}

pub(crate) fn wait_for_output(
    cluster: &Cluster,
    arguments: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<()> {
    until(arguments, MINUTE, || {
        let output = cluster.kubectl(&arguments.split(' ').collect::<Vec<_>>())?;
        ensure!(is_wanted(&output), "{output}\n{}", cluster.log_tail());
        Ok(())
    })
}

/// Waits until these are the ConfigMaps that add-ons define.
fn wait_for_maps(cluster: &Cluster, want: &str) -> Result<()> {
    let names = "get configmaps -A -l isopod.io/addon,isopod.dev/addon -o jsonpath={.items[*].metadata.name}";
    wait_for_output(cluster, names, |found| found == want)
}

fn wait_for_event(cluster: &Cluster, want: &str) -> Result<()> {
    wait_for_output(cluster, "get events", |events| events.contains(want))
}

#[test]
fn files_are_applied_in_order_and_pruned() -> Result<()> {
    sandbox!();
    let mut cluster = control_plane(&[])?;
    let addons = cluster.data_dir().join("addons");
    let path = |name: &str| addons.join(name);
    fs::create_dir_all(path("z"))?;
    fs::write(path("a.yaml"), INSTANCES)?;
    fs::write(path("z/definitions.yml"), DEFINITIONS)?;
    fs::write(path("maps.yaml"), config_map("one") + &config_map("two"))?;
    cluster.launch()?;
    wait_for_status(&cluster, "3 of 3 files applied")?;
    cluster.kubectl(&["-n", "shop", "get", "widget", "widget"])?;

    // A field that leaves the file leaves the object, and another manager's field stays.
    cluster.kubectl(&["-n", "shop", "patch", "configmap", "settings", "-p", r#"{"data":{"c":"3"}}"#])?;
    fs::write(path("a.yaml"), INSTANCES.replace(", b: '2'", ""))?;
    wait_for_output(&cluster, "-n shop get configmap settings -o jsonpath={.data}", |data| {
        data == r#"{"a":"1","c":"3"}"#
    })?;

    // Faulty files keep their objects and block no other file.
    fs::write(path("maps.yaml"), config_map("one") + "data: [\n")?;
    fs::write(
        path("secret.yaml"),
        config_map("s").replace("ConfigMap", "Secret") + "stringData: {pin: 271828}\n",
    )?;
    fs::write(path("typo.yaml"), config_map("typo") + "dta: {}\n")?;
    fs::write(path("more.yaml"), config_map("three"))?;
    wait_for_status(&cluster, "3 of 6 files applied")?;
    wait_for_status(&cluster, "addons/typo.yaml: ConfigMap typo: ")?;
    wait_for_event(&cluster, "addons/maps.yaml: line ")?;
    wait_for_event(&cluster, "addons/secret.yaml: Secret s: ")?;
    ensure!(
        !fs::read_to_string(cluster.log())?.contains("Value:271828")
            && !cluster.kubectl(&["get", "events"])?.contains("271828")
    );
    fs::remove_file(path("more.yaml"))?;
    wait_for_maps(&cluster, "one two settings")?;

    // While the server is down, one object moves, and a namespace and a CRD lose their file but are still needed.
    cluster.terminate()?;
    for name in ["maps.yaml", "secret.yaml", "typo.yaml", "z/definitions.yml"] {
        fs::remove_file(path(name))?;
    }
    fs::write(path("z/moved.yaml"), config_map("two"))?;
    cluster.launch()?;
    wait_for_maps(&cluster, "two settings")?;
    wait_for_status(&cluster, "2 of 2 files applied")?;
    cluster.kubectl(&["-n", "shop", "get", "widget", "widget"])?;
    ensure!(!cluster.kubectl(&["get", "events"])?.contains("deleted ConfigMap two"));

    // A lost directory deletes nothing, and an empty one everything that is not protected.
    cluster.kubectl(&["annotate", "configmap", "two", "isopod.dev/prune=false"])?;
    fs::rename(&addons, cluster.data_dir().join("moved"))?;
    wait_for_status(&cluster, "nothing is applied or pruned")?;
    fs::create_dir(&addons)?;
    wait_for_event(&cluster, "deleted Namespace shop")?;
    wait_for_output(&cluster, "get crd -o name", str::is_empty)?;
    wait_for_maps(&cluster, "two")
}

#[test]
fn a_shared_object_is_deleted_when_the_last_server_drops_it() -> Result<()> {
    sandbox!();
    const SECRET: &str = "one secret for all servers";
    let mut cluster = control_plane(&["--cluster-init", "--token", SECRET])?;
    let first = cluster.data_dir().join("addons");
    fs::create_dir_all(&first)?;
    fs::write(first.join("a.yaml"), config_map("both") + &config_map("first"))?;
    cluster.launch()?;
    wait_for_status(&cluster, "1 of 1 files applied")?;

    let server = Server::join(&mut cluster, "node-2", SECRET)?;
    let second = server.directory.join("data/addons");
    until("the second server has joined", MINUTE, || {
        Ok(fs::write(second.join("b.yaml"), config_map("both"))?)
    })?;
    wait_for_event(&cluster, "addons/b.yaml: applied")?;
    wait_for_maps(&cluster, "both first")?;
    fs::remove_file(first.join("a.yaml"))?;
    wait_for_event(&cluster, "left ConfigMap both to another server")?;
    wait_for_maps(&cluster, "both")?;
    fs::remove_file(second.join("b.yaml"))?;
    wait_for_maps(&cluster, "")
}

#[test]
fn the_file_wins_over_defaults_and_immutable_fields_unless_it_is_skipped() -> Result<()> {
    sandbox!();
    let mut cluster = control_plane(&[])?;
    let addons = cluster.data_dir().join("addons");
    fs::create_dir_all(&addons)?;
    let write = |strategy: &str, image: &str| {
        let pod =
            format!("containers: [{{name: c, image: {image}, env: [{{name: A, value: a}}, {{name: A}}]}}]");
        let text = format!(
            "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: a}}, spec: {{strategy: {{{strategy}}}, \
             selector: {{matchLabels: {{a: b}}}}, template: {{metadata: {{labels: {{a: b}}}}, spec: {{{pod}}}}}}}}}\n---\n\
             {{apiVersion: batch/v1, kind: Job, metadata: {{name: a}}, \
             spec: {{template: {{spec: {{restartPolicy: Never, {pod}}}}}}}}}\n"
        );
        fs::write(addons.join("a.yaml"), text)
    };
    let show = "get deployments,jobs -o jsonpath={.items[0].spec.strategy.type},{.items[0].spec.replicas},\
                {.items[*].spec.template.spec.containers[0].image}";
    write("", "one")?;
    cluster.launch()?;
    wait_for_status(&cluster, "1 of 1 files applied")?;
    cluster.kubectl(&["scale", "deployment", "a", "--replicas=0"])?;
    write("type: Recreate", "two")?;
    wait_for_output(&cluster, show, |found| found == "Recreate,0,two two")?;

    // An invalid Job does not replace the old one.
    write("type: Recreate", "''")?;
    wait_for_status(&cluster, "0 of 1 files applied")?;
    fs::write(addons.join("a.yaml.skip"), "")?;
    write("", "three")?;
    fs::write(addons.join("b.yaml"), config_map("b"))?;
    wait_for_maps(&cluster, "b")?;
    fs::remove_file(addons.join("b.yaml"))?;
    wait_for_maps(&cluster, "")?;
    wait_for_output(&cluster, show, |found| found == "Recreate,0,two two")?;

    // The objects are still this server's.
    fs::remove_file(addons.join("a.yaml"))?;
    wait_for_output(&cluster, "get deployments,jobs -o name", str::is_empty)
}
