//! Watches the Gateway API kinds that are installed, and follows their CRDs as they are added, upgraded and removed.

use crate::watches::{Watcher, Watches, resource, resource_of};
use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::view::apiextensions::CustomResourceDefinition;
use isopod_api::view::core::Namespace;
use isopod_api::view::meta::PartialObjectMetadata;
use isopod_api::view::{AnyObject, View};
use isopod_client::{Change, Informer, Scope};
use kube::core::ApiResource;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const GROUP: &str = "gateway.networking.k8s.io";
/// The plural of each kind, with the versions to try in order of preference.
const KINDS: [(&str, &[&str]); 10] = [
    ("gatewayclasses", &["v1", "v1beta1"]),
    ("gateways", &["v1", "v1beta1"]),
    ("listenersets", &["v1"]),
    ("httproutes", &["v1", "v1beta1"]),
    ("grpcroutes", &["v1"]),
    ("tlsroutes", &["v1", "v1alpha3", "v1alpha2"]),
    ("tcproutes", &["v1", "v1alpha2"]),
    ("udproutes", &["v1", "v1alpha2"]),
    ("backendtlspolicies", &["v1", "v1alpha3"]),
    ("referencegrants", &["v1", "v1beta1"]),
];
/// How long after a change of the CRDs a kind may still appear in discovery. After that, none of its versions is usable.
const INSTALL_TIME_MAX: Duration = Duration::from_secs(30);

/// A resource and its objects.
pub(crate) type WatchedKind = (ApiResource, Informer<AnyObject>);

/// The watches that run while the Gateway API is installed.
pub(crate) struct GatewayApi {
    watcher: Watcher,
    _watches: Watches,
    definitions: Informer<PartialObjectMetadata>,
    namespaces: Informer<PartialObjectMetadata>,
    /// By plural.
    kinds: BTreeMap<&'static str, (WatchedKind, Watches)>,
    /// The resourceVersion of each installed CRD, and when they last changed.
    installed: (BTreeMap<&'static str, String>, Instant),
    /// Whether `kinds` matches `installed`.
    is_discovered: bool,
}

impl GatewayApi {
    pub(crate) fn new(watcher: &Watcher) -> Self {
        let watches = watcher.watches();
        let definitions =
            watches.informers.metadata(&resource_of::<CustomResourceDefinition>(), Scope::default());
        let definitions = watches.follow(definitions, |change| change.key().name().ends_with(GROUP));
        let namespaces = watches.informers.metadata(&resource_of::<Namespace>(), Scope::default());
        let namespaces = watches.follow(namespaces, |change| match change {
            Change::Updated { old, new } => old.metadata().labels() != new.metadata().labels(),
            _ => true,
        });
        Self {
            watcher: watcher.clone(),
            _watches: watches,
            definitions,
            namespaces,
            kinds: BTreeMap::new(),
            installed: (BTreeMap::new(), Instant::now()),
            is_discovered: false,
        }
    }

    /// Watches the kinds that are installed. Returns whether one is still expected to appear.
    pub(crate) async fn follow(&mut self) -> Result<bool, kube::Error> {
        if !self.definitions.has_synced() {
            return Ok(false);
        }
        let version = |plural| self.definitions.store().find("", &format!("{plural}.{GROUP}"));
        let installed: BTreeMap<_, _> = KINDS
            .iter()
            .filter_map(|(plural, _)| Some((*plural, version(*plural)?.resource_version().to_owned())))
            .collect();
        if installed != self.installed.0 {
            (self.installed, self.is_discovered) = ((installed, Instant::now()), false);
        }
        if !self.is_discovered {
            self.discover().await?;
            let (installed, since) = &self.installed;
            self.is_discovered = self.kinds.len() == installed.len() || since.elapsed() > INSTALL_TIME_MAX;
        }
        Ok(!self.is_discovered)
    }

    async fn discover(&mut self) -> Result<(), kube::Error> {
        self.kinds.retain(|plural, _| self.installed.0.contains_key(plural));
        let mut served = BTreeMap::new();
        for (plural, versions) in
            KINDS.into_iter().filter(|(plural, _)| self.installed.0.contains_key(plural))
        {
            for version in versions {
                if !served.contains_key(version) {
                    let resources = match self
                        .watcher
                        .client
                        .list_api_group_resources(&format!("{GROUP}/{version}"))
                        .await
                    {
                        Ok(list) => list.resources,
                        Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
                        Err(error) => return Err(error),
                    };
                    served.insert(*version, resources);
                }
                let Some(found) = served[version].iter().find(|found| found.name == plural) else { continue };
                if self.kinds.get(plural).is_none_or(|((known, _), _)| known.version != *version) {
                    let (resource, watches) =
                        (resource(GROUP, version, &found.kind, plural), self.watcher.watches());
                    let informer = watches.objects(&resource);
                    self.kinds.insert(plural, ((resource, informer), watches));
                }
                break;
            }
        }
        Ok(())
    }

    /// Whether the CRDs have been read, and all objects of the kinds that are watched.
    pub(crate) fn has_synced(&self) -> bool {
        !self.installed.0.is_empty()
            && self.namespaces.has_synced()
            && self.kinds.values().all(|((_, informer), _)| informer.has_synced())
    }

    /// A kind by its plural, if it is installed.
    pub(crate) fn kind(&self, plural: &str) -> Option<&WatchedKind> {
        self.kinds.get(plural).map(|(kind, _)| kind)
    }

    /// The objects of each kind, by its plural.
    pub(crate) fn objects(&self) -> BTreeMap<&'static str, Vec<Value>> {
        let values = |informer: &Informer<AnyObject>| {
            informer.store().list().iter().map(|object| object.json().clone()).collect()
        };
        self.kinds.iter().map(|(plural, ((_, informer), _))| (*plural, values(informer))).collect()
    }

    pub(crate) fn namespace_labels(&self, name: &str) -> Option<BTreeMap<String, String>> {
        Some(self.namespaces.store().find("", name)?.metadata().labels().to_map())
    }
}
