//! How old the newest snapshot is, and whether the schedule works.

use crate::report::SnapshotStatus;
use anyhow::Result;
use isopod_store_snapshot::{Name, SnapshotLocation, control_client, default_directory};
use jiff::Timestamp;
use std::path::Path;

/// Fails if the server has no embedded store. A bucket is not listed, since that may take long.
pub(super) async fn gather(data_dir: &Path, now: Timestamp) -> Result<SnapshotStatus> {
    let schedule = control_client::report(data_dir).await?;
    let files = SnapshotLocation::Directory(default_directory(data_dir)).list().await.unwrap_or_default();
    let times = files.iter().filter_map(|found| Some(Name::parse(&found.file)?.time));
    Ok(SnapshotStatus {
        age_seconds: times.chain(schedule.last.taken).max().map(|time| now.duration_since(time).as_secs()),
        next_seconds: schedule.next.map(|next| next.duration_since(now).as_secs()),
        error: schedule.last.error,
    })
}
