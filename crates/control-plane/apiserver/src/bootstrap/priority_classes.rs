//! Creates the two system PriorityClasses.

use isopod_api::json;
use isopod_api::status::Status;
use isopod_rules::priority::{CLUSTER_CRITICAL, NODE_CRITICAL};

use crate::objects::Objects;

pub(super) async fn ensure(objects: &dyn Objects) -> Result<(), Status> {
    let classes = [
        (CLUSTER_CRITICAL, "For pods the cluster needs, on whatever node they run."),
        (NODE_CRITICAL, "For pods a node needs and that cannot run on another."),
    ];
    for ((name, value), description) in classes {
        let class = json!({
            "metadata": {"name": name},
            "value": value,
            "description": description,
            "preemptionPolicy": "PreemptLowerPriority",
        });
        objects.ensure("scheduling.k8s.io", "priorityclasses", "", class).await?;
    }
    Ok(())
}
