//! Files of kind and k3d, from their bytes to a cluster's spec.

use crate::cluster::arguments::NodeFlags;
use crate::cluster::settings::Description;
use anyhow::Result;
use isopod_cli::flags::{FlagValues, ParsedFlags};
use isopod_local_cluster::{ClusterSpec, Role};
use std::ffi::OsString;

const KIND: &str = "kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n";
const K3D: &str = "apiVersion: k3d.io/v1alpha5\nkind: Simple\n";

fn accept_flags(_: Role, _: &[String]) -> Result<NodeFlags> {
    Ok(NodeFlags { values: FlagValues::default(), has_node: true, has_default_controllers: true })
}

fn load(line: &str, file: &[u8]) -> Result<(ClusterSpec, super::Translation)> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("cluster.yaml");
    std::fs::write(&path, file)?;
    let arguments = line.split_whitespace().map(OsString::from).chain(["--config".into(), path.into()]);
    let description = Description::load(ParsedFlags::parse(arguments)?)?;
    Ok((description.spec(None, accept_flags)?, description.translation))
}

fn ports(spec: &ClusterSpec) -> Vec<String> {
    spec.ports.iter().map(ToString::to_string).collect()
}

#[test]
fn a_kind_file_is_translated_however_it_was_saved() -> Result<()> {
    let body = r#"name: dev
featureGates: {GangScheduling: "true"}
runtimeConfig: {api/beta: true}
networking: {apiServerPort: "6550", podSubnet: 10.244.0.0/16}
nodes:
- role: worker
  labels: {tier: 1}
  extraMounts: [{hostPath: /, containerPath: /host, readOnly: true}]
- image: kindest/node:v1.35.0@sha256:00
  extraPortMappings: [{containerPort: "80", hostPort: 8080}, {containerPort: 53, protocol: UDP}]
  kubeadmConfigPatches:
  - |
    kind: InitConfiguration
    nodeRegistration:
      kubeletExtraArgs: {node-labels: "ingress-ready=true", max-pods: 5}
"#;
    let file = format!("{KIND}{body}");
    let windows = format!("\u{feff}{}", file.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [file.as_bytes(), windows.as_bytes(), &utf16] {
        let (spec, translation) = load("", bytes)?;
        assert_eq!((translation.name.as_deref(), spec.api_port), (Some("dev"), Some(6550)));
        let server_args = "--cluster-cidr=10.244.0.0/16 --feature-gates=GangScheduling=true \
                           --runtime-config=api/beta=true --kubernetes-version=1.35";
        assert_eq!(spec.server_args.join(" "), server_args);
        assert_eq!(spec.agent_args, ["--kubelet-arg=feature-gates=GangScheduling=true"]);
        assert_eq!(spec.nodes[0].args, ["--kubelet-arg=max-pods=5"]);
        assert_eq!((&*spec.nodes[0].labels["ingress-ready"], &*spec.nodes[1].labels["tier"]), ("true", "1"));
        assert_eq!(ports(&spec), ["0.0.0.0:8080:80", "0.0.0.0:0:53/udp"]);
        assert!(spec.mounts[0].is_read_only);
        assert!(
            translation.warnings[0].ends_with("line 10: nodes[0].extraMounts[0]: is mounted into every node")
        );
    }
    Ok(())
}

#[test]
fn a_k3d_file_is_translated_and_flags_take_precedence() -> Result<()> {
    let body = r#"agents: "2"
image: rancher/k3s:v1.34.1-k3s1
kubeAPI: {hostPort: 6445}
token: secret
ports: [{port: "127.0.0.1:8080-8081:80-81", nodeFilters: [loadbalancer]}]
options:
  k3d: {timeout: 60s}
  runtime: {agentsMemory: 1g}
  k3s:
    nodeLabels: [{label: a=b, nodeFilters: ["agent:1"]}]
    extraArgs:
    - {arg: --disable=traefik, nodeFilters: ["server:*"]}
    - {arg: --cluster-domain=a, nodeFilters: ["server:0"]}
"#;
    let file = format!("{K3D}{body}");
    let (spec, translation) = load("", file.as_bytes())?;
    assert_eq!(spec.server_args, ["--disable=traefik", "--kubernetes-version=1.34"]);
    assert_eq!(spec.nodes[0].args, ["--cluster-domain=a"]);
    assert_eq!(ports(&spec), ["127.0.0.1:8080:80", "127.0.0.1:8081:81"]);
    let nodes: Vec<_> = spec.nodes.iter().map(|node| (node.labels.len(), node.size.memory_bytes)).collect();
    assert_eq!(nodes, [(0, None), (0, Some(1 << 30)), (1, Some(1 << 30))]);
    assert_eq!((spec.api_port, translation.timeout.map(|timeout| timeout.as_secs())), (Some(6445), Some(60)));
    assert!(translation.warnings[0].contains("line 6: token: has no effect"));

    let line = "--agents=1 --kubernetes-version=1.36 --node-memory=512Mi --publish=8080:90 \
                --server-arg=--cluster-domain=b";
    let (spec, _) = load(line, file.as_bytes())?;
    assert_eq!(spec.server_args, ["--disable=traefik", "--kubernetes-version=1.36", "--cluster-domain=b"]);
    assert_eq!(ports(&spec), ["127.0.0.1:8081:81", "127.0.0.1:8080:90"]);
    assert_eq!((spec.nodes.len(), spec.nodes[0].args.len()), (2, 0));
    assert_eq!(spec.nodes[1].size.memory_bytes, Some(512 << 20));
    Ok(())
}

#[test]
fn unknown_fields_and_those_that_change_the_cluster_are_errors() {
    for (header, body, want) in [
        ("", "apiVersion: k3d.io/v1alpha2\nkind: Simple", "docs/migrating.md"),
        (KIND, "nodes: [{rol: worker}]", "unknown field `rol`"),
        (KIND, "nodes: [{role: worker}]", "line 3: nodes: 0 is not in 1..=7"),
        (KIND, "networking: {ipFamily: dual}", "line 3: networking.ipFamily: is not supported"),
        (KIND, "nodes: [{image: 'kindest/node:v1.29.0'}]", "pass --kubernetes-version"),
        (
            KIND,
            "nodes: [{image: 'kindest/node:v1.34.0'}, {image: 'kindest/node:v1.35.0'}]",
            "the same Kubernetes",
        ),
        (
            KIND,
            "kubeadmConfigPatches: ['{kind: ClusterConfiguration, etcd: {local: {}}}']",
            "etcd.local: is not",
        ),
        (K3D, "options: {k3s: {extraArg: []}}", "unknown field `extraArg`"),
        (
            K3D,
            "env: [{envVar: a=b}]\nhostAliases: [{ip: 192.0.2.1}]",
            "line 4: hostAliases: is not supported",
        ),
        (K3D, "volumes: [{volume: 'data:/data'}]", "is a Docker volume"),
        (K3D, "ports: [{port: '80:80', nodeFilters: ['agent:0']}]", "that the cluster does not have"),
    ] {
        let error = format!("{:#}", load("", format!("{header}{body}").as_bytes()).expect_err(want));
        assert!(error.contains(want), "{error}");
    }
}

#[test]
fn variables_in_a_k3d_file_are_expanded() {
    let (text, unset) = super::k3d::expand("$A/${A}b $B$ 5", &|name| (name == "A").then(|| "a".to_owned()));
    assert_eq!(text, "a/ab $ 5");
    assert!(unset.iter().eq(["B"]));
}
