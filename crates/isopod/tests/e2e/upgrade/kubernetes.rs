//! `isopod upgrade --kubernetes-version`, and the release that a cluster has stored.

use super::{Machine, TIMEOUT, contains, copy, release_without};
use anyhow::{Result, ensure};
use isopod_testkit::{Finished, Lan, run, run_ok, sandbox, until};

impl Machine {
    fn raise(&self, release: &str, flags: &[&str]) -> Result<Finished> {
        run(self.isopod("upgrade").args(["--kubernetes-version", release]).args(flags), None)
    }

    fn refuses(&self, release: &str, flags: &[&str], error: &str) -> Result<()> {
        let finished = self.raise(release, flags)?;
        ensure!(!finished.ok, "{finished:?}");
        contains(&finished.err, error)
    }

    fn serves(&self, release: &str) -> Result<()> {
        contains(&self.kubectl("get --raw /version")?, &format!("\"gitVersion\": \"v{release}."))
    }

    fn apply(&self, manifest: &str) -> Result<()> {
        let applied = run(&mut self.kubectl_command("apply -f -"), Some(manifest))?;
        ensure!(applied.ok, "{}", applied.err);
        Ok(())
    }
}

/// Of kinds whose storage version, defaults or conditions differ between the releases.
const OBJECTS: &str = "
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: kept}
spec: {selectors: [{cel: {expression: 'device.driver == \"a.io\"'}}]}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: kept}
driverName: a.io
parameters: {iops: '7'}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: data}
spec:
  selector: {matchLabels: {set: data}}
  template:
    metadata: {labels: {set: data}}
    spec:
      terminationGracePeriodSeconds: 1
      resources: {requests: {memory: 16Mi}}
      containers:
      - name: data
        image: BUSYBOX
        command: [sh, -c, 'echo once >> /data/file; exec sleep 3600']
        resources: {limits: {memory: 32Mi}, requests: {memory: 8Mi}}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

#[test]
fn a_cluster_goes_from_1_34_to_1_37_and_no_container_restarts() -> Result<()> {
    sandbox!();
    let (directory, mut lan) = (tempfile::tempdir()?, Lan::new()?);
    let binary = copy(crate::binary(), directory.path().join("isopod"))?;
    let mut first = Machine::install(&mut lan, &binary, "one")?;
    first.start("up", &["--cluster-init".into(), "--kubernetes-version=1.34".into()])?;
    // The others have no flag.
    let mut others = Vec::new();
    for (name, command, token) in
        [("two", "up", &[][..]), ("three", "up", &[]), ("agent", "agent", &["--node"])]
    {
        let mut machine = Machine::install(&mut lan, &binary, name)?;
        machine.start(command, &first.join_flags(token)?)?;
        others.push(machine);
    }
    first.deploy(4)?;
    first.apply(&OBJECTS.replace("BUSYBOX", crate::BUSYBOX))?;
    let file = || first.kubectl("exec data-0 -- cat /data/file");
    until("the pod has written its file", TIMEOUT, || contains(&file()?, "once"))?;
    let state = || {
        let pods =
            first.kubectl("get pods -o jsonpath={.items[*].metadata.uid}{..containerID}{..restartCount}")?;
        let objects = "get deviceclass/kept vac/kept -o jsonpath={..expression}{..iops}";
        anyhow::Ok((pods, first.kubectl(objects)?, file()?))
    };
    until("the pod is reported", TIMEOUT, || first.kubectl("wait --for=condition=Ready pod/data-0"))?;
    let before = state()?;
    let all_have = |release: &str| {
        [&first, &others[0], &others[1]].iter().try_for_each(|server| server.serves(release))?;
        let versions = first.kubectl("get nodes -o jsonpath={..kubeletVersion}")?;
        ensure!(versions.matches(&format!("v{release}.")).count() == 4, "{versions}");
        Ok(())
    };
    all_have("1.34")?;
    first.refuses("1.36", &[], "upgrade it to 1.35 first")?;
    others[2].refuses("1.35", &[], "run this command on a server")?;

    for (release, server) in [("1.35", &first), ("1.36", &others[0]), ("1.37", &others[1])] {
        let finished = server.raise(release, &[])?;
        ensure!(finished.ok, "{finished:?}");
        contains(&finished.out, "saved the snapshot pre-upgrade")?;
        all_have(release)?;
        assert_eq!(until("the pod is reachable", TIMEOUT, state)?, before, "{release}");
    }
    first.refuses("1.36", &[], "cannot be lowered")?;
    first.kubectl("get clustertrustbundles.v1.certificates.k8s.io")?;
    // The controllers have had their turn with the old objects, and each node starts a new pod.
    let old = first.containers()?;
    first.kubectl("rollout restart daemonset/web")?;
    first.kubectl("rollout status daemonset/web --timeout=120s")?;
    ensure!(first.containers()? != old);
    assert_eq!(file()?, "once\n");
    Ok(())
}

#[test]
fn a_release_is_raised_only_on_request_and_when_nothing_uses_what_it_removes() -> Result<()> {
    sandbox!();
    let (directory, mut lan) = (tempfile::tempdir()?, Lan::new()?);
    let binary = copy(crate::binary(), directory.path().join("isopod"))?;
    let mut server = Machine::install(&mut lan, &binary, "one")?;
    server.start("up", &["--runtime-config=scheduling.k8s.io/v1alpha2=true".into()])?;
    server.apply(
        "{apiVersion: scheduling.k8s.io/v1alpha2, kind: PodGroup, metadata: {name: g}, spec: {schedulingPolicy: {basic: {}}}}",
    )?;
    server.refuses(
        "1.37",
        &["--ignore-requests"],
        "cannot read the stored podgroups.scheduling.k8s.io (1)",
    )?;
    server.kubectl("delete podgroup g")?;
    server.refuses("1.37", &[], "it has no podgroups.v1alpha2.scheduling.k8s.io")?;

    run_ok(&mut server.isopod("down"))?;
    let refused = run(server.isopod("up").arg("--kubernetes-version=1.37"), None)?;
    ensure!(!refused.ok, "{refused:?}");
    contains(&refused.err, "run `isopod upgrade --kubernetes-version 1.37`")?;
    server.start("up", &[])?;
    server.serves("1.36")?;

    let raised = server.raise("1.37", &["--ignore-requests"])?;
    ensure!(raised.ok, "{raised:?}");
    server.serves("1.37")?;
    // The cluster keeps isopod's extra gates.
    let tolerating = "{apiVersion: v1, kind: PodTemplate, metadata: {name: t}, template: {spec: \
        {containers: [{name: c, image: i}], tolerations: [{key: a, operator: Gt, value: '1'}]}}}";
    server.apply(tolerating)?;
    let earlier = release_without(directory.path(), "Kubernetes versions: ")?;
    server.failed_upgrade(&earlier, &[], "it does not serve the cluster's Kubernetes 1.37")?;

    // The snapshot from before has the release from before.
    run_ok(&mut server.isopod("down"))?;
    let mut saved =
        std::fs::read_dir(server.directory.join("data/snapshots"))?.flatten().map(|entry| entry.path());
    let saved = saved.find(|path| path.to_string_lossy().contains("pre-upgrade"));
    run_ok(server.isopod("snapshot").arg("restore").args(saved))?;
    server.start("up", &[])?;
    server.serves("1.36")
}
