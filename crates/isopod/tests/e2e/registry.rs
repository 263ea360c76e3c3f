//! The built-in registry, with skopeo as its client.

use crate::{agents, binary, cluster_with, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, Host, busybox, run, run_ok, until};
use serde_json::json;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// skopeo with the words of `line`, in the cluster's directory.
fn skopeo(cluster: &Cluster, host: &Host, line: &str) -> Command {
    let mut command = host.command("skopeo");
    command.current_dir(cluster.directory.path()).arg("--insecure-policy").args(line.split_whitespace());
    command
}

/// The source of an image whose file `/version` has that text.
fn archive(cluster: &Cluster, version: &str) -> Result<String> {
    let image = busybox(&format!("built:{version}"))?.file("/version", version, 0o644);
    Ok(format!("docker-archive:{}", image.write(cluster.directory.path())?.display()))
}

/// Runs a new pod, and returns the version that it sees.
fn version_on(cluster: &Cluster, node: &str, image: &str) -> Result<String> {
    let container =
        json!({"name": "c", "image": image, "imagePullPolicy": "Always", "command": ["cat", "/version"]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "reader"},
        "spec": {"nodeName": node, "restartPolicy": "Never", "containers": [container]}});
    until("the node exists", MINUTE, || cluster.kubectl(&["wait", "node", node, "--for=condition=Ready"]))?;
    cluster.apply(&pod.to_string())?;
    let ran =
        cluster.kubectl(&["wait", "pod/reader", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s"]);
    ensure!(ran.is_ok(), "{}", cluster.kubectl(&["describe", "pod/reader"])?);
    let version = cluster.kubectl(&["logs", "reader"])?;
    cluster.kubectl(&["delete", "pod/reader"]).map(|_| version)
}

#[test]
fn pushed_image_runs_on_every_node_and_comes_back_from_a_backup() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&["--registry"])?;
    let agent = agents::join(&mut cluster, "node-2")?;
    let (host, image) = (cluster.host.clone(), "localhost:5000/team/app:1");
    for version in ["first", "second"] {
        let push = format!(
            "copy --dest-tls-verify=false --digestfile pushed {} docker://{image}",
            archive(&cluster, version)?
        );
        run_ok(&mut skopeo(&cluster, &host, &push))?;
        assert_eq!(
            [version_on(&cluster, "node-1", image)?, version_on(&cluster, "node-2", image)?],
            [version; 2]
        );
    }
    let hosting = [
        "get",
        "-n=kube-public",
        "configmap/local-registry-hosting",
        r"-o=jsonpath={.data.localRegistryHosting\.v1}",
    ];
    assert_eq!(cluster.kubectl(&hosting)?, "host: \"localhost:5000\"\n");
    let from_outside =
        run(cluster.lan.host()?.command("curl").arg(format!("http://{}:5000/v2/", host.address)), None)?;
    assert_eq!(from_outside.code, Some(7), "{from_outside:?}");
    // The build whose tag has moved goes, and the one that a Deployment without pods names stays.
    cluster.kubectl(&["create", "deployment", "asleep", "--replicas=0", "--image", image])?;
    let prune_all = ["prune", "--keep-within=0s", "--keep-last=0"];
    cluster.apply(
        "---\n{apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.down.example.org}, spec: \
         {group: down.example.org, version: v1, groupPriorityMinimum: 1, versionPriority: 1, \
         insecureSkipTLSVerify: true, service: {namespace: default, name: missing}}}",
    )?;
    until("the API is listed", MINUTE, || cluster.kubectl(&["get", "--raw=/apis/down.example.org"]))?;
    let refused = run(&mut cluster.isopod_command(&["registry"], &prune_all), None)?;
    ensure!(!refused.ok && refused.err.contains("the APIService of down.example.org/v1"), "{refused:?}");
    cluster.kubectl(&["delete", "apiservice", "v1.down.example.org"])?;
    let prune = until("the prune succeeds", MINUTE, || cluster.isopod(&["registry"], &prune_all))?;
    ensure!(prune.contains("<none>") && prune.contains("1 removed"), "{prune}");
    let list = cluster.isopod(&["registry"], &["list"])?;
    ensure!(list.lines().count() == 2 && list.contains("team/app") && list.ends_with("yes\n"), "{list}");
    let status = cluster.isopod(&["status"], &["--timeout-seconds=20"])?;
    ensure!(status.contains("\nregistry "), "{status}");

    // While the registry cannot serve it, a node gets the image from another.
    let promoted = "localhost:5000/team/app:stable";
    let promote =
        format!("copy --src-tls-verify=false --dest-tls-verify=false docker://{image} docker://{promoted}");
    run_ok(&mut skopeo(&cluster, &host, &promote))?;
    let record = cluster.data_dir().join("registry/repositories/team+app.json");
    let intact = std::fs::read(&record)?;
    until("the server's node has no copy", MINUTE, || cluster.isopod(&["image"], &["rm", image]))?;
    std::fs::write(&record, "damaged")?;
    assert_eq!(version_on(&cluster, "node-1", image)?, "second");
    assert_eq!(version_on(&cluster, "node-1", promoted)?, "second", "no node has pulled that tag");
    std::fs::write(&record, intact)?;
    // But not a build that a push has replaced.
    let push = |cluster: &Cluster, version| -> Result<String> {
        let copy = format!("copy --dest-tls-verify=false {} docker://{image}", archive(cluster, version)?);
        run_ok(&mut skopeo(cluster, &host, &copy))
    };
    push(&cluster, "third")?;
    // Also when the store has lost that push, as after the restore of a snapshot.
    let tags = ["-n=kube-system", "configmap/isopod-registry-tags"];
    let read_tags =
        |cluster: &Cluster| cluster.kubectl(&[&["get", "-o=jsonpath={.data}"], &tags[..]].concat());
    let published = read_tags(&cluster)?;
    cluster.kubectl(&[&["delete"], &tags[..]].concat())?;
    cluster.terminate()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    assert_eq!(until("the tags are published", MINUTE, || read_tags(&cluster))?, published);
    let intact = std::fs::read(&record)?;
    std::fs::write(&record, "damaged")?;
    cluster.kubectl(&["run", "stale", "--image-pull-policy=Always", "--image", image])?;
    until("the pull fails", MINUTE, || {
        let events = cluster.kubectl(&["get", "events", "--field-selector=involvedObject.name=stale"])?;
        ensure!(events.contains("no node offers the tag's current build"), "{events}");
        Ok(())
    })?;
    cluster.kubectl(&["delete", "pod", "stale", "--now"])?;
    std::fs::write(&record, intact)?;
    push(&cluster, "second")?;
    drop(agent);

    let directory = cluster.directory.path().to_owned();
    std::fs::write(directory.join("passphrase"), "correct horse battery staple")?;
    let backup = |cluster: &Cluster, verb: &[&str]| {
        let mut command = cluster.isopod_command(&["backup"], verb);
        run_ok(
            command.args(["--repository=repository", "--passphrase-file=passphrase"]).current_dir(&directory),
        )
    };
    backup(&cluster, &["create"])?;
    cluster.terminate()?;
    cluster.isopod(&["down", "--purge"], &[])?;
    ensure!(!cluster.data_dir().join("registry").exists(), "the purge left the registry");
    backup(&cluster, &["restore", "latest"])?;
    cluster.launch()?;
    cluster.wait_ready()?;
    assert_eq!(version_on(&cluster, "node-1", image)?, "second");
    run_ok(&mut skopeo(
        &cluster,
        &host,
        &format!("copy --src-tls-verify=false --digestfile pulled docker://{image} dir:copy"),
    ))?;
    assert_eq!(std::fs::read(directory.join("pulled"))?, std::fs::read(directory.join("pushed"))?);

    cluster.terminate()?;
    cluster.add_flag("--registry=false");
    cluster.launch()?;
    cluster.wait_ready()?;
    until("the registry is no longer published", MINUTE, || {
        ensure!(cluster.kubectl_try(&hosting)?.err.contains("NotFound"), "it is");
        Ok(())
    })
}

#[test]
fn registry_beyond_loopback_needs_tls_and_a_token_that_rbac_allows() -> Result<()> {
    sandbox!();
    let address = "192.168.77.2:5443";
    let mut cluster = cluster_with(&["--registry", address])?;
    let laptop = cluster.lan.host()?;
    std::fs::create_dir(cluster.directory.path().join("trust"))?;
    std::fs::copy(
        cluster.data_dir().join("pki/serving-ca.crt"),
        cluster.directory.path().join("trust/ca.crt"),
    )?;
    cluster.kubectl(&["create", "namespace", "team"])?;
    let mut tokens = Vec::new();
    for (name, verbs) in [("builder", json!(["get", "update"])), ("reader", json!(["get"]))] {
        let rule =
            json!({"apiGroups": ["registry.isopod.io"], "resources": ["repositories"], "verbs": verbs});
        let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role",
            "metadata": {"name": name, "namespace": "team"}, "rules": [rule]});
        cluster.apply(&role.to_string())?;
        cluster.kubectl(&["-n=team", "create", "serviceaccount", name])?;
        cluster.kubectl(&[
            "-n=team",
            "create",
            "rolebinding",
            name,
            "--role",
            name,
            &format!("--serviceaccount=team:{name}"),
        ])?;
        tokens.push(cluster.kubectl(&["-n=team", "create", "token", name])?.trim().to_owned());
    }
    let (source, builder, reader) = (archive(&cluster, "first")?, &tokens[0], &tokens[1]);
    let push = |token: &str, name: &str| {
        format!("copy --dest-cert-dir=trust --dest-creds=any:{token} {source} docker://{address}/{name}")
    };
    let call =
        |verb: &str, login: &str| format!("{verb} --cert-dir=trust {login} docker://{address}/team/app:1");
    run_ok(&mut skopeo(&cluster, &laptop, &push(builder, "team/app:1")))?;
    run_ok(&mut skopeo(&cluster, &laptop, &call("inspect", &format!("--creds=any:{reader}"))))?;
    for (line, why) in [
        (push(reader, "team/app:2"), "cannot update"),
        (push(builder, "other/app:1"), "403"),
        (push(builder, "app:1"), "403"),
        (push("guess", "team/app:2"), "authentication required"),
        (call("inspect", "--no-creds"), "Kubernetes token"),
        (call("delete", &format!("--creds=any:{builder}")), "cannot delete"),
    ] {
        let refused = run(&mut skopeo(&cluster, &laptop, &line), None)?;
        ensure!(!refused.ok && refused.err.contains(why), "{line}: {refused:?}");
    }
    let plain = run(laptop.command("curl").args(["-sf", &format!("http://{address}/v2/")]), None)?;
    ensure!(!plain.ok, "{plain:?}");
    let as_pod = cluster.kubectl_try(&[
        "--as=system:serviceaccount:team:reader",
        "get",
        "--raw=/isopod/registry/v2/team/app/manifests/1",
    ])?;
    ensure!(as_pod.err.contains("Forbidden"), "{as_pod:?}");
    assert_eq!(version_on(&cluster, "node-1", &format!("{address}/team/app:1"))?, "first");
    Ok(())
}

#[test]
fn images_run_under_the_registrys_earlier_address_and_its_servers_other_names() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&["--registry"])?;
    let _agent = agents::join(&mut cluster, "node-2")?;
    let push =
        format!("copy --dest-tls-verify=false {} docker://localhost:5000/app:1", archive(&cluster, "first")?);
    run_ok(&mut skopeo(&cluster, &cluster.host, &push))?;
    cluster.terminate()?;
    cluster.add_flag("--registry=192.168.77.2:5443");
    cluster.add_flag("--tls-san=registry.invalid");
    cluster.launch()?;
    cluster.wait_ready()?;
    for node in ["node-1", "node-2"] {
        for address in ["localhost:5000", "registry.invalid:5443"] {
            assert_eq!(version_on(&cluster, node, &format!("{address}/app:1"))?, "first", "{node} {address}");
        }
    }
    Ok(())
}

#[test]
fn push_that_would_fill_the_disk_is_refused_and_leaves_the_store_its_space() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions { flags: vec!["--registry".into()] })?;
    std::fs::create_dir_all(cluster.data_dir())?;
    run_ok(
        Command::new("mount")
            .args(["-n", "-t", "tmpfs", "-o", "size=512m,mode=700", "none"])
            .arg(cluster.data_dir()),
    )?;
    cluster.launch()?;
    cluster.wait_ready()?;
    let upload = format!("http://localhost:5000/v2/large/blobs/uploads/?digest=sha256:{}", "0".repeat(64));
    let script = format!("head -c 400M /dev/zero | curl -sS -X POST -T - '{upload}'");
    let refusal =
        until("the registry answers", MINUTE, || run_ok(cluster.host.command("sh").args(["-c", &script])))?;
    ensure!(refusal.contains("no room") && refusal.contains("isopod registry prune"), "{refusal}");
    assert_eq!(std::fs::read_dir(cluster.data_dir().join("registry/uploads"))?.count(), 0);
    let (host, source) = (cluster.host.clone(), archive(&cluster, "small")?);
    run_ok(&mut skopeo(
        &cluster,
        &host,
        &format!("copy --dest-tls-verify=false {source} docker://localhost:5000/app:1"),
    ))?;
    assert_eq!(version_on(&cluster, "node-1", "localhost:5000/app:1")?, "small");
    Ok(())
}
