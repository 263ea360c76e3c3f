//! Decides whether an exited container restarts.
//!
//! `restartPolicyRules` are evaluated in order, and the first that matches the exit code decides, unless its action is
//! from a newer API. Otherwise the container's `restartPolicy` applies, then the pod's.

use isopod_api::view::core::{Container, ContainerRestartRule, Pod};

use crate::spec::{self, Role};

/// A restart policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Always.
    Always,
    /// After a failure.
    OnFailure,
    /// Never.
    Never,
}

impl Policy {
    fn parse(s: Option<&str>) -> Option<Self> {
        match s {
            Some("Always") => Some(Self::Always),
            Some("OnFailure") => Some(Self::OnFailure),
            Some("Never") => Some(Self::Never),
            _ => None,
        }
    }

    /// The pod's policy.
    #[must_use]
    pub fn of_pod(pod: &Pod) -> Self {
        Self::parse(Some(pod.spec().restart_policy().text())).unwrap_or(Self::Always)
    }

    /// The policy of one container, before its rules.
    #[must_use]
    pub fn of_container(pod: &Pod, role: Role, c: &Container) -> Self {
        match role {
            Role::Sidecar => Self::Always,
            Role::Ephemeral => Self::Never,
            // An init container that succeeded is done under every policy.
            Role::Init => match Self::parse(c.restart_policy()).unwrap_or(Self::of_pod(pod)) {
                Self::Never => Self::Never,
                _ => Self::OnFailure,
            },
            Role::Main => Self::parse(c.restart_policy()).unwrap_or(Self::of_pod(pod)),
        }
    }
}

/// Action of a rule that restarts the container.
const RESTART: &str = "Restart";
/// Action of a rule that restarts all containers of the pod.
pub(crate) const ALL: &str = "RestartAllContainers";

/// The first rule that matches the exit code.
fn rule(c: &Container, exit_code: i64) -> Option<&ContainerRestartRule> {
    c.restart_policy_rules().iter().find(|r| matches(r, exit_code))
}

/// Whether an exit with `exit_code` restarts all containers of the pod.
pub(crate) fn asks_for_all(c: &Container, exit_code: i64) -> bool {
    rule(c, exit_code).is_some_and(|r| r.action() == ALL)
}

/// Whether a container that ended with `exit_code` starts again.
#[must_use]
pub fn again(pod: &Pod, role: Role, c: &Container, exit_code: i64) -> bool {
    if role == Role::Init && exit_code == 0 {
        return false;
    }
    if role != Role::Ephemeral && rule(c, exit_code).is_some_and(|r| [RESTART, ALL].contains(&r.action())) {
        return true;
    }
    match Policy::of_container(pod, role, c) {
        Policy::Always => true,
        Policy::OnFailure => exit_code != 0,
        Policy::Never => false,
    }
}

/// Whether no main container starts again, however it ends.
pub(crate) fn runs_once(pod: &Pod) -> bool {
    spec::main(pod).iter().all(|c| {
        Policy::of_container(pod, Role::Main, c) == Policy::Never && c.restart_policy_rules().is_empty()
    })
}

/// Whether a container is restarted after the kubelet killed it for a failed probe or a changed spec.
#[must_use]
pub fn after_kill(pod: &Pod, role: Role, c: &Container) -> bool {
    Policy::of_container(pod, role, c) != Policy::Never
}

fn matches(rule: &ContainerRestartRule, exit_code: i64) -> bool {
    let listed = rule.exit_codes().values().iter().any(|code| code == exit_code);
    match rule.exit_codes().operator() {
        "In" => listed,
        "NotIn" => !listed,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    fn pod(policy: &str) -> Pod {
        Pod::from_json(json!({"spec": {"restartPolicy": policy}}))
    }

    #[test]
    fn restart_depends_on_policy_container_role_and_exit_code() {
        let c = Container::default();
        for (policy, role, code, want) in [
            ("Always", Role::Main, 0, true),
            ("OnFailure", Role::Main, 0, false),
            ("OnFailure", Role::Main, 1, true),
            ("Never", Role::Main, 1, false),
            ("Always", Role::Init, 0, false),
            ("Always", Role::Init, 1, true),
            ("Never", Role::Init, 1, false),
            ("Never", Role::Sidecar, 0, true),
            ("Always", Role::Ephemeral, 1, false),
        ] {
            assert_eq!(again(&pod(policy), role, &c, code), want, "{policy} {role:?} {code}");
        }
    }

    #[test]
    fn first_matching_rule_decides() {
        let rule = |operator: &str, values: &[i32]| {
            let codes = json!({"operator": operator, "values": values});
            ContainerRestartRule::from_json(json!({"action": "Restart", "exitCodes": codes}))
        };
        let mut c = Container::default().with(Container::RESTART_POLICY, "Never");
        c.set(Container::RESTART_POLICY_RULES, [rule("In", &[42])]);
        assert!(again(&pod("Always"), Role::Main, &c, 42));
        assert!(!again(&pod("Always"), Role::Main, &c, 1));
        c.set(Container::RESTART_POLICY_RULES, [rule("NotIn", &[0, 1])]);
        assert!(again(&pod("Never"), Role::Main, &c, 42));
        assert!(!again(&pod("Never"), Role::Main, &c, 1));
        let newer = rule("In", &[1]).with(ContainerRestartRule::ACTION, "Rest");
        c.set(Container::RESTART_POLICY_RULES, [newer, rule("In", &[1])]);
        assert!(!again(&pod("Never"), Role::Main, &c, 1));
        c.set(Container::RESTART_POLICY, "OnFailure");
        assert!(again(&pod("Never"), Role::Main, &c, 1));
    }
}
