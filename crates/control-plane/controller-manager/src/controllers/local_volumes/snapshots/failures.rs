//! Repeats a VolumeSnapshot's lasting error as an event.

use isopod_api::kind::ApiObject;
use isopod_api::view::core::ObjectReference;
use isopod_api::view::{AnyObject, View};
use isopod_client::Informer;
use isopod_controller_manager_core::plan::Event;
use isopod_controller_manager_core::unserved::Finding;

use super::ACCOUNT;
use super::api::{Class, Content, SNAPSHOT, Snapshot, resource};
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::controllers::unserved::report;

/// Takes the informers of snapshots, contents and classes.
pub(super) fn register(context: &Context, informers: [&Informer<AnyObject>; 3]) -> Option<Running> {
    context.config.server_features?;
    let [snapshots, contents, classes] = informers;
    let mut control = ControlLoop::new(context, "unserved_snapshots", ACCOUNT);
    control.needs(contents);
    control.needs(classes);
    let (contents, classes) = (contents.store(), classes.store());
    Some(report(context, control, snapshots, move |object: &AnyObject| {
        let snapshot = Snapshot::of(object.clone());
        let content = contents.find("", &snapshot.content_name()).map(Content::of);
        let class = snapshot.spec.volume_snapshot_class_name.as_ref().and_then(|name| classes.find("", name));
        // The snapshot controller records the events of other drivers.
        let is_own = content.is_none_or(|content| content.is_own())
            && class.is_none_or(|class| Class::of(class).is_own());
        Vec::from_iter(failure(&snapshot).filter(|_| is_own))
    }))
}

fn failure(snapshot: &Snapshot) -> Option<Finding> {
    let (object, error) = (&snapshot.object, snapshot.status.error.as_ref()?);
    let about = ObjectReference::default()
        .with(ObjectReference::API_VERSION, resource(SNAPSHOT).api_version)
        .with(ObjectReference::KIND, SNAPSHOT.0)
        .with(ObjectReference::NAMESPACE, object.namespace())
        .with(ObjectReference::NAME, object.name())
        .with(ObjectReference::UID, object.uid());
    Some(
        Event::warning(
            about,
            "SnapshotCreationFailed",
            format!("The snapshot is not ready: {}", error.message),
        )
        .into(),
    )
}
