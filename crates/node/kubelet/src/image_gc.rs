//! Image garbage collection: removes unused images when the image filesystem fills up, or when they have been unused
//! for `imageMaximumGCAge`. Their use is not remembered across a restart.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use isopod_component_server::traces::{Kind, Tracer};
use isopod_cri::v1;
use jiff::{SignedDuration, Timestamp};

use crate::images::Context;
use crate::node::facts;

/// Why image garbage collection failed. Messages are shown in the `ImageGCFailed` event.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("invalid capacity 0 on image filesystem")]
    ZeroCapacity,
    #[error(
        "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, but only found \
         {freed} bytes eligible to free."
    )]
    NotEnoughFreed { wanted: u64, freed: u64 },
    #[error(transparent)]
    Runtime(#[from] isopod_cri::Error),
}

/// The garbage collection interval, as upstream.
const INTERVAL: Duration = Duration::from_secs(300);

/// The usage history of an image.
#[derive(Clone, Copy)]
struct ImageUsageRecord {
    first: Timestamp,
    last_used: Timestamp,
}

/// Collects unused images until shutdown.
pub(crate) async fn run(cx: Arc<Context>, tracer: Tracer) {
    let mut seen: HashMap<String, ImageUsageRecord> = HashMap::new();
    let mut timer = tokio::time::interval(INTERVAL);
    loop {
        timer.tick().await;
        let span = tracer.root(Kind::Internal, "Images/GarbageCollect");
        let collected = span.scope(collect(&cx, &mut seen, None)).await;
        if let Err(error) = span.end(collected) {
            tracing::warn!(%error, "image garbage collection failed");
            match error {
                Error::ZeroCapacity => cx.events.node(true, "InvalidDiskCapacity", error.to_string()),
                Error::NotEnoughFreed { .. } => {
                    cx.events.node(true, "FreeDiskSpaceFailed", error.to_string())
                }
                Error::Runtime(_) => {}
            }
            cx.events.node(true, "ImageGCFailed", error.to_string());
        }
    }
}

/// Use of the image file system: capacity and available bytes.
pub(crate) async fn usage(cx: &Context) -> Result<facts::Disk, Error> {
    let info = cx.service.image_fs_info(v1::ImageFsInfoRequest {}).await?;
    let point = info.image_filesystems.first().and_then(|f| f.fs_id.as_ref()).map(|f| f.mountpoint.clone());
    let disk = facts::disk(Path::new(point.as_deref().unwrap_or("/")));
    if disk.capacity == 0 {
        return Err(Error::ZeroCapacity);
    }
    Ok(disk)
}

/// Frees space down to the lower threshold if use is above the upper one.
async fn collect(
    cx: &Context,
    seen: &mut HashMap<String, ImageUsageRecord>,
    only_free: Option<u64>,
) -> Result<(), Error> {
    let now = cx.clock.now();
    let mut images = cx.service.list_images(v1::ListImagesRequest::default()).await?.images;
    let ids: Vec<&str> = images.iter().map(|image| image.id.as_str()).collect();
    cx.access.keep(&ids, now);
    let used = in_use(cx).await?;
    for i in &images {
        let s = seen.entry(i.id.clone()).or_insert(ImageUsageRecord { first: now, last_used: now });
        if used.contains(&i.id) {
            s.last_used = now;
        }
    }
    seen.retain(|id, _| images.iter().any(|i| i.id == *id));
    let gc = cx.config.image_gc;
    let old = expired(&images, seen, &used, now, gc.maximum_age);
    remove(cx, &old, u64::MAX).await;
    let old: HashSet<String> = old.into_iter().map(|image| image.id.clone()).collect();
    images.retain(|image| !old.contains(&image.id));
    let disk = usage(cx).await?;
    let percent = 100 - disk.available * 100 / disk.capacity;
    if only_free.is_none() && percent < u64::from(gc.high_percent) {
        return Ok(());
    }
    let target = disk.capacity * u64::from(100 - gc.low_percent) / 100;
    let wanted = only_free.unwrap_or(target.saturating_sub(disk.available));
    let candidates = unused(&images, seen, &used, now, gc.minimum_age);
    let freed = remove(cx, &candidates, wanted).await;
    if freed < wanted {
        return Err(Error::NotEnoughFreed { wanted, freed });
    }
    Ok(())
}

/// Images that may be removed, least recently used first.
fn unused<'a>(
    images: &'a [v1::Image],
    seen: &HashMap<String, ImageUsageRecord>,
    used: &HashSet<String>,
    now: Timestamp,
    minimum_age: Duration,
) -> Vec<&'a v1::Image> {
    let age = SignedDuration::try_from(minimum_age).unwrap_or(SignedDuration::MAX);
    let mut candidates: Vec<(&v1::Image, ImageUsageRecord)> = images
        .iter()
        .filter(|i| !i.pinned && !used.contains(&i.id))
        .filter_map(|i| seen.get(&i.id).map(|s| (i, *s)))
        .filter(|(_, s)| now.duration_since(s.first) >= age)
        .collect();
    candidates.sort_by_key(|(_, s)| (s.last_used, s.first));
    candidates.into_iter().map(|(image, _)| image).collect()
}

/// Images that have been unused for longer than `maximum_age`, unless that is zero.
fn expired<'a>(
    images: &'a [v1::Image],
    seen: &HashMap<String, ImageUsageRecord>,
    used: &HashSet<String>,
    now: Timestamp,
    maximum_age: Duration,
) -> Vec<&'a v1::Image> {
    let is_old =
        |record: &ImageUsageRecord| now.duration_since(record.last_used).unsigned_abs() > maximum_age;
    let mut list = unused(images, seen, used, now, maximum_age);
    list.retain(|image| !maximum_age.is_zero() && seen.get(&image.id).is_some_and(is_old));
    list
}

async fn remove(cx: &Context, candidates: &[&v1::Image], wanted: u64) -> u64 {
    let mut freed = 0;
    for image in candidates {
        if freed >= wanted {
            break;
        }
        let spec = v1::ImageSpec { image: image.id.clone(), ..v1::ImageSpec::default() };
        match cx.service.remove_image(v1::RemoveImageRequest { image: Some(spec) }).await {
            Ok(_) => {
                tracing::info!(image = image.id, bytes = image.size, "removed an unused image");
                cx.access.forget(&image.id);
                freed += image.size;
            }
            Err(error) => tracing::warn!(image = image.id, %error, "failed to remove image"),
        }
    }
    freed
}

/// Ids of the images that containers were made from, or have as volumes.
async fn in_use(cx: &Context) -> Result<HashSet<String>, Error> {
    let list = cx.runtime.list_containers(v1::ListContainersRequest { filter: None }).await;
    let list = list?.containers;
    let mut out = HashSet::new();
    for c in list {
        if !c.image_id.is_empty() {
            out.insert(c.image_id.clone());
        }
        let request = v1::ContainerStatusRequest { container_id: c.id, verbose: false };
        let mounts = match cx.runtime.container_status(request).await {
            Ok(answer) => answer.status.map(|status| status.mounts).unwrap_or_default(),
            Err(error) if error.is_not_found() => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let volumes = mounts.into_iter().filter_map(|mount| mount.image).map(|spec| spec.image);
        let references: Vec<String> = volumes.chain([c.image_ref]).collect();
        for reference in references {
            // Some runtimes report only the image reference, so the ID is looked up.
            match crate::images::look_up(&*cx.service, &reference).await {
                Ok(Some(image)) => drop(out.insert(image.id)),
                _ => drop(out.insert(reference)),
            }
        }
    }
    Ok(out)
}

/// Removes unfinished pulls and all unused images, because the node is under disk pressure.
pub(crate) async fn free_all(cx: &Context) {
    let spec = v1::ImageSpec { image: isopod_cri::UNFINISHED_PULLS.to_owned(), ..v1::ImageSpec::default() };
    if let Err(error) = cx.service.remove_image(v1::RemoveImageRequest { image: Some(spec) }).await
        && !error.is_not_found()
    {
        tracing::warn!(%error, "failed to remove unfinished pulls");
    }
    let mut seen = HashMap::new();
    let age = cx.config.image_gc.minimum_age;
    let long_ago = cx.clock.now().checked_sub(age).unwrap_or(Timestamp::MIN);
    if let Ok(list) = cx.service.list_images(v1::ListImagesRequest::default()).await {
        for i in list.images {
            seen.insert(i.id, ImageUsageRecord { first: long_ago, last_used: long_ago });
        }
    }
    // The next eviction check shows whether this was enough.
    let _ = collect(cx, &mut seen, Some(u64::MAX)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_images_are_collected_first() {
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        let image = |id: &str, pinned| v1::Image { id: id.to_owned(), pinned, ..v1::Image::default() };
        let mut images = Vec::new();
        let mut seen = HashMap::new();
        for (id, pinned, first, last_used) in [
            ("lately", false, 0, 900),
            ("long-ago", false, 0, 100),
            ("never", false, 50, 50),
            ("pinned", true, 0, 0),
            ("used", false, 0, 0),
            ("young", false, 881, 881),
        ] {
            images.push(image(id, pinned));
            seen.insert(id.to_owned(), ImageUsageRecord { first: at(first), last_used: at(last_used) });
        }
        // It appeared after the last check.
        images.push(image("unseen", false));
        let used = HashSet::from(["used".to_owned()]);
        let found = unused(&images, &seen, &used, at(1000), Duration::from_secs(120));
        let ids: Vec<&str> = found.iter().map(|image| image.id.as_str()).collect();
        assert_eq!(ids, ["never", "long-ago", "lately"]);
        let old = |seconds| {
            let found = expired(&images, &seen, &used, at(1000), Duration::from_secs(seconds));
            found.iter().map(|image| image.id.clone()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([old(0), old(500), old(900)], ["", "never long-ago", "never"]);
    }
}
