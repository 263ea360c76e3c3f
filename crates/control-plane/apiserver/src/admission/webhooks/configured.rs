//! Compiles and caches admission webhook configurations.
//!
//! As with RBAC, the watch cache revision is compared before each use, which is the only per-request cost when there
//! are no webhooks. An unchanged configuration keeps its connections.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use isopod_api::status::Status;

use super::hook::Hook;
use crate::layers::AdmissionPhase;
use crate::metrics::admission::forget_webhook;
use crate::objects::Objects;
use crate::webhook::WebhookUsers;

const GROUP: &str = "admissionregistration.k8s.io";

/// Loads and caches the mutating or the validating webhooks.
pub(super) struct HookSource {
    objects: Arc<dyn Objects>,
    phase: AdmissionPhase,
    /// The plural of the webhook configurations.
    resource: &'static str,
    users: WebhookUsers,
    known: ArcSwap<CompiledHooks>,
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct CompiledHooks {
    /// The cache revision that they were built from.
    revision: i64,
    /// In call order.
    hooks: Arc<[Arc<Hook>]>,
    /// By name and resourceVersion of the configuration.
    by_configuration: HashMap<(String, String), Vec<Arc<Hook>>>,
}

impl HookSource {
    pub(super) fn new(objects: &Arc<dyn Objects>, phase: AdmissionPhase, users: &WebhookUsers) -> HookSource {
        let known = ArcSwap::from_pointee(CompiledHooks { revision: -1, ..CompiledHooks::default() });
        HookSource {
            objects: Arc::clone(objects),
            phase,
            resource: match phase {
                AdmissionPhase::Mutating => "mutatingwebhookconfigurations",
                AdmissionPhase::Validating => "validatingwebhookconfigurations",
            },
            users: users.clone(),
            known,
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// The current webhooks.
    pub(super) async fn now(&self) -> Result<Arc<[Arc<Hook>]>, Status> {
        let revision = self.objects.revision(GROUP, self.resource).await?;
        let hooks = |known: &CompiledHooks| (known.revision >= revision).then(|| Arc::clone(&known.hooks));
        if let Some(hooks) = hooks(&self.known.load()) {
            return Ok(hooks);
        }
        let _turn = self.turn.lock().await;
        let before = self.known.load_full();
        if let Some(hooks) = hooks(&before) {
            return Ok(hooks);
        }
        let mut known = CompiledHooks { revision, ..CompiledHooks::default() };
        let mut all = Vec::new();
        // Objects come in the order of their names.
        for configuration in self.objects.list(GROUP, self.resource, "").await? {
            let text = |key: &str| configuration["metadata"][key].as_str().unwrap_or_default().to_owned();
            let key = (text("name"), text("resourceVersion"));
            let hooks = match before.by_configuration.get(&key) {
                Some(hooks) => hooks.clone(),
                None => Hook::all(&configuration, &self.users),
            };
            all.extend(hooks.iter().cloned());
            known.by_configuration.insert(key, hooks);
        }
        for gone in before.hooks.iter().filter(|old| all.iter().all(|hook| hook.name != old.name)) {
            forget_webhook(&gone.name, self.phase);
        }
        known.hooks = all.into();
        let hooks = Arc::clone(&known.hooks);
        self.known.store(Arc::new(known));
        Ok(hooks)
    }
}
