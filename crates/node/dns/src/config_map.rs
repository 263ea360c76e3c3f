//! Follows the ConfigMap `kube-system/isopod-dns`, which holds the [rules](crate::rules).
//!
//! Every node logs the lines that it skips. Only servers also record an event, so that a typo does not cause one per
//! node.

use crate::config::Config;
use crate::resolve::Resolver;
use crate::rules::{RuleSettings, Rules, SkippedRule};
use hickory_proto::rr::Name;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::ConfigMap;
use isopod_client::{Client, EventRecorder, EventType, Watch, object_reference};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "isopod-dns";

/// Longest wait for the rules before queries are answered.
const FIRST_READ_MAX: Duration = Duration::from_secs(2);

/// Limits on a report, since the ConfigMap may hold a megabyte of anything.
const REPORTED_RULES_MAX: usize = 5;
const REPORTED_CHARS_MAX: usize = 180;

/// Gives a resolver the current rules.
pub(crate) struct RuleWatch {
    watch: Watch<ConfigMap>,
    settings: RuleSettings,
    resolver: Arc<Resolver>,
    recorder: Option<EventRecorder>,
    /// The resource version that is in effect, empty without a ConfigMap.
    version: String,
}

impl RuleWatch {
    /// For the server that listens `at` these addresses.
    pub(crate) fn new(
        config: &Config,
        client: Client,
        domain: Name,
        at: &[SocketAddr],
        resolver: Arc<Resolver>,
    ) -> Self {
        let own = at.iter().copied().chain(config.service_ip.map(|ip| SocketAddr::new(ip, 53))).collect();
        Self {
            recorder: config.publish.then(|| {
                EventRecorder::new(client.clone(), NAME, &config.node_name).of(isopod_metrics::Target::Dns)
            }),
            watch: Watch::object(client, Some(NAMESPACE), NAME),
            settings: RuleSettings { domain, own, ttl: config.ttl_seconds },
            resolver,
            version: String::new(),
        }
    }

    /// Reads the rules once, so that no name of a stub domain is sent to other nameservers at startup. A failure does not
    /// hold up DNS: the servers of an older release do not let nodes read the ConfigMap.
    pub(crate) async fn read_first(&mut self) {
        let _ = tokio::time::timeout(FIRST_READ_MAX, self.next()).await;
    }

    /// Never returns.
    pub(crate) async fn follow(mut self) {
        loop {
            self.next().await;
        }
    }

    async fn next(&mut self) {
        // The watch logs its failures and retries. The last rules stay in effect meanwhile.
        let Ok(state) = self.watch.state().await else { return };
        let config_map = state.unwrap_or_default();
        if config_map.resource_version() == self.version {
            return;
        }
        config_map.resource_version().clone_into(&mut self.version);
        let mut data = config_map.data().to_map();
        // kubectl puts a file there if one of its comments is not UTF-8.
        for (key, bytes) in config_map.binary_data().iter() {
            data.insert(key.to_owned(), String::from_utf8_lossy(&bytes.decode()).into_owned());
        }
        let (rules, skipped) = Rules::parse(&data, &self.settings);
        let [stub_domains, hosts, rewrites] = rules.counts();
        self.resolver.set_rules(rules);
        tracing::info!(
            stub_domains,
            hosts,
            rewrites,
            "applied the DNS rules of ConfigMap {NAMESPACE}/{NAME}"
        );
        if skipped.is_empty() {
            return;
        }
        let message = report(&skipped);
        tracing::warn!("ConfigMap {NAMESPACE}/{NAME}: {message}");
        if let Some(recorder) = &self.recorder {
            recorder.event(object_reference(&config_map), EventType::Warning, "InvalidDNSRule", message);
        }
    }
}

fn report(skipped: &[SkippedRule]) -> String {
    let clip = |rule: &SkippedRule| rule.to_string().chars().take(REPORTED_CHARS_MAX).collect::<String>();
    let mut parts: Vec<String> = skipped.iter().take(REPORTED_RULES_MAX).map(clip).collect();
    if skipped.len() > parts.len() {
        parts.push(format!("and {} more", skipped.len() - parts.len()));
    }
    format!("skipped {}", parts.join("; "))
}
