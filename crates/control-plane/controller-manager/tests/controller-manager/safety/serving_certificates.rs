//! A kubelet gets no serving certificate for an address that another node has too.

use std::sync::Arc;
use std::time::Duration;

use isopod_controller_manager::certificate::Subject;
use isopod_controller_manager::{CertificateSigner, Config, SignerError};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kube::Api;
use serde_json::{Value, json};

use super::{get, wait_for};
use crate::support::Cluster;

pub(crate) const CSR_OF_NODE_A: &str = "\
-----BEGIN CERTIFICATE REQUEST-----
MIHqMIGRAgEAMC8xFTATBgNVBAoMDHN5c3RlbTpub2RlczEWMBQGA1UEAwwNc3lz
dGVtOm5vZGU6YTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABOEENeta3s346Btf
l6VHQDfcaiATUegradr9p9JA3e/qv3EGZXD754IkOK+ZgG3stEqyhcYiwCqYGrSt
Y0o8CMKgADAKBggqhkjOPQQDAgNIADBFAiEAthY0eirGf4LzR2iUpyM6PnOeGuHC
ae2pFjVcQx6T1ZYCIHK/FVQf2TZUda/C3R6amEFNvqRp8rX03V0CdwcE8IJN
-----END CERTIFICATE REQUEST-----
";
pub(crate) const CSR_OF_NODE_B: &str = "\
-----BEGIN CERTIFICATE REQUEST-----
MIHqMIGRAgEAMC8xFTATBgNVBAoMDHN5c3RlbTpub2RlczEWMBQGA1UEAwwNc3lz
dGVtOm5vZGU6YjBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABLLHsfDvsx04K+Oq
YupOsngTwHj8l47gSdGbJHm9hOSw97iaWyxVxVx0+Lo5P2XCw6uPn5spOoqYqhyJ
CGUye5agADAKBggqhkjOPQQDAgNIADBFAiBtUSBqSG6vnBWTxcRQNamDr+CBJAxZ
t3RkZ1OtLfo7MQIhAMW6iOuhktaqRmR1DEuPJPH9iM3U3NQrmh9sJKJALkR/
-----END CERTIFICATE REQUEST-----
";

/// Stands in for the certificates, which the API server parses.
const CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBbzCCARWgAwIBAgIUTYVr733J+/ft5ZZEZ4G5oI1EKswwCgYIKoZIzj0EAwIw
DDEKMAgGA1UEAwwBYTAgFw0yNjEyMjkxNTAxNTlaGA8yMTI2MTIwNTE1MDE1OVow
DDEKMAgGA1UEAwwBYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABCSlGK+aojfW
5/1egxq50+dgGHwSrF2ImGatmJ1mQo1fSZkLkn7xyW22bhu0iljHtae0Pd4zIfo6
5vbsHcZUF0ejUzBRMB0GA1UdDgQWBBSVDW/1bmzc8FwfNKETdAfivcwPMTAfBgNV
HSMEGDAWgBSVDW/1bmzc8FwfNKETdAfivcwPMTAPBgNVHRMBAf8EBTADAQH/MAoG
CCqGSM49BAMCA0gAMEUCICx2emP/g8b+dlR8ktjrAZfV0rRHF5u4LUOQ9b8Q/0ly
AiEA0UHHt9UfY4rTLczyOwwP1o3Z/5dAuKISwOFCX/KIr+4=
-----END CERTIFICATE-----
";

/// Reads the two requests as those of the nodes `a` and `b`.
#[derive(PartialEq)]
pub(super) enum Signer {
    /// The requests have no address, and are signed.
    Client,
    /// The requests are for 10.0.0.1 and 10.0.0.2, and there is no CA to sign them.
    Serving,
}

impl CertificateSigner for Signer {
    fn subject(&self, request: &[u8]) -> Result<Subject, SignerError> {
        let (node, address) =
            if request == CSR_OF_NODE_A.as_bytes() { ("a", "10.0.0.1") } else { ("b", "10.0.0.2") };
        Ok(Subject {
            common_name: format!("system:node:{node}"),
            organizations: vec!["system:nodes".to_owned()],
            addresses: Vec::from_iter((*self == Self::Serving).then(|| address.parse().unwrap())),
            ..Subject::default()
        })
    }

    fn expiry(&self, _: &[u8]) -> Option<Timestamp> {
        None
    }

    fn has_ca(&self, _: &str) -> bool {
        *self == Self::Client
    }

    fn sign(
        &self,
        _: &str,
        _: &[u8],
        _: &[String],
        _: Duration,
        _: Timestamp,
    ) -> Result<String, SignerError> {
        if *self == Self::Client { Ok(CERTIFICATE.to_owned()) } else { Err("no CA".into()) }
    }
}

async fn request(cluster: &Cluster, node: &str, pem: &str) {
    let spec = json!({"request": ByteString(pem.into()), "signerName": "kubernetes.io/kubelet-serving",
        "usages": ["digital signature", "server auth"]});
    let request = serde_json::from_value(json!({"metadata": {"name": node}, "spec": spec})).unwrap();
    let client = cluster.client_of(&format!("system:node:{node}"), &["system:nodes", "system:masters"]);
    Api::<CertificateSigningRequest>::all(client.into()).create(&Default::default(), &request).await.unwrap();
}

fn is_approved(request: &Value) -> bool {
    request["status"]["conditions"][0]["type"] == "Approved"
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serving_csr_is_not_approved_while_another_node_has_its_address() {
    let mut cluster = Cluster::start(|_| {}).await;
    for (name, address) in [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.2")] {
        let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status});
        cluster.create("nodes", node).await;
    }
    // The new caches start with all three nodes.
    let with_signer = |config: &mut Config| config.certificate_signer = Some(Arc::new(Signer::Serving));
    cluster
        .restart_controllers(with_signer, async |cluster| request(cluster, "b", CSR_OF_NODE_B).await)
        .await;
    let requests = cluster.api(
        "certificates.k8s.io/v1",
        "CertificateSigningRequest",
        "certificatesigningrequests",
        None,
    );
    request(&cluster, "a", CSR_OF_NODE_A).await;
    wait_for(&requests, "a", is_approved).await;
    assert!(!is_approved(&get(&requests, "b").await));

    cluster.api("v1", "Node", "nodes", None).delete("c", &Default::default()).await.unwrap();
    wait_for(&requests, "b", is_approved).await;
    cluster.end().await;
}
