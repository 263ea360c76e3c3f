//! `isopod envtest`: its directory, used as controller-runtime's envtest uses it.

#[path = "../../benches/envtest/plane.rs"]
pub(crate) mod plane;

use crate::binary;
use anyhow::{Result, ensure};
use isopod_testkit::netns::isolated;
use isopod_testkit::{run, run_ok, until};
use plane::ControlPlane;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const MINUTE: Duration = Duration::from_secs(60);

const DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: caches.test.example}
spec:
  group: test.example
  scope: Namespaced
  names: {plural: caches, kind: Cache}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

/// What an operator would create for the Cache with the UID `OWNER`.
const OWNED: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cache
  ownerReferences: [{apiVersion: test.example/v1, kind: Cache, name: a, uid: OWNER}]
spec:
  replicas: 2
  selector: {matchLabels: {app: cache}}
  template:
    metadata: {labels: {app: cache}}
    spec: {containers: [{name: cache, image: none, volumeMounts: [{name: data, mountPath: /data}]}]}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

struct Suite {
    plane: ControlPlane,
    assets: TempDir,
}

impl Suite {
    fn start(components: &str, flags: &[&str]) -> Result<Self> {
        Self::start_from(&[], components, flags)
    }

    /// `own_flags` are those of `isopod envtest`.
    fn start_from(own_flags: &[&str], components: &str, flags: &[&str]) -> Result<Self> {
        let assets = tempfile::tempdir()?;
        let printed =
            run_ok(Command::new(binary()).args(["envtest", "bin"]).args(own_flags).current_dir(&assets))?;
        assert_eq!(printed, format!("{}/bin\n", assets.path().display()));
        let mut plane = ControlPlane::prepare()?;
        let pause = |_| Duration::from_millis(10);
        plane.start(
            printed.trim_end().as_ref(),
            |api| api.args(flags).env("ISOPOD_ENVTEST", components),
            pause,
        )?;
        Ok(Self { plane, assets })
    }

    /// Runs the directory's kubectl, with `input` as its standard input.
    fn kubectl_with(&self, line: &str, input: Option<&str>) -> Result<String> {
        let mut command = Command::new(self.assets.path().join("bin/kubectl"));
        command.env("KUBECONFIG", self.plane.kubeconfig()).env("HOME", self.assets.path());
        let finished = run(command.args(line.split(' ')), input)?;
        ensure!(finished.ok, "kubectl {line}: {}", finished.err);
        Ok(finished.out.trim_end().to_owned())
    }

    fn kubectl(&self, line: &str) -> Result<String> {
        self.kubectl_with(line, None)
    }

    fn wait_for(&self, line: &str, want: &str) -> Result<()> {
        until(line, MINUTE, || {
            let output = self.kubectl(line)?;
            ensure!(output == want, "{output:?} is not {want:?}");
            Ok(())
        })
    }
}

#[test]
fn by_default_there_is_only_an_api_server_with_upstreams_admission() -> Result<()> {
    isolated(|| {
        let kwokctl = ["--max-requests-inflight=0", "--max-mutating-requests-inflight=0", "--feature-gates="];
        let mut suite =
            Suite::start("", &[&kwokctl[..], &["--allow-privileged=True", "--runtime-config="]].concat())?;
        suite.kubectl("create deployment web --image=none")?;
        let service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}], \
                       externalIPs: [192.0.2.1]}}";
        suite.kubectl_with("create -f -", Some(&format!("---\n{service}")))?;
        suite.kubectl("create serviceaccount reader")?;
        let token = suite.kubectl("create token reader")?;
        suite.kubectl(&format!("config set-credentials reader --token={token}"))?;
        let user = suite.kubectl("auth whoami --user=reader -o jsonpath={.status.userInfo.username}")?;
        assert_eq!(user, "system:serviceaccount:default:reader");
        assert_eq!(suite.kubectl("get replicasets,nodes,serviceaccounts -o name")?, "serviceaccount/reader");
        assert!(suite.plane.stop()?, "an exit code other than 0");
        Ok(())
    })
}

#[test]
fn the_envtest_variable_adds_controllers_a_scheduler_and_nodes() -> Result<()> {
    isolated(|| {
        let mut suite = Suite::start("all,nodes=2", &[])?;
        assert_eq!(suite.kubectl("get nodes -o name")?, "node/fake-node-0\nnode/fake-node-1");
        suite.kubectl_with("create -f -", Some(DEFINITION))?;
        suite.kubectl("create namespace test")?;
        let cache = "---\n{apiVersion: test.example/v1, kind: Cache, metadata: {name: a}}";
        let create = || suite.kubectl_with("-n test create -f - -o jsonpath={.metadata.uid}", Some(cache));
        let uid = until("the definition is served", MINUTE, create)?;
        suite.kubectl_with("-n test create -f -", Some(&OWNED.replace("OWNER", &uid)))?;
        suite.wait_for("-n test get statefulset cache -o jsonpath={.status.readyReplicas}", "2")?;
        let error = suite.kubectl("-n test logs cache-0").expect_err("no container").to_string();
        assert!(error.contains("is simulated and has no kubelet"), "{error}");

        suite.kubectl("-n test delete cache a")?;
        suite.wait_for("-n test get statefulsets,pods -o name", "")?;
        suite.kubectl("delete namespace test --wait=false")?;
        suite.wait_for("get namespace test --ignore-not-found -o name", "")?;
        assert!(suite.plane.stop()?, "an exit code other than 0");
        Ok(())
    })
}

#[test]
fn a_selected_release_lacks_later_fields_and_an_emulated_one_drops_them() -> Result<()> {
    isolated(|| {
        let driver = "---\n{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: a}, \
                      spec: {tokenRequests: [{audience: a}], serviceAccountTokenInSecrets: true}}";
        let create = |suite: &Suite| suite.kubectl_with("create -f - -o jsonpath={.spec}", Some(driver));
        let selected = Suite::start_from(&["--kubernetes-version=1.34"], "nodes", &[])?;
        selected.wait_for("get nodes -o jsonpath={..kubeletVersion}", "v1.34.3+isopod")?;
        let refused = create(&selected).expect_err("an unknown field").to_string();
        ensure!(refused.contains("unknown field \"spec.serviceAccountTokenInSecrets\""), "{refused}");
        drop(selected);

        let emulated = Suite::start("", &["--emulated-version=1.34"])?;
        let version = emulated.kubectl("get --raw /version")?;
        ensure!(
            version.contains("\"minor\": \"36\"") && version.contains("\"emulationMinor\": \"34\""),
            "{version}"
        );
        ensure!(!emulated.kubectl("api-resources")?.contains("mutatingadmissionpolicies"));
        let spec = create(&emulated)?;
        ensure!(spec.contains("tokenRequests") && !spec.contains("serviceAccountTokenInSecrets"), "{spec}");
        Ok(())
    })
}
