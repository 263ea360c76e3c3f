//! The names of all pods, grouped by namespace and labels.
//!
//! A selector is evaluated once for each group, which is usually one for each workload, and reads no pod.

use std::collections::{BTreeSet, HashMap};

use isopod_api::kind::ApiObject;
use isopod_api::selector::{LabelSelector, Labels};
use isopod_api::view::core::Pod;

/// Labels as `key=value,` for each pair. Neither separator is valid in a label.
#[derive(Debug, PartialEq, Eq, Hash)]
struct LabelSet(Box<str>);

impl LabelSet {
    fn of(pod: &Pod) -> Self {
        Self(pod.labels().iter().flat_map(|(key, value)| [key, "=", value, ","]).collect())
    }
}

impl Labels for LabelSet {
    fn label(&self, key: &str) -> Option<&str> {
        self.0.split_terminator(',').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))
    }
}

/// Pod names by namespace and labels. No namespace and no group is empty.
#[derive(Debug, Default)]
pub struct PodLabels(HashMap<String, HashMap<LabelSet, BTreeSet<Box<str>>>>);

impl PodLabels {
    /// Records that a pod was added, changed or deleted.
    pub fn update(&mut self, old: Option<&Pod>, new: Option<&Pod>) {
        if old.map(ApiObject::labels) == new.map(ApiObject::labels) {
            return;
        }
        if let Some(old) = old {
            self.remove(old);
        }
        if let Some(new) = new {
            let groups = self.0.entry(new.namespace().to_owned()).or_default();
            groups.entry(LabelSet::of(new)).or_default().insert(new.name().into());
        }
    }

    fn remove(&mut self, pod: &Pod) {
        let Some(groups) = self.0.get_mut(pod.namespace()) else { return };
        let labels = LabelSet::of(pod);
        match groups.get_mut(&labels).map(|names| (names.remove(pod.name()), names.is_empty())) {
            Some((true, true)) => drop(groups.remove(&labels)),
            Some((true, false)) => {}
            // The event of a deletion may show other labels than the last update.
            _ => groups.retain(|_, names| !(names.remove(pod.name()) && names.is_empty())),
        }
        if groups.is_empty() {
            self.0.remove(pod.namespace());
        }
    }

    /// The sorted names of the pods of a namespace that a selector selects.
    pub fn select(&self, namespace: &str, selector: &LabelSelector) -> Vec<Box<str>> {
        let groups = self.0.get(namespace).into_iter().flatten();
        let selected = groups.filter(|(labels, _)| selector.matches(*labels));
        let mut names: Vec<_> = selected.flat_map(|(_, names)| names.iter().cloned()).collect();
        names.sort_unstable();
        names
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use isopod_api::{Value, json};

    use super::*;

    fn pod(namespace: &str, name: &str, labels: &Value) -> Pod {
        isopod_fixtures::named(name).namespace(namespace).labels(labels.clone()).build()
    }

    #[test]
    fn index_selects_the_same_pods_as_a_namespace_scan() {
        let labels = [
            json!({}),
            json!({"a": "1"}),
            json!({"a": "", "ab": "1"}),
            json!({"ab": "2", "b": "a"}),
            json!(null),
        ];
        let selectors = ["", "a=1", "a=", "a", "!a", "ab in (1,2)", "a!=1,ab", "b=a", "ab>1"];
        let (mut index, mut pods) = (PodLabels::default(), BTreeMap::new());
        for step in 0..400 {
            let (namespace, name) = (["x", "y"][step % 2], ["p", "q", "r"][step % 3]);
            let new = (step % 7 != 0).then(|| pod(namespace, name, &labels[step * step / 11 % 5]));
            let old = pods.remove(&(namespace, name));
            index.update(old.as_ref(), new.as_ref());
            pods.extend(new.map(|new| ((namespace, name), new)));
            for text in selectors {
                let selector = LabelSelector::parse(text).unwrap();
                let scan =
                    pods.values().filter(|pod| pod.namespace() == "x" && selector.matches(pod.labels()));
                let scan: Vec<Box<str>> = scan.map(|pod| pod.name().into()).collect();
                assert_eq!(index.select("x", &selector), scan, "{text} at step {step}");
            }
        }
        for ((namespace, name), _) in pods {
            index.update(Some(&pod(namespace, name, &json!({"a": "1"}))), None);
        }
        assert!(index.0.is_empty(), "{index:?}");
    }
}
