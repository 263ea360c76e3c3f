//! Taint and toleration matching, shared by the scheduler, the node lifecycle controller and the kubelet. If they
//! disagreed, a pod could be bound to a node that rejects or evicts it.

use k8s_openapi::api::core::v1::{Taint, Toleration};

/// Whether a toleration matches a taint. An empty effect or key matches all.
#[inline]
#[must_use]
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let any_or = |own: &Option<String>, theirs: &str| {
        let own = own.as_deref().unwrap_or_default();
        own.is_empty() || own == theirs
    };
    let wanted = toleration.value.as_deref().unwrap_or_default();
    let value = taint.value.as_deref().unwrap_or_default();
    let compare = || Some(integer(value)?.cmp(&integer(wanted)?));
    any_or(&toleration.effect, &taint.effect)
        && any_or(&toleration.key, &taint.key)
        && match toleration.operator.as_deref().unwrap_or_default() {
            "" | "Equal" => value == wanted,
            "Exists" => true,
            "Gt" => compare().is_some_and(std::cmp::Ordering::is_gt),
            "Lt" => compare().is_some_and(std::cmp::Ordering::is_lt),
            _ => false,
        }
}

/// Whether any of a pod's tolerations matches a taint.
#[inline]
#[must_use]
pub fn is_tolerated(taint: &Taint, tolerations: &[Toleration]) -> bool {
    tolerations.iter().any(|toleration| tolerates(toleration, taint))
}

/// The first taint with one of these effects that is not tolerated.
#[inline]
#[must_use]
pub fn untolerated<'a>(
    taints: &'a [Taint],
    tolerations: &[Toleration],
    effects: &[&str],
) -> Option<&'a Taint> {
    taints.iter().find(|taint| effects.contains(&taint.effect.as_str()) && !is_tolerated(taint, tolerations))
}

/// Parses an integer in Kubernetes' strict format: no plus sign or leading zeros.
fn integer(text: &str) -> Option<i64> {
    text.parse().ok().filter(|n: &i64| n.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_untolerated_taint_with_a_listed_effect_is_found() {
        let taints = [("a", "PreferNoSchedule"), ("b", "NoSchedule"), ("c", "NoExecute")]
            .map(|(key, effect)| Taint { key: key.into(), effect: effect.into(), ..Taint::default() });
        let tolerations = [Toleration { key: Some("b".into()), ..Toleration::default() }];
        assert_eq!(untolerated(&taints, &[], &["NoSchedule", "NoExecute"]), Some(&taints[1]));
        assert_eq!(untolerated(&taints, &tolerations, &["NoSchedule", "NoExecute"]), Some(&taints[2]));
        assert_eq!(untolerated(&taints, &tolerations, &["NoSchedule"]), None);
    }

    #[test]
    fn toleration_operators_match_taints() {
        let taint = Taint {
            key: "sla".into(),
            value: Some("950".into()),
            effect: "NoExecute".into(),
            time_added: None,
        };
        for (toleration, want) in [
            (r#"{"operator":"Exists"}"#, true),
            (r#"{"key":"sla","operator":"Exists","effect":"NoSchedule"}"#, false),
            (r#"{"key":"other","operator":"Exists"}"#, false),
            (r#"{"key":"sla","value":"950"}"#, true),
            (r#"{"key":"sla","operator":"Equal","value":"951"}"#, false),
            (r#"{"key":"sla","operator":"Gt","value":"900","effect":"NoExecute"}"#, true),
            (r#"{"key":"sla","operator":"Gt","value":"950"}"#, false),
            (r#"{"key":"sla","operator":"Lt","value":"951"}"#, true),
            (r#"{"key":"sla","operator":"Lt","value":"0951"}"#, false),
            (r#"{"key":"sla","operator":"Gt","value":"+900"}"#, false),
            (r#"{"key":"sla","operator":"Gt","value":"-0"}"#, false),
            (r#"{"key":"sla","operator":"Ge","value":"900"}"#, false),
        ] {
            assert_eq!(tolerates(&serde_json::from_str(toleration).unwrap(), &taint), want, "{toleration}");
        }
    }
}
