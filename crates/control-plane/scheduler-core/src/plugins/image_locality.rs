//! ImageLocality: prefers nodes that have the pod's images, weighted by image size and by how many nodes have them.

use crate::framework::{ClusterEvent, LocalPlugin, SCORE_MAX, Score};
use crate::{Cache, NodeNeeds};
use isopod_api::release::changes;

/// The plugin.
pub struct ImageLocality {
    scores_volumes: bool,
    volumes_raise_limit: bool,
}

impl Default for ImageLocality {
    fn default() -> Self {
        ImageLocality {
            scores_volumes: changes::scheduler::SCORES_IMAGE_VOLUMES.is_on(),
            volumes_raise_limit: changes::scheduler::IMAGE_VOLUMES_RAISE_SCORE_LIMIT.is_on(),
        }
    }
}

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

impl LocalPlugin for ImageLocality {
    fn name(&self) -> &'static str {
        "ImageLocality"
    }
    fn pre_score<'a>(&'a self, pod: &'a NodeNeeds, cache: &'a Cache) -> Option<Score<'a>> {
        let images: Vec<(String, i64)> = pod
            .images
            .iter()
            .chain(pod.volume_images.iter().filter(|_| self.scores_volumes))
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
        let volumes = if self.volumes_raise_limit { pod.volume_images.len() } else { 0 };
        let max = MAX_PER_CONTAINER * (pod.images.len() + volumes).max(1) as i64;
        Some(Box::new(move |node| {
            let held = |(image, holders): &(String, i64)| Some(node.images.get(image)? * holders / all);
            let sum: i64 = images.iter().filter_map(held).sum();
            SCORE_MAX * (sum.clamp(MIN, max) - MIN) / (max - MIN)
        }))
    }
    fn hint(&self, _event: &ClusterEvent<'_>, _pod: &NodeNeeds) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use crate::plugins::tests::releases::scores;
    use crate::plugins::tests::{cluster, default_profile, node, pod, spec_requesting};
    use isopod_api::json;
    use isopod_api::release::{Release, Selection};

    #[test]
    fn balance_and_image_scores_follow_the_release() {
        isopod_testkit::own_process!();
        let images = json!([{"names": ["model:1"], "sizeBytes": 1_048_576_000}]);
        let cache = cluster(&[node("a", json!({"status": {"images": images}}))]);
        let mut spec = spec_requesting("1", "0");
        spec["volumes"] = json!([{"name": "v", "image": {"reference": "model:1"}}]);
        let pod = pod(spec);
        for (release, balance, image) in [
            (Release::V1_35, 75, None),
            (Release::V1_36, 62, Some(vec![100])),
            (Release::V1_37, 62, Some(vec![49])),
        ] {
            Selection::of(release).apply();
            let of = |plugin: &str| scores(&default_profile(), plugin, &cache, &pod);
            assert_eq!(of("NodeResourcesBalancedAllocation"), Some(vec![balance]), "{release}");
            assert_eq!(of("ImageLocality"), image, "{release}");
        }
    }
}
