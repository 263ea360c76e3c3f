//! What the control plane does when an object is deleted that it was working on, or that it needs.

use crate::addons::wait_for_output;
use crate::{control_plane, sandbox};
use anyhow::Result;

const PODS: &str = "
apiVersion: v1
kind: Node
metadata: {name: tainted}
spec: {taints: [{key: k, effect: NoExecute}]}
---
apiVersion: v1
kind: Pod
metadata: {name: tolerant}
spec:
  nodeName: tainted
  containers: [{name: c, image: i}]
  tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 3600}]
---
apiVersion: v1
kind: Pod
metadata: {name: waiting, finalizers: [example.com/hold]}
spec: {containers: [{name: c, image: i}]}
";

#[test]
fn deleted_pods_get_events_and_deleted_built_in_objects_return() -> Result<()> {
    sandbox!();
    let cluster = control_plane()?;
    wait_for_output(&cluster, "get serviceaccount default", |_| true)?;
    cluster.apply(PODS)?;
    wait_for_output(&cluster, "events --for pod/waiting", |events| events.contains("FailedScheduling"))?;
    cluster.kubectl(&["delete", "pod", "waiting", "--wait=false"])?;
    wait_for_output(&cluster, "get events", |events| {
        events.contains("skip schedule deleting pod: default/waiting")
    })?;

    // Both return well before the next repair round or restart.
    for object in ["ipaddress 10.43.0.1", "-n kube-public configmap cluster-info"] {
        wait_for_output(&cluster, &format!("get {object}"), |_| true)?;
        cluster.kubectl(&format!("delete --wait=false {object}").split(' ').collect::<Vec<_>>())?;
        wait_for_output(&cluster, &format!("get {object}"), |_| true)?;
    }

    cluster.kubectl(&["delete", "pod", "tolerant", "--force"])?;
    wait_for_output(&cluster, "get events", |events| {
        events.contains("Cancelling deletion of Pod default/tolerant")
    })
}
