//! AlwaysDeny: rejects every request that passes through admission. Upstream has deprecated it.

use super::Plugin;

pub(super) static PLUGIN: Plugin = Plugin {
    name: "AlwaysDeny",
    handles: |_, _, _, _| true,
    admit: Some(|request, _| Err(request.forbidden("admission control is denying all modifications"))),
    ..Plugin::NONE
};
