//! A web server that an HPA scales to zero on the traffic of its Service.

use serde_json::{Value, json};

/// The flags of a server on which such workloads go to sleep within seconds.
pub const FLAGS: [&str; 3] = [
    "--feature-gates=HPAScaleToZero=true",
    "--kube-controller-manager-arg=horizontal-pod-autoscaler-sync-period=2s",
    "--kube-controller-manager-arg=horizontal-pod-autoscaler-downscale-stabilization=2s",
];

/// A Deployment of a busybox `image`, its Service on port 80, and its HPA on `metric`. `/hostname` has the pod's name.
pub fn objects(name: &str, image: &str, metric: &str) -> [Value; 3] {
    let (metadata, labels) = (json!({"name": name}), json!({"app": name}));
    let container =
        json!({"name": "web", "image": image, "command": ["httpd", "-f", "-p", "8080", "-h", "/etc"]});
    let source = json!({"describedObject": {"apiVersion": "v1", "kind": "Service", "name": name},
        "metric": {"name": metric}, "target": {"type": "AverageValue", "averageValue": "5"}});
    [
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata,
            "spec": {"selector": labels, "ports": [{"port": 80, "targetPort": 8080}]}}),
        json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": metadata, "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
            "minReplicas": 0, "maxReplicas": 3, "metrics": [{"type": "Object", "object": source}]}}),
    ]
}

/// A manifest of several objects.
pub fn manifest(objects: impl IntoIterator<Item = Value>) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(objects)}).to_string()
}
