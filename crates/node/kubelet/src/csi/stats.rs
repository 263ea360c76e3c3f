//! Volume usage as reported by CSI drivers.

use std::time::Duration;

use isopod_plugin_api::csi::{
    Capability, NODE_GET_VOLUME_STATS, NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse, Unit,
    VolumeCondition,
};

use super::Context;

/// The timeout for the stats of one volume.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// Usage in bytes or inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amounts {
    pub(crate) total: u64,
    pub(crate) available: u64,
    pub(crate) used: u64,
}

/// The usage of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) bytes: Amounts,
    pub(crate) inodes: Amounts,
    /// The volume's health, if the driver monitors it.
    pub(crate) condition: Option<VolumeCondition>,
}

/// Calls `NodeGetVolumeStats` for the volume published at `path`. `None` if that is unsupported or fails.
pub(crate) async fn usage(cx: &Context, driver: &str, handle: &str, path: &std::path::Path) -> Option<Usage> {
    let driver = cx.registry.driver(driver).ok()?;
    let asking = async {
        let can = driver.capabilities().await.ok()?;
        if !can.has(Capability::GetVolumeStats) {
            return None;
        }
        let request = NodeGetVolumeStatsRequest {
            volume_id: handle.to_owned(),
            volume_path: driver.path(path),
            staging_target_path: String::new(),
        };
        let answer = driver.call::<_, NodeGetVolumeStatsResponse>(NODE_GET_VOLUME_STATS, &request).await;
        Some((answer.ok()?, can.has(Capability::VolumeCondition)))
    };
    let (answer, is_monitored) = tokio::time::timeout(STATS_TIMEOUT, asking).await.ok()??;
    if answer.usage.is_empty() && !is_monitored {
        return None;
    }
    let mut usage = Usage::default();
    let number = |n: i64| u64::try_from(n).unwrap_or(0);
    for u in &answer.usage {
        let amounts =
            Amounts { total: number(u.total), available: number(u.available), used: number(u.used) };
        match Unit::try_from(u.unit) {
            Ok(Unit::Bytes) => usage.bytes = amounts,
            Ok(Unit::Inodes) => usage.inodes = amounts,
            _ => {}
        }
    }
    usage.condition = is_monitored.then(|| answer.volume_condition.unwrap_or_default());
    Some(usage)
}
