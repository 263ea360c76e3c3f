//! Tests ephemeral storage limits.

use serde_json::json;

use crate::support::Cluster;

/// A pod that exceeds its ephemeral storage limit is evicted, and its neighbour is not, whose hard links use no space.
pub async fn pod_over_its_storage_limit_is_evicted(c: &mut Cluster) {
    let pod = |kib: u32| {
        let script = format!(
            "dd if=/dev/zero of=/own/f bs=1024 count={kib} 2>/dev/null; \
             for n in 1 2 3; do ln /own/f /own/$n || exit; done; sleep 1000"
        );
        json!({"terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "command": ["sh", "-c", script],
                "volumeMounts": [{"name": "own", "mountPath": "/own"}]}],
            "volumes": [{"name": "own", "emptyDir": {"sizeLimit": "1Mi"}}]})
    };
    c.pod("modest", pod(600)).await;
    c.phase("modest", "Running").await;
    c.pod("greedy", pod(3000)).await;
    let greedy = c.phase("greedy", "Failed").await;
    assert_eq!(greedy["status"]["reason"], "Evicted", "{greedy:#}");
    assert_eq!(greedy["status"]["message"], "Usage of EmptyDir volume \"own\" exceeds the limit \"1Mi\". ");
    c.phase("modest", "Running").await;
    c.delete("modest", 0).await;
    c.delete("greedy", 0).await;
}
