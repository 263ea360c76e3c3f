//! The control plane layout of `kubeadm init`, run with isopod's components: a kubelet with kubeadm's flags and
//! configuration file starts etcd, the API server, the controller manager and the scheduler as static pods.
//!
//! Debian does not package kubeadm, so the test writes the files that its phases produce for one node.

use crate::{binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_client::{Clock, SystemClock};
use isopod_pki::{Authority, Identity};
use isopod_testkit::{Cluster, ClusterOptions, Image, eventually, run_ok};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const PARTS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// What kubeadm has written.
struct Files {
    /// `/etc/kubernetes`.
    directory: PathBuf,
    address: IpAddr,
}

impl Files {
    fn at(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// An authority with an RSA key, as openssl and kubeadm write them.
    fn authority(&self, name: &str) -> Result<Authority> {
        let [cert, key] = ["crt", "key"].map(|end| self.at(&format!("pki/{name}.{end}")));
        let subject = format!("/CN={}", name.replace('/', "-"));
        let mut make = Command::new("openssl");
        make.args(["genrsa", "-traditional", "-out"]).arg(&key).arg("2048");
        run_ok(&mut make)?;
        let mut sign = Command::new("openssl");
        sign.args(["req", "-x509", "-new", "-days", "2", "-subj", &subject, "-key"])
            .arg(&key)
            .arg("-out")
            .arg(&cert);
        run_ok(&mut sign)?;
        Ok(Authority::from_files(&cert, &key)?)
    }

    fn leaf(&self, authority: &Authority, name: &str, identity: &Identity) -> Result<()> {
        let leaf = authority.issue(identity, DAY, SystemClock.now())?;
        std::fs::write(self.at(&format!("pki/{name}.crt")), leaf.certificate_pem)?;
        Ok(std::fs::write(self.at(&format!("pki/{name}.key")), leaf.key_pem)?)
    }

    fn kubeconfig(&self, authority: &Authority, file: &str, user: &str, group: Option<&str>) -> Result<()> {
        let identity = Identity::client(user, group);
        let leaf = authority.issue(&identity, DAY, SystemClock.now())?;
        let [ca, cert, key] = [authority.certificate_pem(), &leaf.certificate_pem, &leaf.key_pem].map(base64);
        let address = self.address;
        let text = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: c\n\
             clusters: [{{name: c, cluster: {{server: 'https://{address}:6443', certificate-authority-data: {ca}}}}}]\n\
             users: [{{name: u, user: {{client-certificate-data: {cert}, client-key-data: {key}}}}}]\n\
             contexts: [{{name: c, context: {{cluster: c, user: u}}}}]\n"
        );
        Ok(std::fs::write(self.at(file), text)?)
    }

    /// The phases certs, kubeconfig, etcd, control-plane and kubelet-start.
    fn write(&self) -> Result<()> {
        for part in ["pki/etcd", "manifests", "data"] {
            std::fs::create_dir_all(self.at(part))?;
        }
        let (own, here) = (self.address, IpAddr::from([127, 0, 0, 1]));
        let first = IpAddr::from([10, 96, 0, 1]);
        let (ca, etcd, proxy) =
            (self.authority("ca")?, self.authority("etcd/ca")?, self.authority("front-proxy-ca")?);
        let names =
            ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "node-1"].map(String::from);
        self.leaf(&ca, "apiserver", &Identity::server("kube-apiserver", names, [own, here, first]))?;
        let masters = Some("system:masters");
        self.leaf(
            &ca,
            "apiserver-kubelet-client",
            &Identity::client("kube-apiserver-kubelet-client", masters),
        )?;
        self.leaf(&etcd, "etcd/server", &Identity::server("node-1", ["localhost".into()], [own, here]))?;
        self.leaf(&etcd, "etcd/peer", &Identity::server("node-1", ["localhost".into()], [own, here]))?;
        self.leaf(&etcd, "apiserver-etcd-client", &Identity::client("kube-apiserver-etcd-client", None))?;
        self.leaf(&proxy, "front-proxy-client", &Identity::client("front-proxy-client", None))?;
        let (private, public) = (self.at("pki/sa.key"), self.at("pki/sa.pub"));
        run_ok(Command::new("openssl").args(["genrsa", "-traditional", "-out"]).arg(&private).arg("2048"))?;
        run_ok(
            Command::new("openssl").args(["rsa", "-pubout", "-in"]).arg(&private).arg("-out").arg(&public),
        )?;
        self.kubeconfig(&ca, "admin.conf", "kubernetes-admin", masters)?;
        self.kubeconfig(&ca, "kubelet.conf", "system:node:node-1", Some("system:nodes"))?;
        self.kubeconfig(&ca, "controller-manager.conf", "system:kube-controller-manager", None)?;
        self.kubeconfig(&ca, "scheduler.conf", "system:kube-scheduler", None)?;
        for part in PARTS {
            self.copy(&format!("{part}.yaml"), &format!("manifests/{part}.yaml"))?;
        }
        self.copy("kubelet.yaml", "kubelet.yaml")
    }

    /// Writes a file of `manifests/kubeadm` with this node's address and directory.
    fn copy(&self, from: &str, to: &str) -> Result<()> {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/manifests/kubeadm").join(from);
        let text = std::fs::read_to_string(&source).with_context(|| source.display().to_string())?;
        let directory = self.directory.display().to_string();
        let text = text.replace("ADDRESS", &self.address.to_string()).replace("DIRECTORY", &directory);
        Ok(std::fs::write(self.at(to), text)?)
    }
}

fn base64(text: &str) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// A process that ends with the test.
struct Kubelet(Child);

impl Drop for Kubelet {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn static_pods_of_kubeadm_are_a_control_plane() -> Result<()> {
    sandbox!();
    let cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let directory = cluster.directory.path().join("kubernetes");
    let files = Files { directory, address: cluster.host.address.into() };
    files.write()?;
    let mut image =
        Image::new("registry.k8s.io/control-plane:v1.36.0").copy(binary(), "/usr/local/bin/isopod")?;
    for part in PARTS {
        image = image.link(&format!("/usr/local/bin/{part}"), "isopod");
    }
    image.env = vec!["PATH=/usr/local/bin".into()];
    let archive = image.write(cluster.directory.path())?;
    cluster.isopod(&["image", "import"], &[&archive.to_string_lossy()])?;

    let link = cluster.directory.path().join("kubelet");
    std::os::unix::fs::symlink(binary(), &link)?;
    let log = std::fs::File::create(cluster.log())?;
    let mut kubelet = cluster.host.command(&link.to_string_lossy());
    let flag = |name: &str, path: PathBuf| format!("--{name}={}", path.display());
    kubelet.args([
        flag("bootstrap-kubeconfig", files.at("bootstrap-kubelet.conf")),
        flag("kubeconfig", files.at("kubelet.conf")),
        flag("config", files.at("kubelet.yaml")),
        flag("root-dir", cluster.data_dir()),
        flag("run-dir", cluster.directory.path().join("run")),
    ]);
    // kubeadm names containerd's socket, which is not there.
    kubelet.args([
        "--container-runtime-endpoint=",
        "--hostname-override=node-1",
        "--pod-infra-container-image=registry.k8s.io/pause:3.10.1",
    ]);
    let _kubelet = Kubelet(kubelet.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);

    let admin = files.at("admin.conf");
    let kubectl = |arguments: &[&str]| {
        let mut command = cluster.host.command("kubectl");
        run_ok(command.env("KUBECONFIG", &admin).env("HOME", cluster.directory.path()).args(arguments))
    };
    let result = (|| {
        eventually("the node registers", MINUTE, || kubectl(&["get", "node", "node-1"]).is_ok())?;
        // The phase mark-control-plane.
        kubectl(&["label", "node", "node-1", "node-role.kubernetes.io/control-plane="])?;
        kubectl(&["wait", "--for=condition=Ready", "node/node-1", "--timeout=60s"])?;
        for part in PARTS {
            let pod = format!("pod/{part}-node-1");
            eventually("the static pod is reported", MINUTE, || {
                kubectl(&["-n", "kube-system", "get", &pod]).is_ok()
            })?;
            kubectl(&["-n", "kube-system", "wait", "--for=condition=Ready", &pod, "--timeout=60s"])?;
        }
        let create =
            ["create", "deployment", "web", "--replicas=2", "--image=registry.k8s.io/control-plane:v1.36.0"];
        kubectl(&[&create[..], &["--", "isopod", "demo-server"]].concat())?;
        kubectl(&["rollout", "status", "deployment/web", "--timeout=60s"])?;
        // The kubelet's certificate is signed by the cluster's authority, which the API server trusts.
        let exec =
            ["-n", "kube-system", "exec", "kube-scheduler-node-1", "--", "kube-scheduler", "--version"];
        eventually("a command runs in a static pod", MINUTE, || {
            kubectl(&exec).is_ok_and(|version| version.starts_with("Kubernetes v1.36."))
        })?;
        let health = run_ok(cluster.host.command("curl").args(["-s", "http://127.0.0.1:10248/healthz"]))?;
        ensure!(health == "ok", "{health}");
        Ok(())
    })();
    result.with_context(|| std::fs::read_to_string(cluster.log()).unwrap_or_default())
}
