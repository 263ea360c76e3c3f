//! ImageLocality: prefers nodes that have the pod's images, weighted by image size and by how many nodes have them.

use crate::framework::{ClusterEvent, Plugin, SCORE_MAX, Score};
use crate::{Cache, NodeInfo, PodInfo};

/// The plugin.
pub struct ImageLocality;

const MIB: i64 = 1024 * 1024;
/// Sum below which images do not matter, in bytes.
const MIN: i64 = 23 * MIB;
/// The size per container above which the score does not increase, in bytes.
const MAX_PER_CONTAINER: i64 = 1000 * MIB;

/// The name under which nodes list an image that is given without a tag.
fn normalized(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    if last.contains(':') || last.contains('@') { image.to_owned() } else { format!("{image}:latest") }
}

impl Plugin for ImageLocality {
    fn name(&self) -> &'static str {
        "ImageLocality"
    }
    fn is_local(&self) -> bool {
        true
    }
    fn pre_score<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache, _: &[&NodeInfo]) -> Option<Score<'a>> {
        let images: Vec<(String, i64)> = pod
            .images
            .iter()
            .chain(&pod.volume_images)
            .map(|image| normalized(image))
            .filter_map(|image| {
                let holders = i64::try_from(cache.image_holders(&image)).unwrap_or(i64::MAX);
                (holders > 0).then_some((image, holders))
            })
            .collect();
        if images.is_empty() {
            return None;
        }
        let all = cache.known().max(1) as i64;
        let max = MAX_PER_CONTAINER * pod.images.len().max(1) as i64;
        Some(Box::new(move |node| {
            let held = |(image, holders): &(String, i64)| Some(node.images.get(image)? * holders / all);
            let sum: i64 = images.iter().filter_map(held).sum();
            SCORE_MAX * (sum.clamp(MIN, max) - MIN) / (max - MIN)
        }))
    }
    fn hint(&self, _event: &ClusterEvent<'_>, _pod: &PodInfo) -> bool {
        false
    }
}
