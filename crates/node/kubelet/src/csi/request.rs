//! Builds the volume-dependent parts of CSI requests.

use std::collections::BTreeMap;

use isopod_client::Api;
use isopod_plugin_api::csi::{
    AccessMode, AccessType, Capability, Empty, Mode, MountVolume, VolumeCapability,
};
use k8s_openapi::api::core::v1::{Secret, SecretReference};

use super::Context;
use super::Error;
use super::driver::Capabilities;
use super::mount::MountRequest;

fn access_mode(mode: &str, can: &Capabilities) -> Mode {
    let tells_writers = can.has(Capability::SingleNodeMultiWriter);
    match mode {
        "ReadWriteOnce" if tells_writers => Mode::SingleNodeMultiWriter,
        "ReadWriteOncePod" if tells_writers => Mode::SingleNodeSingleWriter,
        "ReadWriteOnce" | "ReadWriteOncePod" => Mode::SingleNodeWriter,
        "ReadOnlyMany" => Mode::MultiNodeReaderOnly,
        "ReadWriteMany" => Mode::MultiNodeMultiWriter,
        _ => Mode::Unknown,
    }
}

/// The volume capability. It includes the `fsGroup` if the driver supports that, and the SELinux context if the driver
/// asks for it.
pub(super) fn capability(
    wanted: &MountRequest<'_>,
    can: &Capabilities,
    group: Option<u32>,
    context: Option<&str>,
) -> VolumeCapability {
    let group = group.filter(|_| can.has(Capability::VolumeMountGroup));
    let access_type = if wanted.is_block() {
        AccessType::Block(Empty {})
    } else {
        AccessType::Mount(MountVolume {
            fs_type: wanted.fs_type().to_owned(),
            mount_flags: wanted
                .mount_options()
                .iter()
                .cloned()
                .chain(context.map(|context| format!("context={context:?}")))
                .collect(),
            volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
        })
    };
    let modes = wanted.access_modes().unwrap_or_default();
    let mode = access_mode(modes.first().map_or("ReadWriteOnce", String::as_str), can);
    VolumeCapability { access_type: Some(access_type), access_mode: Some(AccessMode { mode: mode as i32 }) }
}

/// The content of a secret that the driver needs; `field` names it in the error.
pub(super) async fn secrets(
    cx: &Context,
    field: &'static str,
    reference: Option<SecretReference>,
) -> Result<BTreeMap<String, String>, Error> {
    let Some(reference) = reference else { return Ok(BTreeMap::new()) };
    let (namespace, name) = (reference.namespace.unwrap_or_default(), reference.name.unwrap_or_default());
    let api: Api<Secret> = Api::namespaced(cx.client.clone(), &namespace);
    let secret = api.get(&name).await;
    let secret = secret.map_err(|e| Error::GetSecret { field, namespace, name, source: e.into() })?;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ok(secret.data.unwrap_or_default().into_iter().map(|(key, value)| (key, text(value.0))).collect())
}
