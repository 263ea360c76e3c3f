//! `/pods` and `/runningpods`.

use std::sync::Arc;

use http::Response;
use isopod_api::json;
use k8s_openapi::api::core::v1::Pod;

use super::response::{Body, json as answer};
use crate::kubelet::Kubelet;
use crate::pods::runs;

/// Every pod of the node, with the status as the kubelet sees it.
pub(super) fn all(kubelet: &Arc<Kubelet>) -> Response<Body> {
    let items: Vec<Pod> = kubelet
        .pods
        .list()
        .iter()
        .map(|p| {
            let mut pod = (*p.pod()).clone();
            pod.status = Some(p.view().status);
            pod
        })
        .collect();
    list(&items)
}

/// Pods that have a running sandbox.
pub(super) fn running(kubelet: &Arc<Kubelet>) -> Response<Body> {
    let items: Vec<Pod> =
        kubelet.pods.list().iter().filter(|p| runs(p)).map(|p| (*p.pod()).clone()).collect();
    list(&items)
}

fn list(items: &[Pod]) -> Response<Body> {
    answer(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
}
