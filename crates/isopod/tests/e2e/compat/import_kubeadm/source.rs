//! The cluster to import: upstream's control plane, etcd and kubelet on containerd, as `kubeadm init` sets them up.
//!
//! It is a single node without KMS. Its local-path volume is created without the provisioner, and CoreDNS and
//! kube-proxy are placeholders.

use crate::compat::kubeadm::machine::{Machine, tool};
use crate::database::image::postgres;
use anyhow::{Context, Result};
use isopod_testkit::{busybox, shared, until};
use std::path::Path;
use std::time::Duration;

pub(super) const TIME_MAX: Duration = Duration::from_secs(240);
/// Under these names, one image serves for all of kubeadm's pods.
const IMAGES: &str = "kubeadm config images list --config /etc/kubeadm.yaml";

/// Nothing in it has the value that isopod would choose.
const KUBEADM: &str = r#"
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {bindPort: 7443}
nodeRegistration: {name: old-name, taints: [], imagePullPolicy: Never, ignorePreflightErrors: [all]}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: VERSION
imageRepository: test.local
controlPlaneEndpoint: api.example.test:7443
networking: {serviceSubnet: 10.100.0.0/20, podSubnet: 10.244.0.0/16, dnsDomain: corp.test}
etcd: {local: {imageTag: 3.5.16}}
apiServer:
  extraArgs:
  - {name: encryption-provider-config, value: /encryption/config.yaml}
  - {name: service-account-issuer, value: "https://issuer.example.test"}
  - {name: watch-cache-sizes, value: "secrets#0"}
  extraVolumes:
  - {name: encryption, hostPath: /etc/encryption, mountPath: /encryption, readOnly: true}
  - {name: programs, hostPath: PROGRAMS, mountPath: /programs, readOnly: true}
controllerManager:
  extraArgs: [{name: leader-elect, value: "false"}]
  extraVolumes: [{name: programs, hostPath: PROGRAMS, mountPath: /programs, readOnly: true}]
scheduler:
  extraArgs: [{name: leader-elect, value: "false"}]
  extraVolumes: [{name: programs, hostPath: PROGRAMS, mountPath: /programs, readOnly: true}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failSwapOn: false
maxPods: 77
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
"#;

const ENCRYPTION: &str = r#"
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aescbc: {keys: [{name: old, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]}]
"#;

const CONTAINERD: &str = r#"version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "test.local/source:1"
restrict_oom_score_adj = true
cni = {bin_dir = "PLUGINS"}
"#;

/// Upstream's kubelet needs a kernel log, and values in settings that the machine shares with the real one and so cannot
/// change. It gets files in their place.
const KERNEL: &str = r#"ln -s null /dev/kmsg
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run); echo "${setting#*=}" > "$file"; mount -n --bind "$file" "/proc/sys/${setting%=*}"
done"#;

const CNI: &str = r#"{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0",
    "isGateway": true, "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.244.0.0/24"}]]}}]}"#;

/// A database on a volume as the local-path provisioner creates it, a Deployment, and custom resources.
const CHART: &str = r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local-path, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534}
      containers:
      - name: postgres
        image: test.local/postgres:1
        readinessProbe: {exec: {command: [psql, -c, select 1]}, periodSeconds: 1, timeoutSeconds: 5}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      containers: [{name: client, image: test.local/postgres:1, command: [sleep, 1d]}]
---
apiVersion: v1
kind: Secret
metadata: {name: password}
stringData: {password: {{ .Values.password }}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: shop}
spec: {secretName: shop, dnsNames: [shop.example.test], issuerRef: {name: ca}}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: shop}
spec: {selector: {matchLabels: {app: db}}, podMetricsEndpoints: [{port: metrics}]}
"#;

const VOLUME: &str = r#"
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-1, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  claimRef: {namespace: default, name: data-db-0}
  hostPath: {path: /var/lib/local-path/pvc-1_default_data-db-0, type: DirectoryOrCreate}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [old-name]}]}]}
  persistentVolumeReclaimPolicy: Delete
  storageClassName: local-path
"#;

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

fn start_containerd(machine: &Machine, directory: &Path) -> Result<()> {
    for program in ["containerd", "containerd-shim-runc-v2", "ctr"] {
        machine.install(program, &tool(&format!("containerd-1.6/usr/bin/{program}"))?)?;
    }
    machine.install("runc", &tool("runc/usr/sbin/runc")?)?;
    machine.write(
        "/etc/containerd/config.toml",
        &CONTAINERD.replace("PLUGINS", text(&tool("cni/usr/lib/cni")?)?),
    )?;
    machine.write("/etc/cni/net.d/10-pods.conflist", CNI)?;
    machine.run("systemd-run --unit containerd --property Delegate=yes containerd")?;
    // CoreDNS and kube-proxy only sleep, so names and Services cannot work because of them.
    let etcd = tool("etcd-3.5/usr/bin/etcd")?;
    let mut image = busybox("test.local/source:1")?.program(&etcd)?.link("/bin/etcd", text(&etcd)?);
    image = image.file("/usr/local/bin/kube-proxy", "#!/bin/sh\nexec sleep 1d\n", 0o755);
    image.entrypoint = vec!["/usr/local/bin/kube-proxy".into()];
    image.env = vec!["PATH=/bin:/programs".into()];
    until("containerd", TIME_MAX, || machine.run("ctr version"))?;
    for archive in [image.write(directory)?, postgres(directory)?] {
        machine.run(&format!("ctr -n k8s.io images import {}", archive.display()))?;
    }
    machine.run(&format!("ctr -n k8s.io images tag test.local/source:1 $({IMAGES})")).map(drop)
}

/// Runs `kubeadm init`.
pub(super) fn init(machine: &Machine, directory: &Path) -> Result<()> {
    let programs = tool("kubernetes-server/bin")?;
    let version = machine.run("kubeadm version -o short")?;
    machine.write(
        "/etc/kubeadm.yaml",
        &KUBEADM.replace("PROGRAMS", text(&programs)?).replace("VERSION", version.trim()),
    )?;
    machine.write("/etc/encryption/config.yaml", ENCRYPTION)?;
    machine.run(&format!("echo {} api.example.test old-name >> /etc/hosts", machine.address))?;
    start_containerd(machine, directory)?;
    machine.run(KERNEL)?;
    machine.install("kubelet", &programs.join("kubelet"))?;
    machine.write("/etc/systemd/system/kubelet.service", include_str!("../kubeadm/kubelet.service"))?;
    machine.run("systemctl daemon-reload; kubeadm init --config /etc/kubeadm.yaml").map(drop)
}

/// Installs operators' CRDs and the Helm release `shop`, in its second revision.
pub(super) fn install_workloads(machine: &Machine) -> Result<()> {
    machine.install("helm", &tool("helm/bin/helm")?)?;
    machine.write("/etc/shop/Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0}")?;
    machine.write("/etc/shop/templates/all.yaml", CHART)?;
    machine.write("/etc/volume.yaml", VOLUME)?;
    let manifests = shared("manifests")?;
    let manifests = manifests.display();
    machine.run(&format!(
        "mkdir -p -m 777 /var/lib/local-path/pvc-1_default_data-db-0
         kubectl create -f /etc/volume.yaml -f {manifests}/cert-manager -f {manifests}/kube-prometheus/0podmonitor*
         for _ in $(seq 60); do kubectl wait crd --all --for condition=Established && break; sleep 1; done
         helm install shop /etc/shop --set password=first
         helm upgrade shop /etc/shop --set password=second
         kubectl rollout status statefulset/db --timeout 240s
         kubectl rollout status deployment/client --timeout 240s"
    ))?;
    Ok(())
}

/// Ends the cluster as a power failure does.
pub(super) fn crash(machine: &Machine) -> Result<()> {
    machine.run(
        "systemctl stop kubelet
         for task in $(ctr -n k8s.io tasks list --quiet); do ctr -n k8s.io tasks kill --all --signal KILL $task || :; done",
    )?;
    until("the containers are gone", TIME_MAX, || {
        machine.run("test -z \"$(ctr -n k8s.io tasks list --quiet)\"")
    })?;
    machine.run("systemctl stop containerd; ip link delete cni0").map(drop)
}
