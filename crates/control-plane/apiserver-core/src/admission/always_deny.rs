//! AlwaysDeny: rejects every request that passes through admission. Upstream has deprecated it.

use super::Plugin;

pub(super) static PLUGIN: Plugin = Plugin {
    name: "AlwaysDeny",
    handles: |_, _, _, _| true,
    admit: Some(|request, _| Err(request.forbidden("admission control is denying all modifications"))),
    ..Plugin::NONE
};

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::tests_support::Change;
    use super::*;

    #[test]
    fn nothing_is_admitted() {
        assert!(Change::create("secrets", json!({})).verdict(&PLUGIN).ends_with("denying all modifications"));
    }
}
