//! Applies a manifest on the client, for the edits that server-side apply refuses although `kubectl apply` takes them.
//! Pure.
//!
//! The result is that of server-side apply, except that:
//! - list items may share a key, such as the name of an environment variable;
//! - an alternative in the file displaces the others, such as the defaulted `rollingUpdate` of a Deployment that gets
//!   the strategy `Recreate`;
//! - what only other servers' copies of the file still have is removed.

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::object::split_api_version;
use isopod_api::schema::{Field, ListType, Node, Schema};
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::meta::{ObjectMeta, PartialObjectMetadata};
use isopod_apiserver_core::managedfields::{Apply, ManagerIdentity, Versions, Writable, undeclared};

/// Types whose fields exclude each other, besides those for which the schema has the patch strategy `retainKeys`.
const UNIONS: [&str; 6] =
    ["AppArmorProfile", "EnvVar", "LifecycleHandler", "Probe", "SeccompProfile", "StatefulSetUpdateStrategy"];

/// The only version in which ownership is followed.
struct OneVersion<'a> {
    api_version: &'a str,
    schema: &'a Schema,
}

impl Versions for OneVersion<'_> {
    fn schema(&self, api_version: &str) -> Option<&Schema> {
        (api_version == self.api_version).then_some(self.schema)
    }

    fn convert(&self, object: &Value, api_version: &str) -> Option<Value> {
        (api_version == self.api_version).then(|| object.clone())
    }
}

/// What to write.
pub(crate) struct Merged {
    /// The object, without `managedFields`.
    pub(crate) object: AnyObject,
    /// The entry of `managedFields` that server-side apply would have made.
    pub(crate) entry: Value,
}

/// What identifies an item in the list of `field`; `None` if the list is one value.
fn key(field: Option<Field<'_>>, item: &Value) -> Option<Vec<Value>> {
    let field = field.filter(|field| !field.is_atomic())?;
    let part = |name: &str| match &item[name] {
        Value::Null => {
            let default = field.node().element().and_then(|element| element.field(name)?.default());
            default
                .map_or(Value::Null, |text| Value::from_json(text.as_bytes()).unwrap_or_else(|_| text.into()))
        }
        value => value.clone(),
    };
    match field.list_type() {
        ListType::Atomic => None,
        ListType::Set => Some(vec![item.clone()]),
        ListType::Map => Some(field.list_keys().map(part).collect()),
    }
}

/// Reduces the list items that share a key to the first of them.
fn remove_repeats(value: &mut Value, node: Node<'_>, field: Option<Field<'_>>) {
    if let Some(fields) = value.as_object_mut() {
        for (name, value) in fields.iter_mut() {
            if let Some(field) = node.field(name) {
                remove_repeats(value, field.node(), Some(field));
            }
        }
    } else if let (Some(items), Some(element)) = (value.as_array_mut(), node.element()) {
        let mut seen = Vec::new();
        items.retain(|item| {
            let Some(key) = key(field, item) else { return true };
            let is_first = !seen.contains(&key);
            seen.push(key);
            is_first
        });
        items.iter_mut().for_each(|item| remove_repeats(item, element, None));
    }
}

/// Gives the `merged` value the repeated items and the alternatives of the file.
fn restore(merged: &mut Value, file: &Value, node: Node<'_>, field: Option<Field<'_>>) {
    if let (Some(fields), Some(wanted)) = (merged.as_object_mut(), file.as_object()) {
        let is_union = field.is_some_and(Field::patch_retains_keys)
            || node.name().is_some_and(|name| UNIONS.contains(&name));
        // An empty mapping, as generators write for `strategy`, chooses nothing.
        if is_union && !wanted.is_empty() {
            fields.retain(|name, _| wanted.contains_key(name));
        }
        for (name, value) in fields.iter_mut() {
            if let (Some(field), Some(wanted)) = (node.field(name), wanted.get(name)) {
                restore(value, wanted, field.node(), Some(field));
            }
        }
    } else if let (Some(items), Some(wanted), Some(element)) =
        (merged.as_array_mut(), file.as_array(), node.element())
    {
        let Some(keys) = wanted.iter().map(|item| key(field, item)).collect::<Option<Vec<_>>>() else {
            return;
        };
        let position =
            |item: &Value| key(field, item).and_then(|own| keys.iter().position(|key| *key == own));
        for item in items.iter_mut() {
            if let Some(at) = position(item) {
                restore(item, &wanted[at], element, field);
            }
        }
        let is_repeated = |at: usize| keys.iter().filter(|key| **key == keys[at]).count() > 1;
        if (0..keys.len()).any(is_repeated) {
            // The order decides which of the repeats counts.
            let own = (0..wanted.len()).map(|at| {
                let merged = items.iter().find(|item| position(item) == Some(at) && !is_repeated(at));
                merged.unwrap_or(&wanted[at])
            });
            let others = items.iter().filter(|item| position(item).is_none());
            *items = own.chain(others).cloned().collect();
        }
    }
}

/// Applies the `file` over the `live` object, which is null if there is none, as each of the `managers` in turn. The
/// entry is that of the last one. `None` for a custom resource, and for a file that does not match its kind's schema.
pub(crate) fn merge(file: &AnyObject, live: &Value, managers: &[&str]) -> Option<Merged> {
    let (api_version, (group, version)) = (file.api_version(), split_api_version(file.api_version()));
    let schema = &isopod_api::facts::builtin().kind(group, version, file.kind())?.schema;
    let mut config = file.json().clone();
    remove_repeats(&mut config, schema.root(), None);
    if !undeclared(&config, schema.root()).is_empty() {
        return None;
    }
    let (versions, mut merged) = (OneVersion { api_version, schema }, live.clone());
    for manager in managers {
        let who = ManagerIdentity { manager, apply: true, api_version, subresource: "", time: "" };
        let owns = Writable::Except(&[("status", Writable::Nothing)]);
        let apply = Apply { config: &config, schema, versions: &versions, who, force: true, owns };
        merged = apply.over(&merged).ok()?.object;
    }
    let mut object = AnyObject::from_json(merged);
    let entries = object.meta_mut().remove(ObjectMeta::MANAGED_FIELDS)?;
    let last = *managers.last()?;
    let entry =
        entries.iter().find(|entry| entry.manager() == last && entry.operation() == "Apply")?.json().clone();
    restore(object.json_mut(), file.json(), schema.root(), None);
    object
        .json_mut()
        .view_mut::<PartialObjectMetadata>()
        .set(PartialObjectMetadata::API_VERSION, api_version)
        .set(PartialObjectMetadata::KIND, file.kind());
    Some(Merged { object, entry })
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    fn deployment(strategy: Value, container: Value) -> AnyObject {
        AnyObject::from_json(json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"},
            "spec": {"strategy": strategy, "template": {"spec": {"containers": [container]}}}}))
    }

    /// The object as the API server stores it after the managers have applied the file.
    fn stored(file: &AnyObject, managers: &[&str]) -> AnyObject {
        let entries: Vec<Value> =
            managers.iter().map(|one| merge(file, &Value::Null, &[*one]).unwrap().entry).collect();
        let mut object = merge(file, &Value::Null, managers).unwrap().object;
        object.json_mut()["metadata"]["managedFields"] = Value::Array(entries);
        object
    }

    fn container(merged: &AnyObject) -> &Value {
        &merged.json()["spec"]["template"]["spec"]["containers"][0]
    }

    #[test]
    fn an_alternative_in_the_file_displaces_the_others() {
        let mut live = stored(&deployment(json!({}), json!({"name": "c"})), &["a"]);
        live.json_mut()["spec"]["strategy"] =
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}});
        live.json_mut()["spec"]["replicas"] = json!(7);
        let file = deployment(json!({"type": "Recreate"}), json!({"name": "c"}));
        let spec = merge(&file, live.json(), &["a"]).unwrap().object.json()["spec"].clone();
        assert_eq!((&spec["strategy"], &spec["replicas"]), (&json!({"type": "Recreate"}), &json!(7)));
    }

    #[test]
    fn items_that_share_a_key_stay_in_the_order_of_the_file() {
        let env =
            json!([{"name": "A", "value": "a"}, {"name": "B", "value": "$(A)"}, {"name": "A", "value": "b"}]);
        let ports = json!([{"containerPort": 53, "name": "a"}, {"containerPort": 53, "protocol": "TCP"}]);
        let file = deployment(json!({}), json!({"name": "c", "env": env, "ports": ports}));
        let live = stored(&file, &["a"]);
        assert_eq!((&container(&live)["env"], &container(&live)["ports"]), (&env, &ports));
        let again = merge(&file, live.json(), &["a"]).unwrap().object;
        assert_eq!(container(&again), container(&live));
    }

    #[test]
    fn fields_that_left_the_file_go_even_if_another_server_has_applied_them() {
        let ports = |port: i64| json!({"name": "c", "ports": [{"containerPort": port, "name": "web"}]});
        let live = stored(&deployment(json!({}), ports(80)), &["other", "own"]);
        let merged = merge(&deployment(json!({}), ports(81)), live.json(), &["other", "own"]).unwrap();
        assert_eq!(container(&merged.object)["ports"], ports(81)["ports"]);
        assert_eq!(merged.entry["manager"], "own");
    }

    #[test]
    fn a_file_with_an_unknown_field_is_left_to_the_api_server() {
        assert!(merge(&deployment(json!({"typo": 1}), json!({"name": "c"})), &Value::Null, &["a"]).is_none());
    }
}
