//! Bloom filters of a pod's namespace and labels, so that a scan of the cluster reads few pods besides those it selects.

use isopod_api::selector::{LabelSelector, Operator};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Bits that one namespace or label sets. With the ten labels of a Helm chart, a quarter of the bits are set.
const BITS_PER_ITEM: u32 = 3;

/// A set of namespaces and labels that may also appear to contain others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Signature(u128);

impl Signature {
    pub(crate) fn of_pod(namespace: &str, labels: &BTreeMap<String, String>) -> Self {
        labels.iter().fold(Self::default().with(namespace), Self::with)
    }

    /// What every pod has that a selector matches, in a namespace or in any.
    pub(crate) fn required_by(namespace: Option<&str>, selector: &LabelSelector) -> Self {
        let labels = selector.requirements.iter().filter_map(|requirement| match &requirement.operator {
            Operator::In(values) if values.len() == 1 => Some((&requirement.key, &values[0])),
            _ => None,
        });
        labels.fold(namespace.into_iter().fold(Self::default(), Self::with), Self::with)
    }

    pub(crate) fn may_contain(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    fn with(self, item: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        item.hash(&mut hasher);
        let bit = |number: u32| 1 << ((hasher.finish() >> (8 * number)) % u64::from(u128::BITS));
        Self((0..BITS_PER_ITEM).map(bit).fold(self.0, |bits, bit| bits | bit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_has_no_false_negatives_and_few_false_positives() {
        let pod = |namespace: &str, app: &str| {
            let labels =
                [("app", app), ("tier", "web")].map(|(key, value)| (key.to_owned(), value.to_owned()));
            Signature::of_pod(namespace, &labels.into())
        };
        let required =
            |namespace, text| Signature::required_by(namespace, &LabelSelector::parse(text).unwrap());
        for text in ["app=a", "app=a,tier=web", "app in (a,b)", "app!=b", "!other", "app", ""] {
            assert!(pod("d", "a").may_contain(required(Some("d"), text)), "{text}");
            assert!(pod("e", "a").may_contain(required(None, text)), "{text}");
        }
        let others = (0..500).flat_map(|n| [pod("d", &format!("b{n}")), pod(&format!("e{n}"), "a")]);
        assert!(others.filter(|pod| pod.may_contain(required(Some("d"), "app=a"))).count() < 10);
    }
}
