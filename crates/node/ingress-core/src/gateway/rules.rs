//! Parses the rules of HTTPRoutes and GRPCRoutes.

use super::backends::{Backends, weight};
use super::filters::{self, Filters};
use super::matches::{EXPRESSIONS_MAX, expressions, matches};
use crate::access::Access;
use crate::error::RuleError;
use crate::guard::{Coverage, Guard, Rank};
use crate::hosts::Pattern;
use crate::item::{Kind, Precedence, non_empty};
use crate::matching::Conditions;
use crate::policy::Retry;
use crate::routes::{Path, Route, Routes};
use crate::rule::{Action, Rule, Split, Target};
use isopod_api::view::View as _;
use isopod_api::view::gateway::{self, RouteRule};
use std::sync::Arc;
use std::time::Duration;

/// The most retries of a request, which multiply the load that one client can put on a backend.
const RETRIES_MAX: u32 = 10;

/// The alternative matches of a rule.
type RuleMatches = Vec<(Path, Arc<Conditions>)>;

/// The rules of a route, parsed once for all listeners of a Gateway.
#[derive(Default)]
pub(super) struct ParsedRules {
    rules: Vec<(RuleMatches, Arc<Rule>)>,
    /// The requests of rules whose access restriction is not supported.
    denied: Vec<(Coverage, Arc<Conditions>)>,
    /// Messages about unsupported features.
    pub(super) faults: Vec<String>,
    /// Whether at least one rule is valid.
    pub(super) works: bool,
}

fn duration(text: &str) -> Option<Duration> {
    isopod_api::duration::parse(non_empty(text)?).ok()
}

fn retry(spec: &gateway::Retry) -> Result<Retry, RuleError> {
    let attempts = u32::try_from(spec.attempts().unwrap_or(1)).ok().filter(|n| *n <= RETRIES_MAX);
    Ok(Retry {
        codes: spec.codes().iter().filter_map(|code| code.try_into().ok()).collect(),
        attempts: attempts.ok_or(RuleError::TooManyRetries { max: RETRIES_MAX })?,
        backoff: duration(spec.backoff()).unwrap_or_default(),
    })
}

impl ParsedRules {
    /// A route that no listener accepts only gets a status, so its matches are not compiled.
    pub(super) fn new(backends: &mut Backends<'_, '_>, is_attached: bool) -> Self {
        let rules = backends.route.route_spec().rules();
        let mut parsed = Self { works: rules.is_empty(), ..Self::default() };
        let mut regexes = 0;
        for (number, spec) in rules.iter().enumerate() {
            let fault = |error: RuleError| format!("rules[{number}]: {error}");
            regexes += expressions(spec.matches().json());
            let ways = match () {
                () if !is_attached => Ok(Vec::new()),
                () if regexes > EXPRESSIONS_MAX => Err(RuleError::TooManyRegexes { max: EXPRESSIONS_MAX }),
                () => matches(backends.kind, spec),
            };
            let annotation = backends.access_annotation(spec);
            let is_restricted = annotation.is_some() || filters::may_restrict(spec);
            let ways: RuleMatches = match ways {
                Ok(ways) => ways.into_iter().map(|(path, conditions)| (path, Arc::new(conditions))).collect(),
                Err(error) => {
                    // There is no telling which requests the rule was to protect.
                    parsed.denied.extend(is_restricted.then(|| (Coverage::all(Rank::Regex), Arc::default())));
                    parsed.faults.push(fault(error));
                    continue;
                }
            };
            if is_restricted {
                parsed
                    .denied
                    .extend(ways.iter().map(|(path, conditions)| (Coverage::of(path), conditions.clone())));
            }
            let rule = parsed.rule(spec, backends);
            let rule = annotation.map_or(rule, |key| Err(RuleError::AccessAnnotation(key)));
            parsed.works |= rule.is_ok();
            let rule = rule.unwrap_or_else(|error| {
                parsed.faults.push(fault(error));
                Rule::new(Action::Fail)
            });
            parsed.rules.push((ways, Arc::new(rule)));
        }
        parsed
    }

    fn rule(&mut self, spec: &RouteRule, backends: &mut Backends<'_, '_>) -> Result<Rule, RuleError> {
        let mut split = Split::default();
        for reference in spec.backend_refs() {
            let backend = backends.resolve(reference);
            let target =
                Filters::parse(reference.filters(), backends).map(|filters| filters.into_target(backend));
            let target = target.unwrap_or_else(|error| {
                self.faults.push(format!("a backend: {error}"));
                Target::default()
            });
            split.add(weight(reference), target);
        }
        let mut rule = Filters::parse(spec.filters(), backends)?.into_rule(split);
        rule.request_timeout = match backends.kind {
            // It has no `timeouts`, and a call carries its own deadline.
            Kind::GrpcRoute => Some(Duration::ZERO),
            _ => duration(spec.timeouts().request()),
        };
        rule.attempt_timeout = duration(spec.timeouts().backend_request());
        rule.retry = spec.retry().if_set().map(retry).transpose()?.map(Arc::new);
        Ok(rule)
    }

    /// The first path that a guest of this age loses on a host.
    pub(super) fn lost_path(&self, routes: &Routes, host: &Pattern, age: &Precedence) -> Option<&str> {
        let mut paths = self.rules.iter().flat_map(|(ways, _)| ways).map(|(path, _)| path.literal());
        paths
            .find(|path| routes.is_taken(host, path, age))
            .map(|path| if path.is_empty() { "/" } else { path })
    }

    /// Adds the rules for a host. The restrictions of a route that does not work are added too, since its requests
    /// would otherwise go to other routes.
    pub(super) fn add_to(&self, routes: &mut Routes, host: &Pattern, age: &Precedence, is_guest: bool) {
        for (coverage, conditions) in self.denied.iter().cloned() {
            let access = Arc::new(Access::Denied);
            routes.add_guard(
                host,
                Guard { coverage, conditions, owner: age.clone(), of_ingress: false, access },
            );
        }
        for (number, (ways, rule)) in self.rules.iter().enumerate().filter(|_| self.works) {
            for (path, conditions) in ways {
                routes.add(
                    host,
                    path.clone(),
                    Route::new(conditions.clone(), age.clone(), number, rule.clone()).guest(is_guest),
                );
            }
        }
    }
}
