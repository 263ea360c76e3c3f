//! How well local volumes are backed up, from what `isopod backup create` records in them.

use isopod_api::keys::BACKUP_ERROR;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::PersistentVolume;
use isopod_client::Store;
use isopod_local_volume::backups::last_of;
use isopod_metrics::{Sampler, Target};

isopod_metrics::metrics! {
    target = ControllerManager;
    MISSING: IntGauge = Unrated("isopod_backup_missing_volumes", "Local volumes that their latest backup lacks.");
    LAST: IntGaugeVec = Unrated(
        "isopod_backup_volume_last_success_timestamp_seconds",
        "When the latest backup that has a local volume began.",
        ["namespace", "persistentvolumeclaim"],
    );
}

/// Sets the metrics at each scrape, until it is dropped.
pub(crate) fn sampler(volumes: Store<PersistentVolume>) -> Sampler {
    Target::ControllerManager.on_scrape(move || {
        let mut missing = 0;
        LAST.reset();
        volumes.for_each(|volume| {
            missing += i64::from(volume.annotations().contains_key(BACKUP_ERROR));
            let claim = volume.spec().claim_ref().if_set();
            if let Some((claim, time)) = claim.zip(last_of(volume)) {
                LAST.with_label_values(&[claim.namespace(), claim.name()]).set(time.as_second());
            }
        });
        MISSING.set(missing);
    })
}
