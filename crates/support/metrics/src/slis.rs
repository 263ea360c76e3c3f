//! `/metrics/slis`: the results of a component's health checks, kept apart from its other metrics as in upstream.

use parking_lot::Mutex;

use crate::{Exposition, Target, Type, process};

static CHECKS: [Mutex<Vec<Check>>; Target::COUNT] = [const { Mutex::new(Vec::new()) }; Target::COUNT];

struct Check {
    name: String,
    endpoint: String,
    passed_last: bool,
    passes: u64,
    failures: u64,
}

impl Target {
    /// Records a run of the check `name` of an endpoint such as `readyz`. Neither may be a client's choice.
    pub fn observe_check(self, name: &str, endpoint: &str, passed: bool) {
        let mut checks = CHECKS[self as usize].lock();
        let known = checks.iter().position(|check| check.name == name && check.endpoint == endpoint);
        let index = known.unwrap_or_else(|| {
            let (name, endpoint) = (name.to_owned(), endpoint.to_owned());
            checks.push(Check { name, endpoint, passed_last: passed, passes: 0, failures: 0 });
            checks.len() - 1
        });
        let check = &mut checks[index];
        check.passed_last = passed;
        *(if passed { &mut check.passes } else { &mut check.failures }) += 1;
    }

    /// The body of the component's `/metrics/slis`.
    pub fn render_slis(self) -> String {
        let mut out = Exposition::default();
        process::write_start_time(&mut out);
        let checks = CHECKS[self as usize].lock();
        out.family(
            "kubernetes_healthcheck",
            Type::Gauge,
            "[STABLE] 1 if the last run of a health check passed.",
        );
        for check in checks.iter() {
            out.sample(&[("name", &check.name), ("type", &check.endpoint)], f64::from(check.passed_last));
        }
        out.family(
            "kubernetes_healthchecks_total",
            Type::Counter,
            "[STABLE] Runs of health checks, by result.",
        );
        for check in checks.iter() {
            for (status, count) in [("error", check.failures), ("success", check.passes)] {
                if count > 0 {
                    out.sample(
                        &[("name", &check.name), ("status", status), ("type", &check.endpoint)],
                        count as f64,
                    );
                }
            }
        }
        out.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slis_report_the_last_result_and_counts_per_component() {
        for passed in [true, true, false] {
            Target::Scheduler.observe_check("ping", "livez", passed);
        }
        let text = Target::Scheduler.render_slis();
        let samples: Vec<_> = text.lines().filter(|line| line.starts_with("kubernetes_")).collect();
        let expected = [
            r#"kubernetes_healthcheck{name="ping",type="livez"} 0"#,
            r#"kubernetes_healthchecks_total{name="ping",status="error",type="livez"} 1"#,
            r#"kubernetes_healthchecks_total{name="ping",status="success",type="livez"} 2"#,
        ];
        assert_eq!(samples, expected);
        assert!(text.contains("\nprocess_start_time_seconds "), "{text}");
        assert!(!Target::Kubelet.render_slis().contains("ping"));
    }
}
