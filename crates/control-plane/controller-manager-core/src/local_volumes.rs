//! The built-in local volume provisioner: node directories as storage for clusters without a CSI driver.
//!
//! The node's kubelet creates the directory when the first pod mounts it, and removes it after the volume is released.
//! The PersistentVolume records that the directory was created, so that a lost one is never replaced by an empty one.
//! Each volume is a `local` PersistentVolume tied to its node, or to the nodes that share the [path](paths) of its class.

pub mod paths;
pub mod reclaim;

use std::sync::Arc;

use isopod_api::json;
use isopod_api::keys::{DIRECTORY, DIRECTORY_CREATED, LOCAL_PROVISIONER};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::local_directory::DirectoryState;
use isopod_api::view::View;
use isopod_api::view::core::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeMode, PersistentVolumeReclaimPolicy,
    PersistentVolumeSpec, Pod,
};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::storage::{StorageClass, VolumeBindingMode};
use isopod_rules::local_volumes::{ClassPath, VolumeRoot};
use isopod_rules::messages::INVALID_CLASS;
use isopod_rules::volumes::{PROVISIONED_BY, SELECTED_NODE, choose, waits_for_pod};

use crate::meta::{reference, set_annotation};
use crate::plan::{Action, Event, PatchKind, Plan, Tail, Target, Tolerate, Write};
use crate::storage_protection::claims_of;
use crate::volume_binding::PROVISIONER;

/// The API group of VolumeSnapshots.
pub const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";

/// The default StorageClass, which every new cluster has.
pub fn class() -> StorageClass {
    let mut class = StorageClass::named("", "local")
        .with(StorageClass::PROVISIONER, LOCAL_PROVISIONER)
        .with(StorageClass::RECLAIM_POLICY, PersistentVolumeReclaimPolicy::Delete)
        .with(StorageClass::VOLUME_BINDING_MODE, VolumeBindingMode::WaitForFirstConsumer)
        .with(StorageClass::ALLOW_VOLUME_EXPANSION, true);
    set_annotation(class.metadata_mut(), "storageclass.kubernetes.io/is-default-class", "true");
    class
}

/// Creates the StorageClass unless `there` is one. If it leaves `allowVolumeExpansion` unset, sets it to `true`;
/// an explicit `false` is kept.
pub fn ensure_class(there: Option<&StorageClass>) -> Plan {
    let mut plan = Plan::nothing();
    let exists = Tolerate { already_exists: true, ..Tolerate::default() };
    match there {
        None => plan.push(Action::create(&class()).tolerating(exists)),
        Some(old) if old.provisioner() == LOCAL_PROVISIONER && old.allow_volume_expansion().is_none() => {
            let patch = json!({"allowVolumeExpansion": true});
            plan.push(Action::patch(Target::of(old), PatchKind::Merge, patch));
        }
        Some(_) => {}
    }
    plan
}

/// Hands the claim back to the scheduler: no volume is provisioned on the node that it selected.
pub fn decline(claim: &PersistentVolumeClaim) -> Action {
    let patch = json!({"metadata": {"uid": claim.uid(), "annotations": {SELECTED_NODE: null}}});
    Action::patch(Target::of(claim), PatchKind::Merge, patch)
}

/// Whether a PVC is waiting for this provisioner.
pub fn is_asked(claim: &PersistentVolumeClaim) -> bool {
    let bound = claim.spec().volume_name();
    claim.annotations().get(PROVISIONER).is_some_and(|name| name == LOCAL_PROVISIONER)
        && bound.is_empty()
        && !claim.deleting()
}

/// What a new volume is a copy of, in the namespace of its claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataSource<'a> {
    /// The claim of this name.
    Claim(&'a str),
    /// The VolumeSnapshot of this name.
    Snapshot(&'a str),
}

impl<'a> DataSource<'a> {
    /// The API server mirrors `dataSourceRef` here, unless that names another namespace.
    pub fn of(claim: &'a PersistentVolumeClaim) -> Option<Self> {
        let source = claim.spec().data_source().if_set()?;
        match (source.api_group().unwrap_or_default(), source.kind()) {
            ("", "PersistentVolumeClaim") => Some(Self::Claim(source.name())),
            (SNAPSHOT_GROUP, "VolumeSnapshot") => Some(Self::Snapshot(source.name())),
            _ => None,
        }
    }
}

/// The name of the volume that is provisioned for a claim.
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.uid())
}

/// The field of a claim that a directory cannot satisfy, and why.
fn refusal(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let spec = claim.spec().if_set()?;
    if spec.selector().is_set() {
        Some(
            "spec.selector is not supported for dynamic provisioning: waiting for a matching PersistentVolume",
        )
    } else if spec.volume_mode() == PersistentVolumeMode::Block {
        Some("spec.volumeMode Block is not supported: a local volume is a directory, not a block device")
    } else if (spec.data_source().is_set() || spec.data_source_ref().is_set())
        && DataSource::of(claim).is_none()
    {
        Some(
            "spec.dataSource and spec.dataSourceRef must name a PersistentVolumeClaim or a VolumeSnapshot of this namespace",
        )
    } else if spec.volume_attributes_class_name().is_some_and(|name| !name.is_empty()) {
        Some("spec.volumeAttributesClassName is not supported: a local volume has no attributes")
    } else {
        None
    }
}

/// Repeats the refusal of a PVC on its unscheduled pods, which get no event while the scheduler waits for the volume.
/// `plan` is that of [`provision`], and `pods` is called only if the PVC is refused.
pub fn warn_pods(plan: &mut Plan, claim: &PersistentVolumeClaim, pods: impl FnOnce() -> Vec<Arc<Pod>>) {
    // With an action, the claim goes back to the scheduler for an existing volume.
    let is_stuck = claim.annotations().contains_key(SELECTED_NODE) && plan.actions().next().is_none();
    let Some(why) = refusal(claim).filter(|_| is_stuck) else { return };
    let name = claim.name();
    for pod in pods() {
        let is_waiting = pod.namespace() == claim.namespace() && pod.spec().node_name().is_empty();
        if is_waiting && claims_of(&pod).iter().any(|used| used == name) {
            let text = format!("PersistentVolumeClaim {name} gets no volume: {why}");
            plan.note(Event::warning(reference(&*pod), "ProvisioningFailed", text));
        }
    }
}

/// The fields of a class that have no effect on a directory.
fn ignored(class: &StorageClass) -> impl Iterator<Item = String> {
    let names =
        class.parameters().iter().map(|(name, _)| name).filter(|name| !ClassPath::PARAMETERS.contains(name));
    let names = Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty());
    let options = (!class.mount_options().is_empty()).then(|| "mountOptions".to_owned());
    names.map(|names| format!("parameters {names}")).into_iter().chain(options)
}

/// Provisions a PV for a PVC whose pod is scheduled to `node`. `volumes` are the existing PVs.
///
/// If the PVC has a [`DataSource`], a plan that [creates the PV](creates_volume) must run only once the copy is whole.
/// If the class is shared, the directory must exist by then, so that a node that sees another one cannot create it.
pub fn provision(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
    volumes: &[Arc<PersistentVolume>],
) -> Plan {
    let mut plan = Plan::nothing();
    let failed = |why: String| Event::warning(reference(claim), "ProvisioningFailed", why);
    if let Some(why) = refusal(claim) {
        // The scheduler considers existing volumes only for claims without a selected node.
        match choose(volumes.iter(), claim, true, |_| true) {
            Some(_) if node.is_some() => plan.push(decline(claim)),
            Some(_) => {}
            None => plan.note(failed(why.to_owned())),
        }
        return plan;
    }
    let path = match ClassPath::of_class(class) {
        Ok(path) => path,
        Err(invalid) => {
            let text = format!("StorageClass {:?} is invalid: {invalid}", class.name());
            plan.note(Event::warning(reference(claim), INVALID_CLASS, text));
            return plan;
        }
    };
    let is_shared = path.as_ref().is_some_and(|path| path.is_shared);
    let Some(node) = node else {
        if !waits_for_pod(class) && !is_shared {
            let name = class.name();
            plan.note(failed(format!(
                "StorageClass {name:?} needs volumeBindingMode WaitForFirstConsumer: a local volume is created on the node of its pod"
            )));
        }
        return plan;
    };
    let Some(root) = VolumeRoot::of(node) else {
        plan.note(failed(format!("node {:?} keeps no volumes", node.name())));
        plan.push(decline(claim));
        return plan;
    };
    for field in ignored(class) {
        let text = format!("{field} of StorageClass {:?} have no effect on local volumes", class.name());
        plan.note(Event::warning(reference(claim), "ProvisioningIgnoredField", text));
    }
    let name = volume_name(claim);
    let policy = class.reclaim_policy().get().unwrap_or(PersistentVolumeReclaimPolicy::Delete);
    let spec = PersistentVolumeSpec::default()
        .with(PersistentVolumeSpec::ACCESS_MODES, claim.spec().access_modes())
        .with(PersistentVolumeSpec::CAPACITY, claim.spec().resources().requests())
        .with(PersistentVolumeSpec::CLAIM_REF, reference(claim))
        .with(PersistentVolumeSpec::PERSISTENT_VOLUME_RECLAIM_POLICY, policy)
        .with(PersistentVolumeSpec::STORAGE_CLASS_NAME, class.name())
        .with(PersistentVolumeSpec::VOLUME_MODE, PersistentVolumeMode::Filesystem);
    let mut volume = PersistentVolume::named("", &name).with(PersistentVolume::SPEC, spec);
    if policy == PersistentVolumeReclaimPolicy::Delete {
        volume.metadata_mut().push(ObjectMeta::FINALIZERS, reclaim::FINALIZER);
    }
    set_annotation(volume.metadata_mut(), PROVISIONED_BY, LOCAL_PROVISIONER);
    let has_directory = is_shared || DataSource::of(claim).is_some();
    let state = if has_directory { DirectoryState::Created } else { DirectoryState::Pending };
    ClassPath::record(path.as_ref(), &mut volume);
    set_annotation(volume.metadata_mut(), DIRECTORY, state.as_str());
    root.assign(&mut volume);
    let text = format!("Successfully provisioned volume {name}");
    plan.push(
        Action::create(&volume)
            .tolerating(Tolerate { already_exists: true, ..Tolerate::default() })
            .ok_event(Event::normal(reference(claim), "ProvisioningSucceeded", text))
            .err_event(failed("failed to create the volume: ".into()).tail(Tail::Error)),
    );
    plan
}

/// Whether a plan of [`provision`] creates the PV.
pub fn creates_volume(plan: &Plan) -> bool {
    plan.actions().any(|action| matches!(action.write, Write::Create { .. }))
}

/// Moves the kubelet's report of a new directory from the claim to its volume, which outlives the claim.
pub fn record_directory(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let mut plan = Plan::nothing();
    let gone = Tolerate { not_found: true, ..Tolerate::default() };
    if DirectoryState::of(volume) == Some(DirectoryState::Pending) {
        let annotations = json!({DIRECTORY: DirectoryState::Created.as_str()});
        let patch = json!({"metadata": {"annotations": annotations}});
        plan.push(Action::patch(Target::of(volume), PatchKind::Merge, patch).tolerating(gone));
    }
    let patch = json!({"status": {"conditions": [{"type": DIRECTORY_CREATED, "$patch": "delete"}]}});
    plan.push(Action::patch_status(Target::of(claim), PatchKind::Strategic, patch).tolerating(gone));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::Value;
    use isopod_api::keys::LOCAL_VOLUMES;
    use isopod_rules::local_volumes::hostname;

    const HOSTNAME: &str = "kubernetes.io/hostname";

    fn claim(spec: Value) -> PersistentVolumeClaim {
        let more = json!({"metadata": {"annotations": {PROVISIONER: LOCAL_PROVISIONER}}, "spec": spec});
        isopod_fixtures::claim("data").uid("u").patch(more).build()
    }

    fn node(root: Option<&str>) -> Node {
        let node = isopod_fixtures::named("n").labels(json!({HOSTNAME: "host"}));
        node.metadata(json!({"annotations": {LOCAL_VOLUMES: root}})).build()
    }

    #[test]
    fn pvc_gets_a_local_volume_on_the_node_of_its_pod() {
        let plan = provision(&claim(json!({})), &class(), Some(&node(Some("/data"))), &[]);
        let Write::Create { body, .. } = &plan.actions().next().expect("one write").write else { panic!() };
        let volume = PersistentVolume::from_json(body.value());
        let spec = volume.spec();
        assert_eq!(spec.local().path(), "/data/pvc-u");
        assert_eq!(spec.capacity().entry("storage").text(), "1Gi");
        assert_eq!(hostname(&volume), Some("host"));
        assert_eq!(volume.finalizers().to_strings(), [reclaim::FINALIZER]);
        assert_eq!(DirectoryState::of(&volume), Some(DirectoryState::Pending));

        // The volume must have the record before the claim loses it.
        let writes = describe(&record_directory(&claim(json!({})), &volume));
        let (first, second) = writes.split_once('\n').unwrap();
        assert!(first.contains("persistentvolumes/") && first.contains("Created"), "{writes}");
        assert!(second.contains("persistentvolumeclaims/") && second.contains("delete"), "{writes}");
    }

    #[test]
    fn a_copy_is_never_replaced_by_an_empty_directory() {
        let claim =
            claim(json!({"dataSource": {"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": "s"}}));
        assert_eq!(DataSource::of(&claim), Some(DataSource::Snapshot("s")));
        let plan = provision(&claim, &class(), Some(&node(Some("/data"))), &[]);
        let Write::Create { body, .. } = &plan.actions().next().expect("one write").write else { panic!() };
        assert_eq!(body.value()["metadata"]["annotations"][DIRECTORY], "Created");
    }

    #[test]
    fn pod_that_waits_for_a_refused_pvc_gets_an_event() {
        for (mode, used, want) in [("Block", "data", 1), ("Block", "other", 0), ("Filesystem", "data", 0)] {
            let mut claim = claim(json!({"volumeMode": mode}));
            claim.metadata_mut().annotations_mut().insert(SELECTED_NODE, "n");
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": used}}]);
            let pod = json!({"metadata": {"name": "p", "namespace": claim.namespace()}, "spec": {"volumes": volumes}});
            let mut plan = provision(&claim, &class(), Some(&node(Some("/data"))), &[]);
            warn_pods(&mut plan, &claim, || vec![Arc::new(Pod::from_json(pod))]);
            assert_eq!(describe(&plan).matches("data gets no volume").count(), want, "{mode} {used}");
        }
    }

    #[test]
    fn unsupported_pvcs_get_a_provisioning_failed_event() {
        for (spec, root, why) in [
            (json!({"volumeMode": "Block"}), Some("/data"), "block device"),
            (json!({"dataSource": {"kind": "Archive", "name": "s"}}), Some("/data"), "spec.dataSource"),
            (json!({"selector": {"matchLabels": {"holds": "archive"}}}), Some("/data"), "spec.selector"),
            (json!({"volumeAttributesClassName": "fast"}), Some("/data"), "spec.volumeAttributesClassName"),
            (json!({}), None, "node \"n\" keeps no volumes"),
        ] {
            let events = describe(&provision(&claim(spec.clone()), &class(), Some(&node(root)), &[]));
            assert!(
                events.starts_with("event ProvisioningFailed") && events.contains(why),
                "{spec}: {events}"
            );
            assert!(!events.contains("create "), "{spec}: {events}");
        }
        assert!(provision(&claim(json!({})), &class(), None, &[]).is_idle(), "no node is chosen yet");
    }

    #[test]
    fn class_fields_without_effect_are_reported() {
        let events = |class, node: Option<&Node>| describe(&provision(&claim(json!({})), &class, node, &[]));
        let immediate = class().with(StorageClass::VOLUME_BINDING_MODE, VolumeBindingMode::Immediate);
        assert!(events(immediate, None).contains("needs volumeBindingMode WaitForFirstConsumer"));
        let options = class().with(StorageClass::MOUNT_OPTIONS, ["noexec"]);
        let events = events(options, Some(&node(Some("/data"))));
        assert!(events.contains("mountOptions of StorageClass") && events.contains("create "), "{events}");
    }

    #[test]
    fn a_volume_records_the_path_of_its_class_unless_that_is_invalid() {
        let plan = |parameters: Value| {
            let (class, claim) = (
                class().with(StorageClass::PARAMETERS, parameters),
                json!({"accessModes": ["ReadWriteMany"]}),
            );
            provision(&self::claim(claim), &class, Some(&node(Some("/data"))), &[])
        };
        let created = |parameters| {
            let plan = plan(parameters);
            let Write::Create { body, .. } = &plan.actions().next().expect("one write").write else {
                panic!()
            };
            let volume = PersistentVolume::from_json(body.value());
            (
                volume.spec().local().path().to_owned(),
                hostname(&volume).is_some(),
                DirectoryState::of(&volume).unwrap(),
            )
        };
        assert_eq!(created(json!({})), ("/data/pvc-u".into(), true, DirectoryState::Pending));
        assert_eq!(
            created(json!({"path": "/mnt/a/"})),
            ("/mnt/a/pvc-u".into(), true, DirectoryState::Pending)
        );
        let shared = json!({"path": "/mnt/a", "shared": "true"});
        assert_eq!(created(shared), ("/mnt/a/pvc-u".into(), false, DirectoryState::Created));
        let refused = describe(&plan(json!({"path": "/etc"})));
        assert!(refused.contains("overlaps /etc") && !refused.contains("create "), "{refused}");
        let events = describe(&plan(json!({"path": "/mnt/a", "type": "ssd"})));
        assert!(events.contains("parameters type of StorageClass"), "{events}");
    }

    #[test]
    fn storage_class_is_created_once_and_updated_to_allow_expansion() {
        assert_eq!(describe(&ensure_class(None)), "create storageclasses/local\n");
        assert!(ensure_class(Some(&class())).is_idle());
        let old = |allows: Option<bool>| class().with(StorageClass::ALLOW_VOLUME_EXPANSION, allows);
        assert!(describe(&ensure_class(Some(&old(None)))).contains(r#"{"allowVolumeExpansion":true}"#));
        assert!(ensure_class(Some(&old(Some(false)))).is_idle());
    }
}
