//! Label selectors as controllers use them: the shared rules for matching, and their text in events.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

pub use isopod_rules::labels::{includes, is_empty, matches};

/// Formats a selector as Go prints it in upstream's events.
pub(crate) fn go_string(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".to_owned() };
    let labels = selector.match_labels.iter().flatten().map(|(key, value)| format!("{key}: {value},"));
    let terms = selector.match_expressions.iter().flatten().map(|term| {
        let values = term.values.as_deref().unwrap_or_default().join(" ");
        format!("LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},", term.key, term.operator)
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        labels.collect::<String>(),
        terms.collect::<String>()
    )
}
