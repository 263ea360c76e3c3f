//! Runs admission for CONNECT requests to pods, Services and nodes.

use std::sync::Arc;

use isopod_api::status::Status;
use isopod_api::{Value, json};

use crate::context::Ctx;
use crate::layers::Operation;
use crate::options::{Query, WriteOptions};
use crate::registry::Resource;
use crate::registry::write::Manager;
use crate::server::ApiServer;

/// Runs admission for a CONNECT request.
///
/// # Errors
/// If it is denied, or if a plugin mutates the options, which would have no effect.
pub(super) async fn admit(server: &ApiServer, ctx: &Ctx, resource: &Arc<Resource>) -> Result<(), Status> {
    let options = WriteOptions::none();
    let manager = Manager::nobody();
    let write = server.write(ctx, resource, &options, &manager);
    let asked = connection(ctx, resource);
    let mut object = asked.clone();
    write.admit_passing(Operation::Connect, &mut object).await?;
    if object == asked { Ok(()) } else { Err(Status::internal("options of a connection cannot be changed")) }
}

/// The options of a connection, such as PodExecOptions.
fn connection(ctx: &Ctx, resource: &Resource) -> Value {
    let Some(sub) = resource.subresource(&ctx.info.subresource) else { return Value::Null };
    let query = &ctx.query;
    let mut options = json!({"kind": sub.kind, "apiVersion": sub.version});
    if sub.name == "proxy" {
        options["path"] = format!("/{}", ctx.info.split_rest().1).into();
        return options;
    }
    for key in ["stdin", "stdout", "stderr", "tty"].into_iter().filter(|key| query.flag(key)) {
        options[key] = true.into();
    }
    if query.has("container") {
        options["container"] = query.get("container").into();
    }
    let lists: [(&str, Value); 2] = [("command", query.all("command").collect()), ("ports", ports(query))];
    for (key, list) in
        lists.into_iter().filter(|(_, list)| list.as_array().is_some_and(|list| !list.is_empty()))
    {
        options[key] = list;
    }
    options
}

/// The ports of a port-forward. The kubelet takes each value as a comma-separated list.
fn ports(query: &Query) -> Value {
    query.all("ports").flat_map(|list| list.split(',')).filter_map(|port| port.parse::<u16>().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_port_forward_ports_are_passed_to_admission() {
        assert_eq!(ports(&Query::parse(Some("ports=80,443&ports=22"))), json!([80, 443, 22]));
    }
}
