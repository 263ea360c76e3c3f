//! How far each node is with a CA rotation. A node writes this to an annotation of its Node, and only during one.

use anyhow::{Context, Result};
use isopod_api::json;
use isopod_api::keys::CA_ROTATION;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::Node;
use isopod_backoff::Backoff;
use isopod_cli::output::format_error;
use isopod_client::node_certificate::{CLIENT_FILE, CaBundles, SERVING_FILE};
use isopod_client::{Api, Client};
use isopod_installation::admin;
use isopod_installation::role::Role;
use isopod_pki::rotation::Stage;
use isopod_pki::{Leaf, Pki, key_fingerprints};
use isopod_rules::node::is_ready;
use kube::api::{Patch, PatchParams};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// Delays between looks at a node that is catching up.
const POLL: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How often a node that has caught up says so again, since its Node may have been deleted and registered again.
const REPEAT: Duration = Duration::from_secs(30);

/// The value of the annotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CaReport {
    /// The [`fingerprints`] of the CAs that the node trusts.
    cas: Vec<String>,
    /// Whether the node's certificates are from the CAs that sign.
    renewed: bool,
    /// The UID of a pod whose `ca.crt` lacks one of the serving CAs.
    stale_pod: Option<String>,
}

impl CaReport {
    fn of(node: &Node) -> Option<Self> {
        serde_json::from_str(CA_ROTATION.get(node.metadata().annotations())?).ok()
    }
}

/// Identifies the CAs and their order, which changes with each step of a rotation.
pub(super) fn fingerprints(bundles: &CaBundles) -> Result<Vec<String>> {
    Ok([key_fingerprints(&bundles.serving)?, key_fingerprints(&bundles.client)?].concat())
}

/// The CAs in a server's data directory, which it may not use yet.
pub(super) fn stored_bundles(data_dir: &Path) -> Result<CaBundles> {
    let read = |name: &str| {
        let path = data_dir.join("pki").join(name);
        std::fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
    };
    Ok(CaBundles { client: read("client-ca.crt")?, serving: read("serving-ca.crt")? })
}

/// Reports on this machine's node until `shutdown`. `bundles` has the CAs that the process uses.
pub fn report(
    data_dir: &Path,
    node: &str,
    client: Client,
    bundles: watch::Receiver<CaBundles>,
    shutdown: &CancellationToken,
) {
    let reports = keep_reporting(data_dir.to_owned(), node.to_owned(), Api::all(client), bundles);
    isopod_files::blocking::spawn(shutdown.clone().run_until_cancelled_owned(reports));
}

/// As [`report`] for a server's node, whose CAs change only with a restart.
pub fn report_server(data_dir: &Path, node: &str, pki: &Pki, client: Client, shutdown: &CancellationToken) {
    let [client_ca, serving] = [&pki.client_ca, &pki.serving_ca].map(|ca| ca.certificate_pem().to_owned());
    let (_, bundles) = watch::channel(CaBundles { client: client_ca, serving });
    report(data_dir, node, client, bundles, shutdown);
}

async fn keep_reporting(
    data_dir: PathBuf,
    node: String,
    nodes: Api<Node>,
    mut bundles: watch::Receiver<CaBundles>,
) {
    let is_rotating = |bundles: &CaBundles| bundles.serving.matches("BEGIN CERTIFICATE").count() > 1;
    let (mut poll, mut sent) = (POLL, None);
    while bundles.wait_for(is_rotating).await.is_ok() {
        let in_use = bundles.borrow().clone();
        let published = async {
            let report = observe(&data_dir, in_use)?;
            let is_complete = report.renewed && report.stale_pod.is_none();
            if is_complete || sent.as_ref() != Some(&report) {
                let annotations = CA_ROTATION.entries(&serde_json::to_string(&report)?);
                let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
                nodes.patch(&node, &PatchParams::default(), &patch).await?;
                sent = Some(report);
            }
            anyhow::Ok(is_complete)
        };
        let is_complete = published.await.unwrap_or_else(|error| {
            debug!(error = format_error(&error), "failed to report on the CA rotation, retrying");
            false
        });
        tokio::select! {
            () = tokio::time::sleep(if is_complete { REPEAT } else { poll.next_delay() }) => {}
            Ok(()) = bundles.changed() => poll.reset(),
        }
    }
}

fn observe(data_dir: &Path, in_use: CaBundles) -> Result<CaReport> {
    let kubelet = data_dir.join("kubelet");
    // A server has renewed its certificates when it started.
    let mut renewed = true;
    if let Role::Agent(joined) = Role::of(data_dir)? {
        anyhow::ensure!(
            joined.settings.ca_bundles() == in_use,
            "the CAs are not saved for the next start yet"
        );
        for (file, bundle) in [(CLIENT_FILE, &in_use.client), (SERVING_FILE, &in_use.serving)] {
            // A serving certificate may never have been approved.
            if let Ok(certificate_pem) = std::fs::read_to_string(kubelet.join(file)) {
                renewed &= Leaf { certificate_pem, key_pem: String::new() }.is_signed_by(bundle)?;
            }
        }
    }
    let stale_pod = stale_pod(&kubelet.join("pods"), &key_fingerprints(&in_use.serving)?);
    Ok(CaReport { cas: fingerprints(&in_use)?, renewed, stale_pod })
}

/// The UID of a pod whose service account volume lacks one of the CAs.
fn stale_pod(pods: &Path, cas: &[String]) -> Option<String> {
    let entries = |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten();
    let is_stale = |volume: std::fs::DirEntry| {
        volume.file_name().to_string_lossy().starts_with("kube-api-access-")
            && std::fs::read_to_string(volume.path().join("ca.crt")).is_ok_and(|pem| {
                key_fingerprints(&pem).is_ok_and(|found| !cas.iter().all(|ca| found.contains(ca)))
            })
    };
    let pod =
        entries(pods).find(|pod| entries(&pod.path().join("volumes/kubernetes.io~projected")).any(is_stale));
    pod.map(|pod| pod.file_name().to_string_lossy().into_owned())
}

/// What a node lacks for the next step.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Lag {
    NoReport,
    OtherCas,
    OldCertificates,
    StalePod(String),
}

impl Lag {
    fn of(report: Option<CaReport>, cas: &[String], stage: Stage) -> Option<Self> {
        match report {
            None => Some(Self::NoReport),
            Some(report) if report.cas != cas => Some(Self::OtherCas),
            Some(report) if stage == Stage::Added => report.stale_pod.map(Self::StalePod),
            Some(report) => (!report.renewed).then_some(Self::OldCertificates),
        }
    }
}

/// A node that the next step of the rotation would cut off.
#[derive(Debug, Clone)]
pub(super) struct LaggingNode {
    pub(super) name: String,
    pub(super) is_ready: bool,
    lag: Lag,
}

impl fmt::Display for LaggingNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.name)?;
        match &self.lag {
            _ if !self.is_ready => write!(f, "is not Ready"),
            Lag::NoReport => write!(
                f,
                "does not report its CAs (it is off, or runs an earlier release or another kubelet)"
            ),
            Lag::OtherCas => write!(f, "has not received the last step"),
            Lag::OldCertificates => write!(f, "has not renewed its certificates (see `kubectl get csr`)"),
            Lag::StalePod(uid) => write!(f, "has not updated ca.crt in the pod with the UID {uid}"),
        }
    }
}

/// The nodes that have not caught up with the CAs in a server's data directory.
pub(super) async fn lagging(data_dir: &Path) -> Result<Vec<LaggingNode>> {
    let cas = fingerprints(&stored_bundles(data_dir)?)?;
    let stage = isopod_pki::rotation::stage(&data_dir.join("pki"))?;
    let nodes = admin::real_nodes(&admin::admin_client(data_dir).await?).await?;
    let lagging = nodes.into_iter().filter_map(|node| {
        let lag = Lag::of(CaReport::of(&node), &cas, stage)?;
        Some(LaggingNode { name: node.name().to_owned(), is_ready: is_ready(&node), lag })
    });
    Ok(lagging.collect())
}

/// The nodes and their reasons, for a sentence.
pub(super) fn describe(nodes: &[LaggingNode]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_lag_depends_on_the_ca_rotation_stage() {
        let cas = ["old", "new"].map(str::to_owned);
        let lag = |has: [&str; 2], renewed, pod: Option<&str>, stage| {
            let report =
                CaReport { cas: has.map(str::to_owned).into(), renewed, stale_pod: pod.map(str::to_owned) };
            Lag::of(Some(report), &cas, stage)
        };
        assert_eq!(Lag::of(None, &cas, Stage::Added), Some(Lag::NoReport));
        assert_eq!(lag(["old", "new"], true, None, Stage::Added), None);
        assert_eq!(lag(["old", "new"], true, Some("u"), Stage::Added), Some(Lag::StalePod("u".into())));
        assert_eq!(lag(["new", "old"], true, None, Stage::Switched), Some(Lag::OtherCas));
        assert_eq!(lag(["old", "new"], false, None, Stage::Switched), Some(Lag::OldCertificates));
        assert_eq!(lag(["old", "new"], true, None, Stage::Switched), None);
    }

    #[test]
    fn a_pod_is_stale_until_it_has_every_ca() {
        let pods = tempfile::tempdir().unwrap();
        let [old, new] = [(); 2].map(|()| {
            let identity = isopod_pki::Identity::client("ca", None);
            Leaf::self_signed(&identity, REPEAT, jiff::Timestamp::UNIX_EPOCH).unwrap().certificate_pem
        });
        let both = format!("{old}{new}");
        let stale_after = |volume: &str, pem: &str| {
            let volume = pods.path().join("u/volumes/kubernetes.io~projected").join(volume);
            std::fs::create_dir_all(&volume).unwrap();
            std::fs::write(volume.join("ca.crt"), pem).unwrap();
            stale_pod(pods.path(), &key_fingerprints(&both).unwrap())
        };
        assert_eq!(stale_after("own-ca", &old), None);
        assert_eq!(stale_after("kube-api-access-abcde", &old).as_deref(), Some("u"));
        assert_eq!(stale_after("kube-api-access-abcde", &both), None);
    }

    #[test]
    fn ca_report_is_read_from_either_spelling_of_its_annotation() {
        for key in ["isopod.io/ca-rotation", "isopod.dev/ca-rotation"] {
            let mut node = Node::default();
            node.metadata_mut().annotations_mut().insert(key, r#"{"cas": ["a"], "renewed": true}"#);
            assert_eq!(CaReport::of(&node).unwrap().cas, ["a"], "{key}");
        }
    }
}
