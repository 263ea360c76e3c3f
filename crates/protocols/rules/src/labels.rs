//! Matching label selectors.
//!
//! [`isopod_api::selector::LabelSelector::of`] selects the same labels, but copies the selector first.

use isopod_api::selector::Labels;
use isopod_api::view::core::{Service, ServiceType};
use isopod_api::view::meta::LabelSelector;
use isopod_api::view::{Str, StringMap};

/// Whether the selector selects the labels. A selector without terms selects everything, and so does an absent one: where
/// that must select nothing, the caller checks. An unknown operator selects nothing.
pub fn matches(selector: &LabelSelector, labels: &impl Labels) -> bool {
    includes(labels, selector.match_labels())
        && selector.match_expressions().iter().all(|term| {
            let value = labels.label(term.key());
            let is_listed = || value.is_some_and(|value| term.values().contains(value));
            match term.operator() {
                "In" => is_listed(),
                "NotIn" => !is_listed(),
                "Exists" => value.is_some(),
                "DoesNotExist" => value.is_none(),
                _ => false,
            }
        })
}

/// Whether the selector has no terms.
pub fn is_empty(selector: &LabelSelector) -> bool {
    selector.match_labels().is_empty() && selector.match_expressions().is_empty()
}

/// Whether every pair of a map selector (Service, ReplicationController) is among the labels.
pub fn includes(labels: &impl Labels, selector: &StringMap<Str>) -> bool {
    selector.iter().all(|(key, value)| labels.label(key) == Some(value))
}

/// The selector of a Service whose endpoints are managed by the cluster.
pub fn service_selector(service: &Service) -> Option<&StringMap<Str>> {
    let spec = service.spec();
    (spec.type_() != ServiceType::ExternalName && !spec.selector().is_empty()).then(|| spec.selector())
}

#[cfg(test)]
mod tests {
    use isopod_api::view::View;

    use super::*;

    #[test]
    fn selectors_match_by_labels_and_expression_operators() {
        let labels = StringMap::<Str>::from_iter([("app", "web")]);
        for (selector, want) in [
            (r#"{}"#, true),
            (r#"{"matchLabels":{"app":"web"}}"#, true),
            (r#"{"matchLabels":{"app":"db"}}"#, false),
            (r#"{"matchExpressions":[{"key":"app","operator":"In","values":["web","db"]}]}"#, true),
            (r#"{"matchExpressions":[{"key":"tier","operator":"NotIn","values":["x"]}]}"#, true),
            (r#"{"matchExpressions":[{"key":"app","operator":"NotIn","values":["web"]}]}"#, false),
            (r#"{"matchExpressions":[{"key":"app","operator":"Exists"}]}"#, true),
            (r#"{"matchExpressions":[{"key":"app","operator":"DoesNotExist"}]}"#, false),
            (r#"{"matchExpressions":[{"key":"app","operator":"Near"}]}"#, false),
        ] {
            let parsed = LabelSelector::from_json(selector.parse().unwrap());
            assert_eq!(matches(&parsed, &labels), want, "{selector}");
            let converted = isopod_api::selector::LabelSelector::of(&parsed);
            assert_eq!(converted.matches(&labels), want, "{selector}");
        }
    }
}
