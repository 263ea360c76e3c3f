//! `--share-images`, with Debian's docker-registry as the registry outside.

use crate::images::{push, start_registry};
use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Image, run_ok, until};
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
const NODES: usize = 10;

fn spec(image: &str, secret: &str) -> Value {
    json!({"imagePullSecrets": [{"name": secret}], "containers": [{"name": "c", "image": image, "command": ["sleep", "3600"]}]})
}

#[test]
fn ten_nodes_download_a_layer_once_and_a_new_node_gets_it_while_the_registry_is_down() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions { flags: vec!["--share-images".into()] })?;
    let (directory, outside) =
        (cluster.directory.path().to_owned(), format!("{}:5055", cluster.host.address));
    let registries = directory.join("registries.yaml");
    std::fs::write(
        &registries,
        json!({"mirrors": {&outside: {"endpoint": [format!("http://{outside}")]}}}).to_string(),
    )?;
    let flag = format!("--private-registry={}", registries.display());
    cluster.add_flag(&flag);
    cluster.launch()?;
    cluster.wait_ready()?;
    let registry = start_registry(&cluster, "0.0.0.0:5055")?;
    let image = push(&cluster)?.replace("127.0.0.1:5055", &outside);
    for (name, password) in [("right", "open sesame"), ("wrong", "guess")] {
        let (server, password) =
            (format!("--docker-server={outside}"), format!("--docker-password={password}"));
        cluster.kubectl(&[
            "create",
            "secret",
            "docker-registry",
            name,
            &server,
            "--docker-username=puller",
            &password,
        ])?;
    }

    let (other, token) =
        (Image::new("other:1").write(&directory)?, cluster.isopod(&["token"], &["create", "--node"])?);
    let join = |cluster: &mut Cluster, number: usize| -> Result<Agent> {
        let (host, name) = (cluster.lan.host()?, format!("node-{number}"));
        let mut agent = Agent::new(cluster, host, &name, &other)?;
        let server = format!("--server=https://{}:6443", cluster.host.address);
        agent.launch(&[&server, "--token", token.trim(), "--node-name", &name, &flag])?;
        until(&name, TIMEOUT, || cluster.kubectl(&["wait", "node", &name, "--for=condition=Ready"]))?;
        // A node can be Ready before it has its serving certificate, without which no other node can ask it.
        let health = format!("/api/v1/nodes/{name}/proxy/healthz");
        until(&health, TIMEOUT, || cluster.kubectl(&["get", "--raw", &health]))?;
        Ok(agent)
    };
    let _agents = (2..=NODES).map(|number| join(&mut cluster, number)).collect::<Result<Vec<_>>>()?;
    let labels = json!({"app": "everywhere"});
    let everywhere = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "everywhere"}, "spec": {
        "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec(&image, "right")}}});
    cluster.apply(&everywhere.to_string())?;
    cluster.kubectl(&[
        "wait",
        "daemonset/everywhere",
        &format!("--for=jsonpath={{.status.numberReady}}={NODES}"),
        "--timeout=120s",
    ])?;

    let mut inspect = cluster.host.command("skopeo");
    inspect.args(["inspect", "--raw", "--tls-verify=false", "--creds=puller:open sesame"]);
    let manifest: Value = serde_json::from_str(&run_ok(inspect.arg(format!("docker://{image}")))?)?;
    let download = format!(
        "\"GET /v2/team/tool/blobs/{} HTTP/1.1\" 200",
        manifest["layers"][0]["digest"].as_str().unwrap_or_default()
    );
    let log = registry.log();
    let requests: Vec<&str> = log.lines().filter(|line| line.contains("\"GET /v2/team/tool/")).collect();
    let downloads = requests.iter().filter(|line| line.contains(&download)).count();
    assert_eq!(downloads, 1, "downloads of the layer in:\n{}", requests.join("\n"));

    drop(registry);
    cluster.kubectl(&["delete", "daemonset/everywhere", "--cascade=orphan"])?;
    let _last = join(&mut cluster, NODES + 1)?;
    let run = |secret: &str| {
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": secret}, "spec": spec(&image, secret)});
        pod["spec"]["nodeName"] = format!("node-{}", NODES + 1).into();
        cluster.apply(&pod.to_string())
    };
    run("wrong")?;
    until("the pull with a wrong password fails", TIMEOUT, || {
        let state =
            cluster.kubectl(&["get", "pod/wrong", "-o=jsonpath={.status.containerStatuses[0].state}"])?;
        ensure!(state.contains("failed to connect"), "{state}");
        Ok(())
    })?;
    run("right")?;
    cluster.kubectl(&["wait", "pod/right", "--for=condition=Ready", "--timeout=60s"])?;
    assert!(cluster.kubectl(&["exec", "right", "--", "cat", "/etc/passwd"])?.starts_with("root:"));

    let pod_token = cluster.kubectl(&["create", "token", "default"])?;
    let mut curl = cluster.host.command("curl");
    curl.args(["-sk", "-H", &format!("Authorization: Bearer {}", pod_token.trim())]);
    let refusal =
        run_ok(curl.arg(format!("https://127.0.0.1:10250/isopod/images/origin?image={image}&access=")))?;
    ensure!(refusal.starts_with("Forbidden"), "{refusal}");
    Ok(())
}
