//! The real kubeadm with isopod's components, on machines with systemd.
//!
//! kubeadm is v1.34, the newest on conda-forge. It upgrades to a newer minor version than its own only if that is a
//! prerelease and `--force` is given, hence the form of the versions. CoreDNS is not deployed, for lack of its image.

mod images;
pub(crate) mod machine;
mod node;

use crate::sandbox;
use anyhow::{Context, Result, ensure};
use images::Images;
use isopod_testkit::Lan;
use node::{Node, POD_CIDR, Runtime};

/// Image tags. Both have the binary under test.
const FIRST_TAG: &str = "v1.36.3-isopod.1";
const SECOND_TAG: &str = "v1.36.3-isopod.2";
/// Encrypts the CAs on their way to further control plane nodes.
const CERTIFICATE_KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
/// kubeadm's checks of the Corefile fail in any cluster that has no CoreDNS.
const WITHOUT_COREDNS: &str = "--ignore-preflight-errors CoreDNSUnsupportedPlugins,CoreDNSMigration";
const COMPONENTS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

#[test]
fn a_cluster_is_created_upgraded_and_reset_on_containerd() -> Result<()> {
    sandbox!();
    life_cycle(Runtime::Containerd)
}

#[test]
fn a_cluster_is_created_upgraded_and_reset_on_the_built_in_runtime() -> Result<()> {
    sandbox!();
    life_cycle(Runtime::BuiltIn)
}

#[test]
fn an_upgrade_replaces_upstreams_control_plane_and_keeps_its_etcd() -> Result<()> {
    sandbox!();
    let (images, mut lan) = (Images::build()?, Lan::new()?);
    let node = Node::prepare(&lan.host()?, "first", Runtime::Containerd, &images)?;
    replace_upstream(&node, &images).with_context(|| node.logs())
}

fn life_cycle(runtime: Runtime) -> Result<()> {
    let (images, mut lan) = (Images::build()?, Lan::new()?);
    let mut prepare = |name: &str| -> Result<Node> {
        let node = Node::prepare(&lan.host()?, name, runtime, &images)?;
        node.import_isopod(&images, FIRST_TAG)?;
        node.import(&images.isopod, "isopod", SECOND_TAG, "kube-")?;
        Ok(node)
    };
    let nodes = [prepare("first")?, prepare("second")?, prepare("worker")?];
    let steps = || {
        create(&nodes)?;
        let pods = start_workload(&nodes.each_ref())?;
        upgrade(&nodes)?;
        ensure!(workload(&nodes.each_ref())? == pods, "the upgrade restarted some of\n{pods}");
        reset(&nodes)?;
        // With new CAs, and another node as the control plane.
        let [first, _, worker] = &nodes;
        init(worker)?;
        join(first, worker, "")?;
        start_workload(&[worker, first]).map(drop)
    };
    steps().with_context(|| nodes.each_ref().map(|node| node.logs()).concat())
}

fn init(node: &Node) -> Result<()> {
    node.kubeadm(&format!(
        "init --kubernetes-version {FIRST_TAG} --pod-network-cidr {POD_CIDR} --skip-phases addon/coredns \
         --control-plane-endpoint {} --upload-certs --certificate-key {CERTIFICATE_KEY}",
        node.address
    ))?;
    node.add_network(node)
}

fn join(node: &Node, control_plane: &Node, flags: &str) -> Result<()> {
    let command = control_plane.run("kubeadm token create --print-join-command")?;
    node.kubeadm(&format!("{} {flags}", command.trim().trim_start_matches("kubeadm ")))?;
    node.add_network(control_plane)?;
    control_plane.wait_for(&format!("kubectl wait --for=condition=Ready node/{}", node.name)).map(drop)
}

fn create([first, second, worker]: &[Node; 3]) -> Result<()> {
    init(first)?;
    join(second, first, &format!("--control-plane --certificate-key {CERTIFICATE_KEY}"))?;
    join(worker, first, "")?;
    let members = etcd_members(first)?;
    ensure!(members == ["first false", "second false"], "{members:?}");
    // Each API server works by itself, on the same data.
    let nodes = second.run(&format!("kubectl --server https://{}:6443 get nodes -o name", second.address))?;
    ensure!(nodes == "node/first\nnode/second\nnode/worker\n", "{nodes}");
    Ok(())
}

/// The name of each member, and whether it is a learner.
fn etcd_members(node: &Node) -> Result<Vec<String>> {
    let list = node.run(
        "cd /etc/kubernetes/pki/etcd
         etcdctl --cacert ca.crt --cert peer.crt --key peer.key --endpoints https://127.0.0.1:2379 member list |
         awk -F ', ' '{ print $3, $6 }' | sort",
    )?;
    Ok(list.lines().map(str::to_owned).collect())
}

fn start_workload(nodes: &[&Node]) -> Result<String> {
    nodes[0].write("/run/workload.yaml", include_str!("workload.yaml"))?;
    nodes[0].run("kubectl apply -f /run/workload.yaml")?;
    workload(nodes)
}

/// Checks logs and exec on every node, and that its pod reaches all nodes through the Service. Returns the IDs of the
/// containers.
fn workload(nodes: &[&Node]) -> Result<String> {
    let admin = nodes[0];
    for node in nodes {
        let name = &node.name;
        let pod = admin.wait_for(&format!(
            "kubectl get pods -o name --field-selector spec.nodeName={name} | grep web"
        ))?;
        let pod = pod.trim();
        admin.wait_for(&format!("kubectl logs {pod} | grep -x {name}"))?;
        // A pod's requests to itself need hairpin NAT, which is the network add-on's business.
        for other in nodes.iter().filter(|other| other.name != *name) {
            let request =
                format!("for try in 1 2 3 4 5 6; do get 10.96.0.80 80 / & done | grep -x {}", other.name);
            admin.wait_for(&format!("kubectl exec {pod} -- sh -c '{request}'"))?;
        }
    }
    admin.run("kubectl get pods -o jsonpath='{.items[*].status.containerStatuses[*].containerID}'")
}

fn upgrade([first, second, worker]: &[Node; 3]) -> Result<()> {
    let serial =
        |file: &str| first.run(&format!("openssl x509 -noout -serial -in /etc/kubernetes/pki/{file}"));
    let certificates = [("apiserver.crt", 6443), ("etcd/server.crt", 2379), ("etcd/peer.crt", 2380)];
    let before = certificates.iter().map(|(file, _)| serial(file)).collect::<Result<Vec<_>>>()?;
    first.run(&format!("kubeadm upgrade apply {SECOND_TAG} --force {WITHOUT_COREDNS}"))?;
    for node in [second, worker] {
        node.run("kubeadm upgrade node; systemctl restart kubelet")?;
    }
    for node in [first, second] {
        runs_version(node, SECOND_TAG)?;
    }
    first.wait_for("kubectl -n kube-system rollout status daemonset/kube-proxy --timeout=10s")?;
    first.run(&format!("kubectl -n kube-system get daemonset kube-proxy -o wide | grep {SECOND_TAG}"))?;
    // kubeadm renews etcd's certificates without restarting it.
    for (file, port) in certificates {
        let renewed = serial(file)?;
        ensure!(!before.contains(&renewed), "{file} was not renewed");
        let served = format!(
            "openssl s_client -connect {}:{port} </dev/null | openssl x509 -noout -serial",
            first.address
        );
        first.wait_for(&format!("{served} | grep -x {}", renewed.trim()))?;
    }
    Ok(())
}

/// Waits until the node's control plane is ready, and, except for etcd, is isopod's with this image tag.
fn runs_version(node: &Node, version: &str) -> Result<()> {
    for component in COMPONENTS {
        let pod = format!("-n kube-system pod/{component}-{}", node.name);
        node.wait_for(&format!("kubectl wait --for=condition=Ready --timeout=10s {pod}"))?;
        if component != "etcd" {
            node.run(&format!(
                "kubectl get {pod} -o jsonpath={{.spec.containers[0].image}} | grep :{version}"
            ))?;
            node.wait_for(&format!("kubectl exec {pod} -- {component} --version | grep -F +isopod"))?;
        }
    }
    Ok(())
}

fn reset([first, second, worker]: &[Node; 3]) -> Result<()> {
    for node in [worker, second] {
        reset_node(node)?;
    }
    // The cluster has kept its quorum.
    let members = etcd_members(first)?;
    ensure!(members == ["first false"], "{members:?}");
    first.wait_for("kubectl delete node second worker --ignore-not-found")?;
    reset_node(first)
}

fn reset_node(node: &Node) -> Result<()> {
    let output = node.kubeadm("reset --force 2>&1")?;
    ensure!(!output.contains("Failed"), "{output}");
    node.wait_for("! ps -e -o args= | grep -E '[k]ube|[e]tcd|[h]ttpd|[s]him' >&2")?;
    let left = node.run(
        "find /var/lib -path '/var/lib/kubelet/*' -prune -print -o -path '/var/lib/etcd/*' -print
         grep -E '/rootfs |/kubelet/' /proc/mounts || true",
    )?;
    ensure!(left.is_empty(), "{}: left after the reset:\n{left}", node.name);
    // kubeadm leaves the network add-on's files and links to the administrator.
    node.run(
        "rm -rf /etc/cni/net.d/* /var/lib/cni; [ ! -e /proc/sys/net/ipv4/conf/cni0 ] || ip link delete cni0",
    )?;
    Ok(())
}

fn replace_upstream(node: &Node, images: &Images) -> Result<()> {
    let upstream = node.run("kubeadm version --output short")?;
    let upstream = upstream.trim();
    node.import(&images.isopod, "isopod", upstream, "kube-proxy|coredns")?;
    node.import(
        &images.upstream()?,
        "upstream",
        upstream,
        "etcd|kube-apiserver|kube-controller|kube-scheduler",
    )?;
    node.import(&images.isopod, "isopod", FIRST_TAG, "kube-")?;
    // Debian's etcd is v3.5, for which kubeadm writes other flags.
    node.run("ctr -n k8s.io images tag localhost/upstream:latest registry.k8s.io/etcd:3.5.16-0")?;
    let config = format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: {upstream}\n\
         networking: {{podSubnet: {POD_CIDR}}}\ndns: {{disabled: true}}\netcd: {{local: {{imageTag: 3.5.16-0}}}}\n"
    );
    node.write("/run/kubeadm.yaml", &config)?;
    // isopod's kubelet is newer than this control plane.
    node.run("kubeadm init --config /run/kubeadm.yaml --ignore-preflight-errors KubeletVersion")?;
    node.add_network(node)?;
    node.run("! kubectl get --raw /version | grep isopod")?;
    node.write("/run/workload.yaml", include_str!("workload.yaml"))?;
    node.run("kubectl apply -f /run/workload.yaml; kubectl rollout status daemonset/web --timeout=120s")?;
    let containers = "kubectl get pods -o jsonpath='{.items[*].status.containerStatuses[*].containerID}'";
    let before = node.run(containers)?;

    node.run(&format!("kubeadm upgrade apply {FIRST_TAG} --force --etcd-upgrade=false {WITHOUT_COREDNS}"))?;
    runs_version(node, FIRST_TAG)?;
    let after = workload(&[node])?;
    ensure!(after == before, "{before} became {after}");
    // The new scheduler and controllers have taken the leases over.
    node.run("kubectl rollout restart daemonset/web; kubectl rollout status daemonset/web --timeout=120s")?;
    node.wait_for("curl --silent --max-time 2 10.96.0.80 | grep -x first").map(drop)
}
