//! Creates the objects of a namespace again, and gives them back their owners and field managers.
//!
//! A create makes its sender the manager of all fields, so the saved managers are patched in afterwards. Until then an
//! object has the manager [`MANAGER`], by which an interrupted restore knows what it has yet to finish.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use isopod_api::names::url_segment;
use isopod_api::view::View;
use isopod_api::view::apps::{StatefulSet, StatefulSetStatus};
use isopod_api::view::core::{
    PersistentVolumeClaim, PersistentVolumeClaimPhase, PersistentVolumeClaimSpec, ResourceQuota, Service,
    ServiceAccount,
};
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_api::view::networking::Ingress;
use isopod_api::{Value, json};
use isopod_cli::output::format_error;
use isopod_client::api_error::has_code;
use isopod_installation::process::pause;

use crate::objects::{Line, collection, get, header, request};
use crate::sanitize::{self, Rank};

const MANAGER: &str = "isopod-restore";
/// How long a controller may take to see a new object.
const CONTROLLER_TIME_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(50);
/// A controller that has read the old status writes it back within this time.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// An object of the backup, and what is created for it.
pub(super) struct Prepared<'a> {
    pub(super) line: &'a Line,
    pub(super) object: Value,
}

impl Prepared<'_> {
    fn name(&self) -> &str {
        self.object.metadata().name()
    }

    pub(super) fn label(&self) -> String {
        format!("{} {}", header(&self.object).kind(), self.name().escape_debug())
    }

    pub(super) fn collection(&self) -> String {
        collection(
            header(&self.object).api_version(),
            self.object.metadata().field(ObjectMeta::NAMESPACE).get(),
            &self.line.resource,
        )
    }

    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.collection(), url_segment(self.name()))
    }
}

pub(super) struct Recreation<'a> {
    pub(super) api: &'a isopod_client::Client,
    /// The new volume of each claim; `None` for one that had no files.
    pub(super) volumes: &'a BTreeMap<String, Option<String>>,
}

#[derive(Default)]
pub(super) struct Tally {
    pub(super) created: usize,
    pub(super) kept: usize,
    pub(super) refused: usize,
}

/// Creates an object, whose [managers](set_managers) are yet to be set.
pub(super) fn create(
    api: &isopod_client::Client,
    collection: &str,
    object: &Value,
) -> Result<Value, kube::Error> {
    request(api, "POST", &format!("{collection}?fieldManager={MANAGER}"), object)
}

fn patch(api: &isopod_client::Client, path: &str, patch: &Value) -> Result<()> {
    match request(api, "PATCH", &format!("{path}?fieldManager={MANAGER}"), patch) {
        // A policy that is newer than the object forbids any change to it.
        Err(kube::Error::Api(status)) if [400, 403, 422].contains(&status.code) => {
            eprintln!(
                "warning: {path} lacks its owners or field managers: {}",
                status.message.escape_debug()
            );
            Ok(())
        }
        Err(error) if !has_code(&error, 404) => Err(error).context(format!("failed to patch {path}")),
        _ => Ok(()),
    }
}

/// Gives an object the field managers of the saved one, if that has any. `uids` has the new UIDs of its owners.
pub(super) fn set_managers(
    api: &isopod_client::Client,
    path: &str,
    saved: &Value,
    uids: &HashMap<&str, String>,
) -> Result<()> {
    let managers = saved.metadata().managed_fields();
    if managers.is_empty() {
        return Ok(());
    }
    let owners =
        saved.metadata().owner_references().iter().filter_map(|owner| uids.get_key_value(owner.uid()));
    let managers =
        owners.fold(managers.json().to_string(), |managers, (old, new)| managers.replace(old, new));
    patch(api, path, &json!({"metadata": {"managedFields": managers.parse::<Value>()?}}))
}

/// Whether a ServiceAccount is as its controller creates it.
fn is_blank(account: &ServiceAccount) -> bool {
    !(account.secrets().is_set()
        || account.image_pull_secrets().is_set()
        || account.automount_service_account_token().is_some()
        || account.metadata().labels().is_set()
        || account.metadata().annotations().is_set())
}

/// The volume that a claim names.
pub(super) fn volume_name(claim: &Value) -> &str {
    PersistentVolumeClaim::of(claim).spec().volume_name()
}

impl Recreation<'_> {
    /// `all` is in the order of [`sanitize::rank`].
    pub(super) fn run(&self, all: &mut [Prepared<'_>]) -> Result<Tally> {
        let (mut tally, mut uids, mut unfinished) = (Tally::default(), HashMap::new(), Vec::new());
        for prepared in all.iter_mut() {
            if let Some(volume) = self.volume_of(prepared) {
                PersistentVolumeClaim::of_mut(&mut prepared.object)
                    .spec_mut()
                    .set(PersistentVolumeClaimSpec::VOLUME_NAME, volume);
            }
        }
        // Objects of an earlier run from a backup without managers, which are marked for good.
        let mut unmanaged = Vec::new();
        let (mut quotas, mut claims) = (Vec::<&Prepared<'_>>::new(), Vec::<&Prepared<'_>>::new());
        let (mut recent_hosts, mut refused, mut created) = (Vec::new(), HashSet::new(), HashSet::new());
        for prepared in &*all {
            if sanitize::kind(prepared.line) == ("", "limitranges") {
                // A claim that is older than a limit could no longer be bound.
                claims.drain(..).try_for_each(|claim| {
                    self.await_status(claim, "bound", |claim: &PersistentVolumeClaim| {
                        claim.status().phase() == PersistentVolumeClaimPhase::Bound
                    })
                })?;
            }
            if sanitize::rank(prepared.line) > Rank::Limits {
                // A quota limits nothing until its controller has counted the usage.
                quotas.drain(..).try_for_each(|quota| {
                    self.await_status(quota, "in force", |quota: &ResourceQuota| {
                        quota.status().hard().is_set()
                    })
                })?;
            }
            if sanitize::kind(prepared.line) == ("networking.k8s.io", "ingresses") {
                let hosts: Vec<&str> =
                    Ingress::of(&prepared.object).spec().rules().iter().map(|rule| rule.host()).collect();
                // The oldest Ingress of a host wins a conflict, and ages are in seconds.
                if hosts.iter().any(|host| recent_hosts.contains(host)) {
                    pause(Duration::from_secs(1));
                    recent_hosts.clear();
                }
                recent_hosts.extend(hosts);
            }
            let (object, is_created) = match self.ensure(prepared)? {
                Ok(ensured) => ensured,
                // Its controller would create it with an empty volume.
                Err(error) if self.volume_of(prepared).is_some() => {
                    return Err(error).context(format!("failed to create {}", prepared.label()));
                }
                Err(error) => {
                    eprintln!("failed to create {}: {}", prepared.label(), format_error(&error.into()));
                    tally.refused += 1;
                    refused.insert(prepared.line.object.metadata().uid());
                    continue;
                }
            };
            let saved = prepared.line.object.metadata();
            uids.insert(saved.uid(), object.metadata().uid().to_owned());
            *if is_created { &mut tally.created } else { &mut tally.kept } += 1;
            created.extend(is_created.then_some(saved.uid()));
            let has_managers = !saved.managed_fields().is_empty();
            let is_marked = object.metadata().managed_fields().iter().any(|entry| entry.manager() == MANAGER);
            if is_marked && !is_created && !has_managers {
                unmanaged.push(prepared);
            }
            if is_created || has_managers && is_marked {
                let has_limits = !ResourceQuota::of(&prepared.object).spec().hard().is_empty();
                quotas.extend(
                    (has_limits && sanitize::kind(prepared.line) == ("", "resourcequotas"))
                        .then_some(prepared),
                );
                claims.extend(self.volume_of(prepared).flatten().map(|_| prepared));
                match saved.owner_references().as_slice() {
                    [] => self.finish(prepared, &uids)?,
                    _ => unfinished.push(prepared),
                }
            }
        }
        let has_owner = |prepared: &Prepared<'_>, uids: &HashSet<&str>| {
            prepared.line.object.metadata().owner_references().iter().any(|owner| uids.contains(owner.uid()))
        };
        unmanaged.retain(|prepared| has_owner(prepared, &created));
        for prepared in unfinished.into_iter().chain(unmanaged) {
            match has_owner(prepared, &refused) {
                // It stays marked for the run that creates that owner.
                true => self.set_owners(prepared, &uids)?,
                false => self.finish(prepared, &uids)?,
            }
        }
        Ok(tally)
    }

    fn volume_of(&self, prepared: &Prepared<'_>) -> Option<Option<String>> {
        self.volumes.get(prepared.name()).filter(|_| sanitize::is_claim(prepared.line)).cloned()
    }

    /// The object and whether it was created, or the API server's refusal.
    fn ensure(&self, prepared: &Prepared<'_>) -> Result<Result<(Value, bool), kube::Error>> {
        let (api, object, kind, name) =
            (self.api, &prepared.object, sanitize::kind(prepared.line), prepared.name());
        let found = match get(api, &prepared.path())? {
            Some(found) => found,
            None => match self.create(prepared) {
                // A controller was quicker.
                Err(error) if has_code(&error, 409) => match get(api, &prepared.path())? {
                    Some(found) => found,
                    None => return Ok(Err(error)),
                },
                created => return Ok(created.map(|object| (object, true))),
            },
        };
        if kind == ("", "serviceaccounts") && is_blank(found.view()) && !is_blank(object.view()) {
            return Ok(request(api, "PATCH", &prepared.path(), object).map(|object| (object, true)));
        }
        if let Some(Some(volume)) =
            self.volume_of(prepared).filter(|_| volume_name(&found) != volume_name(object))
        {
            bail!("claim {name} was created meanwhile, and may not have the restored volume {volume}");
        }
        Ok(Ok((found, false)))
    }

    /// A Service gets other addresses and ports if its own are not to be had.
    fn create(&self, prepared: &Prepared<'_>) -> Result<Value, kube::Error> {
        let (collection, mut object) = (prepared.collection(), prepared.object.clone());
        if sanitize::is_claim(prepared.line)
            && self.volume_of(prepared).is_none()
            && !volume_name(&object).is_empty()
        {
            let volume = volume_name(&object).escape_debug();
            eprintln!(
                "warning: the backup has no files of {}, which waits for the PersistentVolume {volume}",
                prepared.label()
            );
        }
        loop {
            let (created, refused) = (create(self.api, &collection, &object), object.clone());
            match &created {
                Err(kube::Error::Api(status))
                    if status.code == 422 && sanitize::kind(prepared.line) == ("", "services") =>
                {
                    if let Some(spec) = Service::of_mut(&mut object).field_mut(Service::SPEC) {
                        if status.message.contains("clusterIP") && spec.cluster_ip() != "None" {
                            sanitize::release_cluster_ips(spec);
                        } else if status.message.contains("odePort") {
                            sanitize::release_node_ports(spec);
                        }
                    }
                    if object == refused {
                        return created;
                    }
                    eprintln!(
                        "warning: {} gets another address or port: {}",
                        prepared.label(),
                        status.message.escape_debug()
                    );
                }
                _ => return created,
            }
        }
    }

    fn await_status<T: View>(
        &self,
        prepared: &Prepared<'_>,
        state: &str,
        is_reached: fn(&T) -> bool,
    ) -> Result<()> {
        let begun = Instant::now();
        while get(self.api, &prepared.path())?.is_some_and(|found| !is_reached(found.view())) {
            if begun.elapsed() > CONTROLLER_TIME_MAX {
                eprintln!(
                    "warning: {} is not {state} yet: is the controller manager running?",
                    prepared.label()
                );
                break;
            }
            pause(POLL);
        }
        Ok(())
    }

    fn set_owners(&self, prepared: &Prepared<'_>, uids: &HashMap<&str, String>) -> Result<()> {
        let (path, saved) = (prepared.path(), &prepared.line.object);
        let renewed =
            |owner: &OwnerReference| Some(owner.clone().with(OwnerReference::UID, uids.get(owner.uid())?));
        let owners: Vec<_> = saved.metadata().owner_references().iter().filter_map(renewed).collect();
        if !owners.is_empty() {
            patch(self.api, &path, &json!({"metadata": {"ownerReferences": owners}}))?;
        }
        Ok(())
    }

    fn finish(&self, prepared: &Prepared<'_>, uids: &HashMap<&str, String>) -> Result<()> {
        let (path, saved) = (prepared.path(), &prepared.line.object);
        self.set_owners(prepared, uids)?;
        let status = StatefulSet::of(saved).status();
        let current = status.current_revision();
        if sanitize::kind(prepared.line) == ("apps", "statefulsets")
            && !current.is_empty()
            && current != status.update_revision()
        {
            self.set_current_revision(&path, current)?;
        }
        set_managers(self.api, &path, saved, uids)
    }

    /// Only its status says which revision a StatefulSet gives the pods below its partition.
    fn set_current_revision(&self, path: &str, revision: &str) -> Result<()> {
        let (begun, mut patched) = (Instant::now(), Instant::now());
        while let Some(set) = get(self.api, path)?.filter(|_| begun.elapsed() < CONTROLLER_TIME_MAX) {
            let set = StatefulSet::of(&set);
            let status = set.status();
            // The controller has finished the update.
            if status.has(StatefulSetStatus::UPDATED_REPLICAS)
                && Some(status.updated_replicas()) == set.spec().replicas()
            {
                break;
            }
            if status.current_revision() != revision {
                patch(
                    self.api,
                    &format!("{path}/status"),
                    &json!({"status": {"currentRevision": revision}}),
                )?;
                patched = Instant::now();
            } else if status.has(StatefulSetStatus::OBSERVED_GENERATION) && patched.elapsed() > SETTLE_TIME {
                break;
            }
            pause(POLL);
        }
        Ok(())
    }
}
