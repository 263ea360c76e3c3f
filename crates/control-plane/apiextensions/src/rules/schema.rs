//! Exposes structural schemas to CEL.

use isopod_cel::{Format, Items, Schema, Shape};

use crate::structural::{Additional, Checks, ListType, Structural, Type};

impl Schema for Structural {
    fn shape(&self) -> Shape {
        if self.int_or_string {
            return Shape::IntOrString;
        }
        match self.ty {
            Some(Type::Object) => Shape::Object,
            Some(Type::Array) => Shape::Array,
            Some(Type::Number) => Shape::Number,
            Some(Type::Integer) => Shape::Integer,
            Some(Type::Boolean) => Shape::Boolean,
            Some(Type::String) => {
                Shape::Text(match self.checks.as_deref().map_or("", |checks| &*checks.format) {
                    "byte" => Format::Byte,
                    "duration" => Format::Duration,
                    "date" => Format::Date,
                    "date-time" => Format::DateTime,
                    _ => Format::Plain,
                })
            }
            None => Shape::Unknown,
        }
    }

    fn is_nullable(&self) -> bool {
        self.nullable
    }

    fn is_resource(&self) -> bool {
        self.embedded
    }

    fn has_properties(&self) -> bool {
        !self.properties.is_empty()
    }

    fn property(&self, name: &str) -> Option<&dyn Schema> {
        self.properties.get(name).map(|property| property as &dyn Schema)
    }

    fn each_property(&self, see: &mut dyn FnMut(&str, &dyn Schema, bool)) {
        let required = self.checks.as_deref().map_or(&[][..], |checks| &checks.required);
        for (name, property) in self.properties.iter() {
            let always = property.default.is_none() && required.iter().any(|required| **required == *name);
            see(name, property, always);
        }
    }

    fn additional(&self) -> Option<&dyn Schema> {
        match &self.additional {
            Some(Additional::Schema(schema)) => Some(&**schema),
            _ => None,
        }
    }

    fn items(&self) -> Option<&dyn Schema> {
        self.items.as_deref().map(|items| items as &dyn Schema)
    }

    fn list_type(&self) -> Items<'_> {
        match self.list_type {
            ListType::Atomic => Items::Ordered,
            ListType::Set => Items::Set,
            ListType::Map => Items::Keyed(&self.list_keys),
        }
    }

    fn max(&self) -> Option<i64> {
        let checks: &Checks = self.checks.as_deref()?;
        match self.ty {
            Some(Type::Object) => checks.max_properties,
            Some(Type::Array) => checks.max_items,
            _ => checks.max_length,
        }
    }

    fn longest_value(&self) -> Option<u64> {
        let values = self.checks.as_deref()?.values.iter();
        values.map(|value| value.as_str().map_or(0, str::len) as u64).max()
    }
}

/// The schema of a whole object, which has kind and metadata even if it does not declare them.
#[derive(Debug)]
pub(super) struct Resource<'s>(pub(super) &'s Structural);

impl Schema for Resource<'_> {
    fn shape(&self) -> Shape {
        self.0.shape()
    }
    fn is_nullable(&self) -> bool {
        self.0.is_nullable()
    }
    fn is_resource(&self) -> bool {
        true
    }
    fn has_properties(&self) -> bool {
        self.0.has_properties()
    }
    fn property(&self, name: &str) -> Option<&dyn Schema> {
        self.0.property(name)
    }
    fn each_property(&self, see: &mut dyn FnMut(&str, &dyn Schema, bool)) {
        self.0.each_property(see);
    }
    fn additional(&self) -> Option<&dyn Schema> {
        Schema::additional(self.0)
    }
    fn items(&self) -> Option<&dyn Schema> {
        Schema::items(self.0)
    }
    fn list_type(&self) -> Items<'_> {
        Schema::list_type(self.0)
    }
    fn max(&self) -> Option<i64> {
        self.0.max()
    }
    fn longest_value(&self) -> Option<u64> {
        self.0.longest_value()
    }
}
