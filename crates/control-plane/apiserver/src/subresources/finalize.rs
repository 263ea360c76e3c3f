//! `namespaces/finalize` and `certificatesigningrequests/approval`, which are subresources so that access to them can
//! be granted separately.

use isopod_api::Value;
use isopod_api::object::child_mut;
use isopod_api::status::Status;
use isopod_apiserver_core::kinds::date_csr_conditions;

use crate::context::Ctx;

/// Takes `spec.finalizers` and `metadata.finalizers`. Upstream takes all metadata, with which the right to finalize a
/// namespace would be the right to change its Pod Security labels.
pub(super) fn namespace(sent: &Value, current: &Value, _: &Ctx) -> Result<Value, Status> {
    let mut new = current.clone();
    for parent in ["spec", "metadata"] {
        match sent[parent].get("finalizers") {
            Some(finalizers) => child_mut(&mut new, parent).insert("finalizers", finalizers.clone()),
            None => child_mut(&mut new, parent).remove("finalizers"),
        };
    }
    Ok(new)
}

/// Takes `status.conditions`, whose times the server fills in, and the metadata.
pub(super) fn approval(sent: &Value, current: &Value, ctx: &Ctx) -> Result<Value, Status> {
    let mut new = current.clone();
    if let (Some(map), Some(metadata)) = (new.as_object_mut(), sent.get("metadata")) {
        map.insert("metadata", metadata.clone());
    }
    let conditions = sent["status"]["conditions"].as_array().cloned().unwrap_or_default();
    child_mut(&mut new, "status").insert("conditions", conditions.into());
    date_csr_conditions(&mut new, current, ctx.now);
    Ok(new)
}
