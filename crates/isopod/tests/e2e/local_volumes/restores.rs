//! What `isopod backup restore` makes of workloads and claims.

use super::backups::REPOSITORY;
use super::{Fixture, TIMEOUT};
use crate::{BUSYBOX, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{run_ok, until};
use serde_json::json;
use std::process::Command;

fn versions(it: &Fixture, namespace: &str, expected: &str) -> Result<()> {
    let path = "jsonpath={range .items[*]}{.metadata.labels.app}={.spec.containers[0].env[0].value} {end}";
    until(expected, TIMEOUT, || {
        let found = it.cluster.kubectl(&["get", "pods", "-n", namespace, "-o", path])?;
        ensure!(found.trim() == expected, "{found}");
        Ok(())
    })
}

#[test]
fn restored_workloads_keep_their_revisions_and_stay_within_their_quota() -> Result<()> {
    sandbox!();
    let it = Fixture::new()?;
    let env = json!([{"name": "V", "value": "old"}]);
    it.start("shop", "db", &it.server, |spec| {
        spec["template"]["spec"]["containers"][0]["env"] = env.clone()
    })?;
    it.exec("shop/db-0", "true")?;
    it.kubectl("create quota -n shop pods --hard pods=3")?;
    until("the quota counts", TIMEOUT, || {
        it.kubectl("wait -n shop quota/pods --for=jsonpath={.status.used.pods}=1")
    })?;
    let spec = json!({"nodeSelector": {"no": "where"}, "containers": [{"name": "main", "image": BUSYBOX, "env": env}]});
    let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "shop"}, "spec": {
        "replicas": 12, "selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": {"labels": {"app": "web"}}, "spec": spec}}});
    it.cluster.apply(&web.to_string())?;
    let held = "db=old web=old web=old";
    versions(&it, "shop", held)?;
    it.kubectl(
        r#"patch -n shop statefulset db -p {"spec":{"updateStrategy":{"rollingUpdate":{"partition":1}}}}"#,
    )?;
    it.kubectl("rollout pause -n shop deployment web")?;
    it.kubectl("set env -n shop statefulset/db deployment/web V=new")?;
    it.kubectl("wait -n shop statefulset/db --for=jsonpath={.status.observedGeneration}=3")?;
    it.must(&format!("backup create {REPOSITORY}"))?;

    let restore = format!("backup restore latest -n shop --as copy {REPOSITORY}");
    ensure!(it.must(&format!("{restore} --dry-run"))?.contains("would create Deployment web"));
    ensure!(it.kubectl("get namespace copy").is_err() && it.kubectl("get pv -o name")?.lines().count() == 1);
    it.must(&restore)?;
    versions(&it, "copy", held)?;
    it.kubectl("scale -n copy deployment/web --replicas=0")?;
    it.kubectl("delete -n copy pod db-0")?;
    versions(&it, "copy", "db=old")
}

#[test]
fn a_backup_names_the_claims_that_it_skips_and_one_claim_is_restored_in_place() -> Result<()> {
    sandbox!();
    let it = Fixture::new()?;
    let files = it.fill("shop", "db", None)?;
    it.fill("shop", "cache", None)?;
    it.kubectl("annotate -n shop pvc data-cache-0 isopod.io/exclude-from-backup=true")?;
    let (modes, size) = (["ReadWriteOnce"], json!({"storage": "1Gi"}));
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "own"},
        "spec": {"capacity": size, "accessModes": modes, "hostPath": {"path": "/srv"}}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "uploads"},
        "spec": {"volumeName": "own", "storageClassName": "", "accessModes": modes, "resources": {"requests": size}}});
    it.cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [volume, claim]}).to_string())?;
    let token = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "token", "namespace": "shop", "annotations": {"kubernetes.io/service-account.name": "app"}}});
    let limits = json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "later", "namespace": "shop"},
        "spec": {"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": "1Mi"}}]}});
    it.kubectl("create serviceaccount -n shop app")?;
    it.kubectl(r#"patch serviceaccount -n shop default -p {"imagePullSecrets":[{"name":"registry"}]}"#)?;
    it.cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [token, limits]}).to_string())?;
    let output = it.must(&format!("backup create --cluster-name prod {REPOSITORY}"))?;
    ensure!(
        output.contains("default/uploads: SKIPPED: it has a hostPath")
            && output.contains("shop/data-cache-0: SKIPPED"),
        "{output}"
    );
    let described = it.must(&format!("backup describe latest --cluster prod {REPOSITORY}"))?;
    ensure!(
        described.contains("whole, 2 skipped") && described.matches("skipped: ").count() == 2,
        "{described}"
    );

    it.exec("shop/db-0", "echo damage > /data/twin")?;
    let restore = format!("backup restore latest --claim shop/data-db-0 {REPOSITORY}");
    it.refuses(&restore, "pod db-0 uses shop/data-db-0")?;
    it.kubectl("scale -n shop statefulset/db --replicas=0")?;
    it.kubectl("wait -n shop pod/db-0 --for=delete --timeout=120s")?;
    let restored = it.must(&restore)?;
    let aside = restored.split_whitespace().find(|word| word.contains("/.replaced-")).unwrap_or_default();
    ensure!(std::fs::read_to_string(format!("{aside}/twin"))? == "damage\n", "{restored}");
    it.kubectl("scale -n shop statefulset/db --replicas=1")?;
    it.verify("shop/db-0", &files)?;

    it.kubectl("create namespace copy")?;
    it.must(&format!("backup restore latest -n shop --as copy {REPOSITORY}"))?;
    it.verify("copy/db-0", &files)?;
    it.kubectl("wait -n copy secret/token --for=jsonpath={.data.token}")?;
    ensure!(
        it.kubectl("get serviceaccount -n copy default -o jsonpath={.imagePullSecrets[0].name}")?
            == "registry"
    );
    it.kubectl("delete limitrange -n copy later")?;
    ensure!(it.exec("copy/cache-0", "ls /data")?.is_empty(), "an excluded claim starts empty");

    it.kubectl("delete limitrange -n shop later")?;
    it.kubectl("annotate -n shop pvc data-db-0 isopod.io/exclude-from-backup=true")?;
    it.must(&format!("backup create {REPOSITORY}"))?;
    it.kubectl("scale -n shop statefulset/db --replicas=0")?;
    it.kubectl("wait -n shop pod/db-0 --for=delete --timeout=120s")?;
    let restored = it.must(&restore)?;
    ensure!(restored.contains("the newest backup that has shop/data-db-0 is"), "{restored}");
    Ok(())
}

/// The release `af66ee84` made the repository, of a namespace with the StatefulSet `db` and a file in its claim.
#[test]
fn a_backup_of_an_earlier_release_is_restored_and_continued() -> Result<()> {
    sandbox!();
    let it = Fixture::new()?;
    std::fs::write(it.path("released.tar.gz"), include_bytes!("released-backup.tar.gz"))?;
    run_ok(Command::new("tar").args(["-xf", "released.tar.gz"]).current_dir(it.path("")))?;
    let said = it.must(&format!("backup restore latest -n shop {REPOSITORY}"))?;
    ensure!(said.contains("without field managers"), "{said}");
    it.kubectl(&format!("set image -n shop statefulset/db main={BUSYBOX}"))?;
    it.kubectl("wait -n shop statefulset/db --for=jsonpath={.status.observedGeneration}=2")?;
    it.kubectl("delete pods -n shop --all")?;
    ensure!(it.exec("shop/db-0", "cat /data/word")?.trim() == "sesame");
    it.must(&format!("backup create {REPOSITORY}"))?;
    ensure!(it.must(&format!("backup check --read-data {REPOSITORY}"))?.contains("2 backups is intact"));
    Ok(())
}
