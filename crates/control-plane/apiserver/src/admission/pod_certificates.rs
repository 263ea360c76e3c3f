//! NodeRestriction's checks of PodCertificateRequests: fetches the objects that a request names, and asks the
//! authorizers about a signer for which the pod has no volume.

use isopod_api::status::Status;
use isopod_apiserver_core::admission::{PodCertificateSubjects, node_may_request_pod_certificate};

use crate::layers::{AdmissionRequest, Attributes, Decision, Layers, Objects, Operation};

/// The verb that a node needs on a signer, which is the resource, for a service account, which is the name.
const VERB: &str = "request-serviceaccounts-podcertificate-signer";

/// Admits a write by the kubelet of `node`.
pub(super) async fn admit(
    request: &AdmissionRequest<'_>,
    node: &str,
    objects: &dyn Objects,
    layers: &Layers,
) -> Result<(), Status> {
    let named = |field: &str| request.object["spec"][field].as_str().unwrap_or_default();
    let (namespace, account) = (request.namespace, named("serviceAccountName"));
    let mut subjects = PodCertificateSubjects::default();
    // Not from the cache, which may still have a pod that is gone.
    if request.operation == Operation::Create {
        subjects.node = objects.get_latest("", "nodes", "", named("nodeName")).await?;
        subjects.pod = objects.get_latest("", "pods", namespace, named("podName")).await?;
        subjects.account = objects.get_latest("", "serviceaccounts", namespace, account).await?;
    }
    let Some(refusal) = node_may_request_pod_certificate(&request.change, node, &subjects)? else {
        return Ok(());
    };
    let attributes = Attributes {
        verb: VERB.into(),
        group: request.asked.group.to_owned(),
        version: request.asked.version.to_owned(),
        // In a rule, a slash would begin a subresource.
        resource: named("signerName").replace('/', ":"),
        namespace: namespace.to_owned(),
        name: account.to_owned(),
        is_resource: true,
        ..Attributes::default()
    };
    match layers.authorize(request.user, &attributes).await {
        Decision::Allow(_) => Ok(()),
        Decision::Deny(_) | Decision::NoOpinion(_) | Decision::Failed { .. } => Err(refusal),
    }
}
