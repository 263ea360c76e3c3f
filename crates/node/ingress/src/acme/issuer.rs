//! The loop that keeps each requested Secret's certificate current, one order at a time.
//!
//! Namespaces take turns: a pass makes at most one attempt for each.

use super::ca::Ca;
use super::order::{self, Subject};
use super::records::{History, Records};
use super::secret::{self, Content, Issued};
use super::{Acme, Demand, Error, NAME};
use isopod_api::error_chain::with_causes;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::core::{ObjectReference, Secret};
use isopod_client::{Api, Client, Clock, EventRecorder, EventType, SystemClock};
use isopod_ingress_core::Secret as SecretName;
use isopod_ingress_core::acme::Request;
use isopod_ingress_core::acme::budget::Wait;
use isopod_ingress_core::acme::schedule::{Cause, Failure, renewal};
use isopod_rules::turns::namespace_of;
use jiff::{SignedDuration, Timestamp};
use kube::api::PostParams;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The time for a new port to get its address and rules, and for further changes to arrive.
const SETTLE: Duration = Duration::from_secs(2);
/// The longest sleep, since timers stand still while a machine is suspended.
const SLEEP_MAX: Duration = Duration::from_secs(3600);
/// Bounds on the interval between requests for renewal information, whatever the CA asks.
const ASK_MIN: Duration = Duration::from_secs(60);
const ASK_MAX: Duration = Duration::from_secs(6 * 3600);
/// How often a Secret is read that the cache lacks because of its type.
const RECHECK: Duration = Duration::from_secs(60);
/// How often the issuer looks whether an administrator has deleted the record of failures, while it has any.
const HISTORY_CHECK: Duration = Duration::from_secs(10);
/// After this many outages in a row, the CA may be failing because of `replaces`, so the order goes without.
const OUTAGES_WITH_REPLACES_MAX: u32 = 7;
/// Limit on a message, which quotes the CA.
const MESSAGE_CHARS_MAX: usize = 800;

/// What becomes of a requested Secret.
enum Outcome {
    /// It needs attention again at this time.
    Due(Timestamp),
    /// It is someone else's.
    Foreign,
    Waiting(Wait),
}

/// When to renew the certificate that expires at `not_after`, and when to ask the CA about that.
#[derive(Clone, Copy)]
struct Plan {
    not_after: Timestamp,
    renew_at: Timestamp,
    ask_at: Timestamp,
}

struct Issuer {
    client: Client,
    ca: Ca,
    records: Records,
    events: EventRecorder,
    history: History,
    /// Whether the ConfigMap has all of `history`.
    is_stored: bool,
    /// The namespaces that have had an attempt in this pass.
    served: HashSet<String>,
    plans: HashMap<SecretName, Plan>,
    /// The refusals that were reported, by the object's UID.
    reported: HashSet<(String, String)>,
}

fn after(delay: Duration) -> Timestamp {
    SystemClock.now().saturating_add(delay).unwrap_or(Timestamp::MAX)
}

/// Never returns.
pub(super) async fn run(acme: Acme, node: String, mut wanted: watch::Receiver<Demand>) {
    let records = Records::new(&acme.client);
    let history = loop {
        sleep(SETTLE).await;
        match records.history().await {
            Ok(history) => break history.unwrap_or_default(),
            Err(error) => tracing::warn!(%error, "failed to read the failed ACME orders, retrying"),
        }
    };
    let events = EventRecorder::new(acme.client.clone(), NAME, &node).of(isopod_metrics::Target::Ingress);
    let (ca, client) = (Ca::new(&acme), acme.client);
    let (served, plans, reported) = Default::default();
    let mut issuer =
        Issuer { client, ca, records, events, history, is_stored: true, served, plans, reported };
    loop {
        let current = wanted.borrow_and_update().clone();
        let next = issuer.pass(&current, &wanted).await;
        let pause = Duration::try_from(next.duration_since(SystemClock.now())).unwrap_or_default();
        tokio::select! {
            Ok(()) = wanted.changed() => sleep(SETTLE).await,
            () = sleep(pause) => {}
            () = issuer.history_deleted() => {}
        }
    }
}

impl Issuer {
    /// Returns once the record of failures has been deleted, which ends all pauses.
    async fn history_deleted(&mut self) {
        while !self.history.failures.is_empty() {
            sleep(HISTORY_CHECK).await;
            if !self.is_stored {
                self.store_history().await;
            } else if matches!(self.records.history().await, Ok(None)) {
                return self.history = History::default();
            }
        }
        std::future::pending().await
    }

    /// Does what is due, and returns when more will be.
    async fn pass(&mut self, wanted: &Demand, latest: &watch::Receiver<Demand>) -> Timestamp {
        let (requests, mut next) = (&wanted.requests, after(SLEEP_MAX));
        let mut refusals = requests.refusals.clone();
        self.served.clear();
        for (name, request) in &requests.secrets {
            // Earlier orders take time.
            if latest.borrow().requests.secrets.get(name) != Some(request) {
                continue;
            }
            let cached = wanted.secrets.as_ref().and_then(|secrets| secrets.find(&name.0, &name.1));
            match self.keep(name, request, cached.as_deref()).await {
                Outcome::Due(due) => next = next.min(due),
                Outcome::Waiting(Wait { until, reason }) => {
                    let text = format!("The order for Secret {} waits until {until:.0}: {reason}", name.1);
                    refusals.push((request.object.clone(), text));
                    next = next.min(until);
                }
                Outcome::Foreign => {
                    let text =
                        format!("Secret {} is left as it is: its content was not issued by isopod", name.1);
                    refusals.push((request.object.clone(), text));
                    next = if cached.is_some() { next } else { next.min(after(RECHECK)) };
                }
            }
        }
        self.report(refusals);
        if !self.is_stored {
            self.store_history().await;
        }
        self.plans.retain(|name, _| requests.secrets.contains_key(name));
        let is_wanted = |key: &str| {
            key.split_once('/').is_some_and(|(a, b)| requests.secrets.contains_key(&(a.into(), b.into())))
        };
        for key in self.history.failures.keys().filter(|key| !is_wanted(key)).cloned().collect::<Vec<_>>() {
            self.record(&key, None).await;
            self.forget_order(&key).await;
        }
        next
    }

    fn report(&mut self, refusals: Vec<(ObjectReference, String)>) {
        let reported = std::mem::take(&mut self.reported);
        for (object, text) in refusals {
            let key = (object.uid().to_owned(), text.clone());
            if !reported.contains(&key) {
                self.events.event(object, EventType::Warning, "CertificateNotOrdered", text);
            }
            self.reported.insert(key);
        }
    }

    /// Orders a certificate if one is due.
    async fn keep(&mut self, name: &SecretName, request: &Request, cached: Option<&Secret>) -> Outcome {
        let (key, directory) = (format!("{}/{}", name.0, name.1), self.ca.directory.clone());
        let content = secret::content(cached, &request.hosts, &directory);
        let is_renewal = matches!(content, Content::Current(_));
        let due = self.due(name, content).await;
        if due.is_none_or(|due| due > SystemClock.now()) {
            self.record(&key, None).await;
            return due.map_or(Outcome::Foreign, Outcome::Due);
        }
        let now = SystemClock.now();
        let earlier =
            self.history.failures.get(&key).filter(|failure| failure.concerns(request, &directory)).cloned();
        if let Some(failure) = earlier.as_ref().filter(|failure| failure.retry_at > now) {
            return Outcome::Due(failure.retry_at);
        }
        let last = self.history.failures.get(&key);
        let retry = last.map_or(request.retry, |failure| failure.retry);
        let wait = self.history.budget.wait(&name.0, &directory, &request.hosts, retry != request.retry, now);
        if let Some(wait) = wait.filter(|_| !is_renewal) {
            // For `isopod status`.
            let failure = Failure {
                secret: key.clone(),
                hosts: request.hosts.clone(),
                directory,
                message: wait.reason.to_owned(),
                cause: Cause::Unavailable,
                rejections: earlier.map_or(0, |failure| failure.rejections),
                outages: 0,
                retry_at: wait.until,
                retry,
            };
            self.is_stored &= last == Some(&failure);
            self.history.failures.insert(key, failure);
            return Outcome::Waiting(wait);
        }
        if self.served.contains(&name.0) {
            return Outcome::Due(now);
        }
        let may_replace = earlier.as_ref().is_none_or(|failure| failure.outages < OUTAGES_WITH_REPLACES_MAX);
        let error = match self.issue(name, &key, request, may_replace).await {
            Ok(due) => {
                self.record(&key, None).await;
                return due.map_or(Outcome::Foreign, Outcome::Due);
            }
            Err(error) => error,
        };
        let retry_after = self
            .ca
            .failed(&error)
            .map(|pause| SignedDuration::try_from(pause).unwrap_or(SignedDuration::MAX));
        let (cause, now) = (error.cause(), SystemClock.now());
        if cause == Cause::Rejected {
            self.forget_order(&key).await;
        }
        let failure = Failure {
            secret: key.clone(),
            hosts: request.hosts.clone(),
            directory: self.ca.directory.clone(),
            message: with_causes(&error)
                .chars()
                .filter(|c| !c.is_control())
                .take(MESSAGE_CHARS_MAX)
                .collect(),
            cause,
            rejections: 0,
            outages: 0,
            retry_at: now,
            retry: request.retry,
        };
        let failure = failure.after(earlier.as_ref(), retry_after, now);
        let (retry_at, message) = (failure.retry_at, &failure.message);
        tracing::warn!(secret = key, error = message, %retry_at, "failed to order a certificate");
        let text = format!(
            "Failed to order the certificate of Secret {}, next attempt at {retry_at:.0}: {message}",
            name.1
        );
        self.events.event(request.object.clone(), EventType::Warning, "CertificateFailed", text);
        self.record(&key, Some(failure)).await;
        Outcome::Due(retry_at)
    }

    /// When a Secret needs attention. Asks the CA for renewal information if that is what is due.
    async fn due(&mut self, name: &SecretName, content: Content) -> Option<Timestamp> {
        let Issued { life, id } = match content {
            Content::Foreign => return None,
            Content::Outdated => return Some(Timestamp::MIN),
            Content::Current(issued) => issued,
        };
        let (now, known) =
            (SystemClock.now(), self.plans.get(name).filter(|plan| plan.not_after == life.end));
        let mut plan = known.copied().unwrap_or(Plan {
            not_after: life.end,
            renew_at: renewal(&life, None, 0),
            ask_at: now,
        });
        if plan.ask_at <= now {
            plan.ask_at = after(ASK_MAX);
            if let Some(id) = id {
                let response =
                    async { Ok::<_, Error>(self.ca.account(&self.records).await?.renewal_info(&id).await?) };
                match response.await {
                    Ok((info, interval)) => {
                        let [start, end] = [info.suggested_window.start, info.suggested_window.end]
                            .map(|time| Timestamp::from_second(time.unix_timestamp()).unwrap_or(life.end));
                        let spread = isopod_api::fnv::fnv32a(id.serial.as_bytes()) as u8;
                        plan.renew_at = renewal(&life, Some(start..end), spread);
                        plan.ask_at = after(interval.clamp(ASK_MIN, ASK_MAX));
                    }
                    Err(error) => {
                        self.ca.failed(&error);
                        tracing::debug!(error = with_causes(&error), "failed to get renewal information");
                    }
                }
            }
        }
        self.plans.insert(name.clone(), plan);
        Some(plan.renew_at.min(plan.ask_at))
    }

    async fn issue(
        &mut self,
        name: &SecretName,
        key: &str,
        request: &Request,
        may_replace: bool,
    ) -> Result<Option<Timestamp>, Error> {
        let (secrets, directory) =
            (Api::<Secret>::namespaced(self.client.clone(), &name.0), self.ca.directory.clone());
        let content = |secret: Option<&Secret>| secret::content(secret, &request.hosts, &directory);
        // The cache may be behind, and lacks Secrets of other types.
        let found = secrets.get_opt(&name.1).await?;
        let due = self.due(name, content(found.as_ref())).await;
        if due.is_none_or(|due| due > SystemClock.now()) {
            return Ok(due);
        }
        self.served.insert(name.0.clone());
        let (is_renewal, replaces) = match content(found.as_ref()) {
            Content::Current(issued) => (true, issued.id.filter(|_| may_replace)),
            _ => (false, None),
        };
        let account = self.ca.account(&self.records).await?;
        let failed = self.history.failures.keys().map(String::as_str);
        let supersedes = &Vec::from_iter(failed.filter(|other| namespace_of(other) == name.0));
        let (subject, mut has_ordered) =
            (Subject { secret: key, hosts: &request.hosts, replaces, supersedes }, false);
        let leaf = order::certificate(&account, &self.records, subject, &mut has_ordered).await;
        if has_ordered && !is_renewal {
            self.history.budget.spend(&name.0, &directory, &request.hosts, SystemClock.now());
            self.store_history().await;
        }
        let leaf = leaf?;

        let found = secrets.get_opt(&name.1).await?;
        if matches!(content(found.as_ref()), Content::Foreign) {
            self.forget_order(key).await;
            return Ok(None);
        }
        let exists = found.is_some();
        let new =
            secret::with_certificate(found.unwrap_or_else(|| Secret::named("", &name.1)), &leaf, &directory);
        let (now, params) = (SystemClock.now(), PostParams::default());
        let life = match content(Some(&new)) {
            Content::Current(Issued { life, .. }) if life.end > now => life,
            _ => {
                return Err(Error::Invalid(
                    "the CA issued a certificate for other hosts, or an expired one".to_owned(),
                ));
            }
        };
        match exists {
            true => secrets.replace(&name.1, &params, &new).await?,
            false => secrets.create(&params, &new).await?,
        };
        self.forget_order(key).await;
        let text = format!("Secret {} has a new certificate, valid until {}", name.1, life.end);
        self.events.event(request.object.clone(), EventType::Normal, "CertificateIssued", text);
        // Whatever the CA backdates or suggests, a certificate is not replaced as soon as it is issued.
        let renew_at = renewal(&(now..life.end), None, 0);
        let plan = Plan { not_after: life.end, renew_at, ask_at: after(SLEEP_MAX).min(renew_at) };
        self.plans.insert(name.clone(), plan);
        Ok(Some(plan.ask_at))
    }

    async fn forget_order(&self, key: &str) {
        if let Err(error) = self.records.set_order(key, None, &[]).await {
            tracing::warn!(secret = key, %error, "failed to remove a finished ACME order");
        }
    }

    /// Sets or clears a Secret's failure.
    async fn record(&mut self, key: &str, failure: Option<Failure>) {
        match failure {
            Some(failure) => drop(self.history.failures.insert(key.to_owned(), failure)),
            None if self.history.failures.remove(key).is_none() => return,
            None => {}
        }
        self.store_history().await;
    }

    async fn store_history(&mut self) {
        let stored = self.records.set_history(&self.history).await;
        self.is_stored = stored.is_ok();
        if let Err(error) = stored {
            tracing::warn!(%error, "failed to record the failed ACME orders");
        }
    }
}
