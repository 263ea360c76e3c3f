//! Judges the dates of this machine's certificates, and names the remedy. Pure.

use crate::report::{CertificateStatus, ProcessRole};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// Certificates are renewed before less than one part in this many of their life is left.
const RENEWAL_OVERDUE_PARTS: i64 = 10;
/// With more time left than this, as for a CA in its last year, an overdue renewal is only a warning.
const URGENT_SECONDS: i64 = 90 * 24 * 60 * 60;

/// How an agent gets new credentials.
pub(super) const NEW_TOKEN: &str = "restart the agent with --server and a new --token from `isopod token create --node`, \
                                    which keeps its data";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Symptom {
    Early,
    Expired,
    Urgent,
    Overdue,
}

impl Symptom {
    fn of(certificate: &CertificateStatus, now: Timestamp) -> Option<Self> {
        let (start, end) = (certificate.not_before.as_second(), certificate.not_after.as_second());
        match end - now.as_second() {
            _ if now.as_second() < start => Some(Self::Early),
            ..0 => Some(Self::Expired),
            left if left >= (end - start) / RENEWAL_OVERDUE_PARTS => None,
            0..URGENT_SECONDS => Some(Self::Urgent),
            _ => Some(Self::Overdue),
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Early => "are not valid yet",
            Self::Expired => "have expired",
            Self::Urgent | Self::Overdue => "expire soon",
        }
    }
}

fn remedy(role: ProcessRole, name: &str, symptom: Symptom) -> &'static str {
    let is_ca = name.ends_with("-ca") || name.ends_with("/ca");
    match role {
        ProcessRole::Server if is_ca => {
            "restart the server, which renews isopod's own CAs, or replace imported CAs with `isopod certificate \
             rotate-ca`"
        }
        ProcessRole::Server => "run `isopod certificate renew`",
        ProcessRole::Agent if is_ca => "run `isopod status` on a server, from which this node gets its CAs",
        ProcessRole::Agent if name == "kubelet-client" && symptom <= Symptom::Expired => NEW_TOKEN,
        ProcessRole::Agent => {
            "approve this node's pending request in `kubectl get csr`, or read the agent's log"
        }
    }
}

/// Adds one sentence for each symptom and remedy.
pub(super) fn assess(
    certificates: &[CertificateStatus],
    role: ProcessRole,
    now: Timestamp,
    problems: &mut Vec<String>,
    warnings: &mut Vec<String>,
) {
    let mut found: BTreeMap<(Symptom, &str), Vec<&str>> = BTreeMap::new();
    for certificate in certificates {
        if let Some(symptom) = Symptom::of(certificate, now) {
            let name = certificate.name.as_str();
            found.entry((symptom, remedy(role, name, symptom))).or_default().push(name);
        }
    }
    if !found.is_empty() && !isopod_pki::clock::is_set(now) {
        let date = now.strftime("%F");
        return problems.push(format!(
            "certificates are not valid on {date}: set the clock, and the {} recovers",
            role.name()
        ));
    }
    for ((symptom, remedy), all) in found {
        let names = crate::assess::names(all).unwrap_or_default();
        let sentence = format!("certificates {} ({names}): check the clock, then {remedy}", symptom.text());
        if symptom == Symptom::Overdue { warnings.push(sentence) } else { problems.push(sentence) }
    }
}

/// Whether a request's error says that a server and this node do not accept each other's certificates.
pub(super) fn is_rejection(error: &str) -> bool {
    error.contains("Unauthorized") || error.contains("invalid peer certificate")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ProcessRole::{Agent, Server};
    use jiff::SignedDuration;

    const TODAY: Timestamp = Timestamp::constant(1_800_000_000, 0);

    /// The findings for a certificate that is valid between these days from today.
    fn findings(role: ProcessRole, name: &str, days: [i64; 2], now: Timestamp) -> String {
        let [not_before, not_after] = days.map(|days| TODAY + SignedDuration::from_hours(24 * days));
        let certificate = CertificateStatus { name: name.into(), not_before, not_after };
        let (mut problems, mut warnings) = (Vec::new(), Vec::new());
        assess(&[certificate], role, now, &mut problems, &mut warnings);
        problems.extend(warnings.iter().map(|text| format!("warning {text}")));
        problems.join("; ")
    }

    #[test]
    fn expiring_or_invalid_certificates_are_reported_with_a_remedy() {
        assert_eq!(findings(Server, "admin", [-300, 65], TODAY), "");
        for (role, name, days, symptom, remedy) in [
            (Server, "admin", [-340, 25], "certificates expire soon (admin)", "certificate renew"),
            (Server, "admin", [-396, -31], "certificates have expired (admin)", "certificate renew"),
            (Server, "admin", [30, 395], "certificates are not valid yet (admin)", "certificate renew"),
            (Server, "etcd/ca", [-3600, 50], "certificates expire soon (etcd/ca)", "rotate-ca"),
            (Server, "client-ca", [-3400, 250], "warning certificates expire soon (client-ca)", "rotate-ca"),
            (Agent, "serving-ca", [-3600, 50], "certificates expire soon", "on a server"),
            (Agent, "kubelet-client", [-340, 25], "certificates expire soon", "get csr"),
            (Agent, "kubelet-client", [-396, -31], "certificates have expired", "--token"),
            (Agent, "kubelet-client", [30, 395], "certificates are not valid yet", "--token"),
            (Agent, "kubelet-server", [-396, -31], "certificates have expired", "get csr"),
        ] {
            let found = findings(role, name, days, TODAY);
            assert!(found.starts_with(symptom) && found.contains(remedy), "{found}");
        }
        assert_eq!(
            findings(Agent, "kubelet-client", [-1, 364], Timestamp::UNIX_EPOCH),
            "certificates are not valid on 1970-01-01: set the clock, and the agent recovers"
        );
    }
}
