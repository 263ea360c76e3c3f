//! Defaulting: the values that upstream fills in when it decodes an object.
//!
//! Defaults come from two sources, in upstream's order: per-type functions (one file per API group), applied from the
//! outside in wherever the type occurs; then the defaults that the schema declares. Subtrees without defaults are never
//! walked. Input must be in canonical form and stays in it.
//!
//! This module also covers upstream conversions that clients see as defaults: `serviceAccount` and
//! `serviceAccountName`, and `stringData` of Secrets.

/// Finds the [`Hook`] of the type with this name. Each arm gets the object as the view of the type that it names.
macro_rules! hooks {
    ($name:expr, |$view:ident| $($type:ident $(if $guard:expr)? => $action:expr,)*) => {
        match $name {
            $(stringify!($type) $(if $guard)? => Some::<Hook>(|value| {
                let $view = $type::of_mut(value);
                $action;
            }),)*
            _ => None,
        }
    };
}

mod admissionregistration;
mod apps;
mod apps_beta;
mod autoscaling;
mod batch;
mod container_resources;
mod core;
mod extensions;
mod networking;
mod rbac;
mod storage;

use crate::Value;
use crate::codec::zero;
use crate::facts;
use crate::release::Selection;
use crate::schema::{FieldDef, Schema, Ty, TypeId, Types, flag};
use crate::view::meta::ObjectMeta;
use crate::view::{Assign, Field, Int, QuantityString, Str, StringMap, View};
use std::sync::OnceLock;

pub(crate) use apps::name_claims;
pub(crate) use autoscaling::{CPU_UTILIZATION_DEFAULT, cpu_metric};
pub use container_resources::pod_level_resources;
pub(crate) use extensions::PRESERVE_ZERO_SHARES;

/// Applies the defaults of one type, without recursing.
type Hook = fn(&mut Value);

/// The defaults that apply at or below each type of an arena.
struct Plan {
    hooks: Vec<Option<Hook>>,
    /// Whether any default applies at or below the type.
    reaches: Vec<bool>,
    /// The type's fields that lead to defaults.
    fields: Vec<Box<[u32]>>,
}

/// Fills in the defaults of an object of a built-in kind; other kinds are left alone.
pub fn apply(group: &str, version: &str, kind: &str, value: &mut Value) {
    static PLANS: [OnceLock<Box<Plan>>; Selection::TABLES] = [const { OnceLock::new() }; Selection::TABLES];
    let selection = Selection::current();
    if let Some(known) = facts::of(&selection).kind(group, version, kind) {
        let root = known.schema.root();
        let plan = PLANS[selection.table_index()].get_or_init(|| Box::new(Plan::new(root.types, hook)));
        walk(root.types, Some(plan), root.ty, value);
    }
}

/// Fills in the defaults that a schema declares.
pub fn apply_schema(schema: &Schema, value: &mut Value) {
    walk(schema.root().types, None, schema.root().ty, value);
}

fn hook(package: &str, name: &str) -> Option<Hook> {
    match package.split('/').next()? {
        "core" => core::hook(name),
        "apps" if package == "apps/v1" => apps::hook(name),
        "apps" | "extensions" => apps_beta::hook(package, name),
        "batch" => batch::hook(name),
        "autoscaling" => autoscaling::hook(package, name),
        "rbac" => rbac::hook(name),
        "networking" | "discovery" | "policy" | "scheduling" | "node" => networking::hook(package, name),
        "storage" | "resource" => storage::hook(package, name),
        "admissionregistration" => admissionregistration::hook(package, name),
        "apiextensions" | "apiregistration" | "flowcontrol" | "authentication" | "certificates" => {
            extensions::hook(package, name)
        }
        _ => None,
    }
}

impl Plan {
    fn new(types: &Types, hook: impl Fn(&str, &str) -> Option<Hook>) -> Plan {
        let hooks: Vec<Option<Hook>> = types
            .ids()
            .map(|id| {
                let def = types.def(id);
                hook(types.str(types.packages[def.package as usize].key), types.str(def.name))
            })
            .collect();
        let mut reaches: Vec<bool> = hooks.iter().map(Option::is_some).collect();
        // Types are mutually recursive, so iterate to a fixed point.
        loop {
            let mut changed = false;
            for id in types.ids() {
                if !reaches[id.0 as usize] && reaching(types, &reaches, id).next().is_some() {
                    reaches[id.0 as usize] = true;
                    changed = true;
                }
            }
            if !changed {
                break;
            }
        }
        let fields = types.ids().map(|id| reaching(types, &reaches, id).collect()).collect();
        Plan { hooks, reaches, fields }
    }
}

/// The fields of a type that lead to defaults.
fn reaching(types: &Types, reaches: &[bool], id: TypeId) -> impl Iterator<Item = u32> {
    types.json_fields(id).iter().copied().filter(|number| {
        let def = types.field_def(*number);
        !types.str(def.default).is_empty() || ty_reaches(types, reaches, def.ty)
    })
}

fn ty_reaches(types: &Types, reaches: &[bool], ty: Ty) -> bool {
    match ty {
        Ty::Struct(id) => reaches[id.0 as usize],
        Ty::Map(element) if types.element(element) == Ty::Quantity => true,
        Ty::List(element) | Ty::Map(element) => ty_reaches(types, reaches, types.element(element)),
        _ => false,
    }
}

fn walk(types: &Types, plan: Option<&Plan>, ty: Ty, value: &mut Value) {
    if plan.is_some_and(|plan| !ty_reaches(types, &plan.reaches, ty)) {
        return;
    }
    match (ty, value) {
        (Ty::Struct(id), object @ Value::Object(_)) => walk_struct(types, plan, id, object),
        (Ty::List(element), Value::Array(items)) => {
            let element = types.element(element);
            items.iter_mut().for_each(|item| walk(types, plan, element, item));
        }
        (Ty::Map(element), Value::Object(map)) => match types.element(element) {
            Ty::Quantity if plan.is_some() => map.values_mut().for_each(round_up),
            element => map.values_mut().for_each(|item| walk(types, plan, element, item)),
        },
        _ => {}
    }
}

fn walk_struct(types: &Types, plan: Option<&Plan>, id: TypeId, object: &mut Value) {
    if let Some(hook) = plan.and_then(|plan| plan.hooks[id.0 as usize]) {
        hook(object);
    }
    let Value::Object(map) = object else { return };
    for number in plan.map_or(types.json_fields(id), |plan| &plan.fields[id.0 as usize]) {
        let def = types.field_def(*number);
        let default = types.str(def.default);
        let name = types.str(def.json);
        match map.get_mut(name) {
            Some(value) if !value.is_null() && (default.is_empty() || is_set(def, value)) => {
                walk(types, plan, def.ty, value);
            }
            _ if default.is_empty() => {}
            _ => {
                let value: Value = serde_json::from_str(default).expect("a declared default is JSON");
                if !zero::omitted(types, def, &value) {
                    map.insert(name, value);
                }
            }
        }
    }
}

/// Whether a value counts as set, so that its default does not apply.
fn is_set(def: &FieldDef, value: &Value) -> bool {
    *value != "" || def.flags & flag::POINTER != 0
}

/// Resource quantities are rounded up to milli-units.
fn round_up(value: &mut Value) {
    let Some(text) = value.as_str().filter(|text| text.ends_with(['n', 'u'])) else { return };
    if let Ok(quantity) = text.parse::<crate::quantity::Quantity>() {
        *value = crate::quantity::Quantity::from_milli(quantity.milli_value()).to_string().into();
    }
}

/// Sets a string field if it is empty or absent, for fields that upstream always serializes.
fn default_text<S: View>(view: &mut S, field: Field<S, Str>, text: &str) {
    if view.field(field).text().is_empty() {
        view.set(field, text);
    }
}

/// Sets a number if it is absent or zero, for fields where upstream treats zero as unset.
fn default_number<S: View>(view: &mut S, field: Field<S, Int>, number: i64) {
    if view.field(field).get().unwrap_or(0) == 0 {
        view.set(field, number);
    }
}

/// Sets the amount of a resource unless it has one.
fn default_amount(amounts: &mut StringMap<QuantityString>, name: &str, amount: impl Assign<QuantityString>) {
    if amounts.get(name).is_none() {
        amounts.insert(name, amount);
    }
}

/// Gives a workload without labels those of its pod template.
fn default_labels(metadata: &mut ObjectMeta, labels: StringMap<Str>) {
    if labels.is_set() && metadata.labels().is_empty() {
        metadata.set(ObjectMeta::LABELS, labels);
    }
}

#[cfg(test)]
mod tests;
