//! Typed views of API objects, generated from the tables in `facts`.
//!
//! A view is a [`Value`] under another type: `&Pod` borrows one and `Pod` owns one, and converting costs nothing. The
//! compiler checks every field name, and the object keeps the fields that the code does not know. Each API group is a
//! module, whose types have the fields of all versions and releases.
//!
//! Views are equal if their values are, apart from fields that are null. An empty list differs from an absent one.
//!
//! For a field such as `nodeName` or `containers`, a view has:
//! - a getter, `node_name()`. An absent struct, list or map reads as an empty one, so getters chain. A string, integer
//!   or boolean reads as its zero value, or as an `Option` where upstream has a pointer;
//! - a constant, `PodSpec::NODE_NAME`, for the methods of [`View`], which set, remove and copy fields;
//! - `containers_mut()` for a list of structs, which is empty if the field is absent, and `affinity_mut()` for a struct
//!   or a map, which creates the field;
//! - a method `node_name()` of [`At`], the cursor with which validation reports errors at a field's path.
//!
//! To find a field, search these pages for its name in JSON.

#[macro_use]
mod define;

mod absent;
mod assign;
mod at;
mod checks;
mod collections;
mod cursor;
mod scalars;

use std::marker::PhantomData;

use bytemuck::TransparentWrapper;

pub use assign::Assign;
pub use at::{At, check, check_update};
pub use checks::{IMMUTABLE, NOT_NEGATIVE};
pub use collections::{Items, List, StringMap};
pub use cursor::Cursor;
pub use scalars::{Any, Base64, Bool, Enumeration, Int, IntOrString, OneOf, QuantityString, Str, Time};

use crate::kind::ApiObject;
use crate::{Map, Value};

include!(concat!(env!("OUT_DIR"), "/views.rs"));

// It stands for an object of any kind, also of a custom resource.
impl ApiObject for meta::PartialObjectMetadata {}

view!(
    /// A whole object of any kind, also of a custom resource. Its content is read from [`View::json`].
    AnyObject
);
impl ApiObject for AnyObject {}

impl AnyObject {
    /// `apiVersion`, empty if absent.
    pub fn api_version(&self) -> &str {
        self.0.view::<meta::PartialObjectMetadata>().api_version()
    }

    /// `kind`, empty if absent.
    pub fn kind(&self) -> &str {
        self.0.view::<meta::PartialObjectMetadata>().kind()
    }
}

/// A view that may be [cast](View::cast) to `T`. `facts/casts.txt` has the pairs, with the fields in which they differ.
#[diagnostic::on_unimplemented(note = "add the pair to `facts/casts.txt` of isopod-api")]
pub trait Cast<T> {}

impl<S: Cast<T>, T> Cast<List<T>> for List<S> {}

/// A field of the struct `S` whose value is a `T`.
pub struct Field<S, T> {
    name: &'static str,
    types: PhantomData<fn(S) -> T>,
}

impl<S, T> Field<S, T> {
    const fn new(name: &'static str) -> Self {
        Field { name, types: PhantomData }
    }

    /// The name in JSON.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// The same field without its type, for lists of fields whose types differ.
    pub const fn any(self) -> Field<S, Any> {
        Field::new(self.name)
    }
}

impl<S, T> Clone for Field<S, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S, T> Copy for Field<S, T> {}

impl<S, T> PartialEq for Field<S, T> {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl<S, T> std::fmt::Debug for Field<S, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl<S, T> std::fmt::Display for Field<S, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

/// What all views can do.
pub trait View: TransparentWrapper<Value> + Sized + 'static {
    /// What a list or a map yields for an item of this type: a string, integer or boolean, or else the view.
    type Read<'v>: Copy;

    /// Reads an item of a list or a map.
    fn read(value: &Value) -> Self::Read<'_>;

    /// Views a value.
    fn of(value: &Value) -> &Self {
        Self::wrap_ref(value)
    }

    /// Views a value mutably.
    fn of_mut(value: &mut Value) -> &mut Self {
        Self::wrap_mut(value)
    }

    /// Takes ownership of a value.
    fn from_json(value: Value) -> Self {
        Self::wrap(value)
    }

    /// The value, null if it is absent.
    fn json(&self) -> &Value {
        Self::peel_ref(self)
    }

    /// The mutable value.
    fn json_mut(&mut self) -> &mut Value {
        Self::peel_mut(self)
    }

    /// Gives up ownership of the value.
    fn into_json(self) -> Value {
        Self::peel(self)
    }

    /// The same value as another type that has the same fields, such as an ephemeral container as a container.
    fn cast<T: View>(&self) -> &T
    where
        Self: Cast<T>,
    {
        T::of(self.json())
    }

    /// Like [`View::cast`], but mutable.
    fn cast_mut<T: View>(&mut self) -> &mut T
    where
        Self: Cast<T>,
    {
        T::of_mut(self.json_mut())
    }

    /// Whether the value is present, even if it is empty.
    fn is_set(&self) -> bool {
        !self.json().is_null()
    }

    /// The view, if its value is present.
    fn if_set(&self) -> Option<&Self> {
        self.is_set().then_some(self)
    }

    /// The names of the fields that are present, also of those that the type lacks.
    fn field_names(&self) -> impl Iterator<Item = &str> {
        self.json().view::<StringMap<Any>>().keys()
    }

    /// The view of a field.
    fn field<T: View>(&self, field: Field<Self, T>) -> &T {
        T::of(member(self.json(), field.name))
    }

    /// The mutable view of a field, if the field is present.
    fn field_mut<T: View>(&mut self, field: Field<Self, T>) -> Option<&mut T> {
        self.json_mut().get_mut(field.name).filter(|value| !value.is_null()).map(T::of_mut)
    }

    /// Whether a field is present, even if it is empty.
    fn has<T>(&self, field: Field<Self, T>) -> bool {
        !member(self.json(), field.name).is_null()
    }

    /// Sets a field. `None`, null and the view of an absent value remove it.
    fn set<T>(&mut self, field: Field<Self, T>, value: impl Assign<T>) -> &mut Self {
        assign(self.json_mut(), field.name, value.into_value());
        self
    }

    /// Like [`View::set`], for building a value.
    #[must_use]
    fn with<T>(mut self, field: Field<Self, T>, value: impl Assign<T>) -> Self {
        self.set(field, value);
        self
    }

    /// Sets a field, or removes it if the value is an empty string, list or map, zero or false. That is how the API
    /// server returns a field that upstream omits when it is empty.
    fn set_or_omit<T>(&mut self, field: Field<Self, T>, value: impl Assign<T>) -> &mut Self {
        assign(self.json_mut(), field.name, omit_empty(value.into_value()));
        self
    }

    /// Like [`View::set_or_omit`], for building a value.
    #[must_use]
    fn with_or_omit<T>(mut self, field: Field<Self, T>, value: impl Assign<T>) -> Self {
        self.set_or_omit(field, value);
        self
    }

    /// Sets a field unless it is present.
    fn set_default<T>(&mut self, field: Field<Self, T>, value: impl Assign<T>) -> &mut Self {
        if self.has(field) { self } else { self.set(field, value) }
    }

    /// Gives a field the value that it has in `source`, or removes it if it has none there.
    fn copy_from<T>(&mut self, field: Field<Self, T>, source: &Self) -> &mut Self {
        copy(self.json_mut(), field.name, source.json());
        self
    }

    /// Removes a field and returns its value.
    fn remove<T: View>(&mut self, field: Field<Self, T>) -> Option<T> {
        self.json_mut().as_object_mut()?.remove(field.name).map(T::from_json)
    }

    /// Appends to a list, and creates the list if it is absent.
    fn push<T>(&mut self, field: Field<Self, List<T>>, item: impl Assign<T>) -> &mut Self {
        append(self.json_mut(), field.name, item.into_value());
        self
    }
}

impl Value {
    /// Views the value as a type of the API.
    pub fn view<T: View>(&self) -> &T {
        T::of(self)
    }

    /// Views the value mutably as a type of the API.
    pub fn view_mut<T: View>(&mut self) -> &mut T {
        T::of_mut(self)
    }

    /// The metadata of an object of any kind.
    #[inline]
    pub fn metadata(&self) -> &meta::ObjectMeta {
        member(self, "metadata").view()
    }

    /// The mutable metadata of an object of any kind, created if it is absent.
    pub fn metadata_mut(&mut self) -> &mut meta::ObjectMeta {
        object_mut(self, "metadata").view_mut()
    }
}

impl<T: View> From<T> for Value {
    fn from(view: T) -> Value {
        view.into_json()
    }
}

// What the generated methods call. Only the casts are generic, so that each view adds little code.

fn member<'v>(value: &'v Value, name: &str) -> &'v Value {
    value.as_object().and_then(|fields| fields.get(name)).unwrap_or_default()
}

/// The fields of an object, which replaces a value of another type.
fn fields_mut(value: &mut Value) -> &mut Map {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    value.as_object_mut().expect("the value is an object")
}

fn object_mut<'v>(value: &'v mut Value, name: &str) -> &'v mut Value {
    let child = fields_mut(value).get_or_insert_with(name, Value::default);
    fields_mut(child);
    child
}

fn items_mut<'v, T: View>(value: &'v mut Value, name: &str) -> &'v mut [T] {
    T::wrap_slice_mut(value.get_mut(name).and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice))
}

fn omit_empty(value: Value) -> Value {
    let is_empty = match &value {
        Value::Null => true,
        Value::Bool(truth) => !truth,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    };
    if is_empty { Value::Null } else { value }
}

fn assign(parent: &mut Value, name: &str, value: Value) {
    if !value.is_null() {
        fields_mut(parent).insert(name, value);
    } else if let Some(fields) = parent.as_object_mut() {
        fields.remove(name);
    }
}

/// Unlike [`assign`], keeps a null, so that the stored bytes of both values are equal.
fn copy(parent: &mut Value, name: &str, source: &Value) {
    match source.get(name) {
        Some(value) => drop(fields_mut(parent).insert(name, value.clone())),
        None => assign(parent, name, Value::Null),
    }
}

fn append(parent: &mut Value, name: &str, item: Value) {
    match fields_mut(parent).get_or_insert_with(name, Value::default) {
        Value::Array(items) => items.push(item),
        other => *other = Value::Array(vec![item]),
    }
}

#[cfg(test)]
mod tests;
