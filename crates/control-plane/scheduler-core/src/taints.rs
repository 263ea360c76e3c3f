//! Taints and tolerations as plain values, since they are compared for each node.
//!
//! The rule is that of [`isopod_rules::taints`], which reads the API's objects.
//!
//! A test compares this copy of the rule with the original.

use isopod_api::view::core::{self, TaintEffect, TolerationOperator};

/// The integer in a value, if it is written in the canonical way.
fn integer(text: &str) -> Option<i64> {
    text.parse().ok().filter(|number: &i64| number.to_string() == text)
}

/// A node's taint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Taint {
    key: Box<str>,
    value: Box<str>,
    pub(crate) effect: TaintEffect,
}

impl Taint {
    pub(crate) fn new(key: &str, value: &str, effect: TaintEffect) -> Self {
        Taint { key: key.into(), value: value.into(), effect }
    }

    /// `None` if the effect is unknown, which excludes no pod.
    pub(crate) fn of(taint: &core::Taint) -> Option<Self> {
        Some(Self::new(taint.key(), taint.value(), taint.effect().get()?))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Toleration {
    /// Empty for any.
    key: Box<str>,
    /// `None` for any.
    effect: Option<TaintEffect>,
    operator: TolerationOperator,
    value: Box<str>,
}

impl Toleration {
    /// `None` if the effect or the operator is unknown, which tolerates nothing.
    fn of(toleration: &core::Toleration) -> Option<Self> {
        let (effect, operator) = (toleration.effect(), toleration.operator());
        Some(Toleration {
            key: toleration.key().into(),
            effect: if effect.text().is_empty() { None } else { Some(effect.get()?) },
            operator: if operator.text().is_empty() { TolerationOperator::Equal } else { operator.get()? },
            value: toleration.value().into(),
        })
    }

    fn tolerates(&self, taint: &Taint) -> bool {
        let numbers = || integer(&taint.value).zip(integer(&self.value));
        (self.key.is_empty() || self.key == taint.key)
            && self.effect.is_none_or(|effect| effect == taint.effect)
            && match self.operator {
                TolerationOperator::Equal => taint.value == self.value,
                TolerationOperator::Exists => true,
                TolerationOperator::Gt => numbers().is_some_and(|(value, bound)| value > bound),
                TolerationOperator::Lt => numbers().is_some_and(|(value, bound)| value < bound),
            }
    }
}

/// A pod's tolerations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tolerations(Box<[Toleration]>);

impl Tolerations {
    pub(crate) fn of(spec: &core::PodSpec) -> Self {
        Tolerations(spec.tolerations().iter().filter_map(Toleration::of).collect())
    }

    /// Whether any of them tolerates the taint.
    pub(crate) fn cover(&self, taint: &Taint) -> bool {
        self.0.iter().any(|toleration| toleration.tolerates(taint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    #[test]
    fn plain_tolerations_follow_the_shared_rule() {
        const VALUES: [&str; 5] = ["", "v", "1", "2", "03"];
        let taints = VALUES.map(|value| json!({"key": "k", "value": value, "effect": "NoSchedule"}));
        let taints = taints.map(core::Taint::from_json);
        let scopes = [("", ""), ("k", "NoSchedule"), ("other", ""), ("k", "NoExecute"), ("k", "Unknown")];
        for (key, effect) in scopes {
            for operator in ["", "Equal", "Exists", "Gt", "Lt", "Unknown"] {
                for value in VALUES {
                    let toleration =
                        json!({"key": key, "effect": effect, "operator": operator, "value": value});
                    let plain = Toleration::of(toleration.view());
                    for taint in &taints {
                        let covers =
                            plain.as_ref().is_some_and(|plain| plain.tolerates(&Taint::of(taint).unwrap()));
                        let wanted = isopod_rules::taints::tolerates(toleration.view(), taint);
                        assert_eq!(covers, wanted, "{toleration} {taint:?}");
                    }
                }
            }
        }
    }
}
