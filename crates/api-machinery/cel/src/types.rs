//! The types that expressions are checked against.
//!
//! Object types are compared by name, as upstream does.

use std::fmt;
use std::sync::Arc;

use isopod_api::schema::{Node, Schema, Ty};

use crate::escape;

/// A type.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names are the language's own")]
pub enum Type {
    /// `dyn`: known only at run time.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Timestamp,
    Duration,
    /// The result of `type()` for any value.
    Type,
    /// The result of `type()` for a value of this type.
    TypeOf(Arc<Type>),
    List(Arc<Type>),
    Map(Arc<(Type, Type)>),
    Optional(Arc<Type>),
    /// A value with named fields.
    Object(Arc<str>, Arc<dyn Members>),
    /// An opaque library type.
    Opaque(Opaque),
    /// A type variable.
    #[doc(hidden)]
    Variable(u32),
    /// The type of an expression with a type error.
    #[doc(hidden)]
    Fault,
}

/// Opaque types that libraries define.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are the libraries' own")]
pub enum Opaque {
    Url,
    Quantity,
    Semver,
    Format,
    Ip,
    Cidr,
    Authorizer,
    PathCheck,
    GroupCheck,
    ResourceCheck,
    Decision,
}

impl Opaque {
    pub(crate) const ALL: [Opaque; 11] = [
        Opaque::Url,
        Opaque::Quantity,
        Opaque::Semver,
        Opaque::Format,
        Opaque::Ip,
        Opaque::Cidr,
        Opaque::Authorizer,
        Opaque::PathCheck,
        Opaque::GroupCheck,
        Opaque::ResourceCheck,
        Opaque::Decision,
    ];

    /// Its name in expressions and messages.
    pub fn name(self) -> &'static str {
        match self {
            Opaque::Url => "kubernetes.URL",
            Opaque::Quantity => "kubernetes.Quantity",
            Opaque::Semver => "kubernetes.Semver",
            Opaque::Format => "kubernetes.NamedFormat",
            Opaque::Ip => "net.IP",
            Opaque::Cidr => "net.CIDR",
            Opaque::Authorizer => "kubernetes.authorization.Authorizer",
            Opaque::PathCheck => "kubernetes.authorization.PathCheck",
            Opaque::GroupCheck => "kubernetes.authorization.GroupCheck",
            Opaque::ResourceCheck => "kubernetes.authorization.ResourceCheck",
            Opaque::Decision => "kubernetes.authorization.Decision",
        }
    }
}

/// The fields of an object type. They are resolved lazily, so that types can be recursive.
pub trait Members: Send + Sync + fmt::Debug {
    /// Type of a field, by its name in expressions.
    fn member(&self, name: &str) -> Option<Type>;
}

impl Members for Vec<(Box<str>, Type)> {
    fn member(&self, name: &str) -> Option<Type> {
        self.iter().find(|(known, _)| **known == *name).map(|(_, ty)| ty.clone())
    }
}

impl Type {
    /// The type of a list.
    pub fn list(item: Type) -> Type {
        Type::List(Arc::new(item))
    }

    /// The type of a map.
    pub fn map(key: Type, value: Type) -> Type {
        Type::Map(Arc::new((key, value)))
    }

    /// The type of an optional.
    pub fn optional(of: Type) -> Type {
        Type::Optional(Arc::new(of))
    }

    /// The type of an object with these fields.
    pub fn object(name: &str, fields: impl IntoIterator<Item = (&'static str, Type)>) -> Type {
        let fields: Vec<(Box<str>, Type)> = fields.into_iter().map(|(name, ty)| (name.into(), ty)).collect();
        Type::Object(name.into(), Arc::new(fields))
    }

    /// The type of `authorizer`.
    pub fn authorizer() -> Type {
        Type::Opaque(Opaque::Authorizer)
    }

    /// The type of `authorizer.requestResource`.
    pub fn resource_check() -> Type {
        Type::Opaque(Opaque::ResourceCheck)
    }

    /// The type of an object of the API, by its schema.
    pub fn of_schema(schema: &Schema) -> Type {
        SchemaMembers { schema: schema.clone(), way: Vec::new() }.into_type()
    }

    pub(crate) fn is_dyn(&self) -> bool {
        matches!(self, Type::Dyn)
    }

    /// The name that messages about results use.
    pub(crate) fn declared_name(&self) -> String {
        match self {
            Type::Null => "null_type".to_owned(),
            Type::Timestamp => "google.protobuf.Timestamp".to_owned(),
            Type::Duration => "google.protobuf.Duration".to_owned(),
            Type::List(item) => format!("list({})", item.declared_name()),
            Type::Map(entry) => format!("map({}, {})", entry.0.declared_name(), entry.1.declared_name()),
            Type::Optional(of) => format!("optional_type({})", of.declared_name()),
            other => other.to_string(),
        }
    }

    /// The name without the type parameters of lists and maps.
    pub(crate) fn bare_name(&self) -> String {
        match self {
            Type::List(_) => "list".to_owned(),
            Type::Map(_) => "map".to_owned(),
            Type::Optional(_) => "optional_type".to_owned(),
            Type::TypeOf(_) => "type".to_owned(),
            other => other.declared_name(),
        }
    }
}

impl PartialEq for Type {
    fn eq(&self, other: &Type) -> bool {
        match (self, other) {
            (Type::List(one), Type::List(other)) => Arc::ptr_eq(one, other) || one == other,
            (Type::Map(one), Type::Map(other)) => Arc::ptr_eq(one, other) || one == other,
            (Type::Optional(one), Type::Optional(other)) => Arc::ptr_eq(one, other) || one == other,
            (Type::TypeOf(one), Type::TypeOf(other)) => Arc::ptr_eq(one, other) || one == other,
            (Type::Object(one, _), Type::Object(other, _)) => one == other,
            (Type::Opaque(one), Type::Opaque(other)) => one == other,
            (Type::Variable(one), Type::Variable(other)) => one == other,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other) && self.is_plain(),
        }
    }
}

impl Type {
    fn is_plain(&self) -> bool {
        !matches!(
            self,
            Type::List(_)
                | Type::Map(_)
                | Type::Optional(_)
                | Type::TypeOf(_)
                | Type::Object(..)
                | Type::Opaque(_)
                | Type::Variable(_)
        )
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Dyn => f.write_str("dyn"),
            Type::Null => f.write_str("null"),
            Type::Bool => f.write_str("bool"),
            Type::Int => f.write_str("int"),
            Type::Uint => f.write_str("uint"),
            Type::Double => f.write_str("double"),
            Type::String => f.write_str("string"),
            Type::Bytes => f.write_str("bytes"),
            Type::Timestamp => f.write_str("timestamp"),
            Type::Duration => f.write_str("duration"),
            Type::Type => f.write_str("type"),
            Type::TypeOf(of) => write!(f, "type({of})"),
            Type::List(item) => write!(f, "list({item})"),
            Type::Map(entry) => write!(f, "map({}, {})", entry.0, entry.1),
            Type::Optional(of) => write!(f, "optional_type({of})"),
            Type::Object(name, _) => f.write_str(name),
            Type::Opaque(opaque) => f.write_str(opaque.name()),
            Type::Variable(number) => write!(f, "_var{number}"),
            Type::Fault => f.write_str("!error!"),
        }
    }
}

/// The fields of a type nested in a schema.
#[derive(Debug)]
struct SchemaMembers {
    schema: Schema,
    way: Vec<Step>,
}

#[derive(Clone, Debug)]
enum Step {
    Field(Box<str>),
    Element,
}

impl SchemaMembers {
    fn node(&self) -> Option<Node<'_>> {
        self.way.iter().try_fold(self.schema.root(), |node, step| match step {
            Step::Field(name) => node.field(name).map(|field| field.node()),
            Step::Element => node.element(),
        })
    }

    fn below(&self, steps: impl IntoIterator<Item = Step>) -> Type {
        let way = self.way.iter().cloned().chain(steps).collect();
        SchemaMembers { schema: self.schema.clone(), way }.into_type()
    }

    fn into_type(self) -> Type {
        let Some(node) = self.node() else { return Type::Dyn };
        match node.ty() {
            Ty::Bool => Type::Bool,
            Ty::Int32 | Ty::Int64 => Type::Int,
            Ty::Double => Type::Double,
            Ty::String | Ty::Quantity => Type::String,
            Ty::Bytes => Type::Bytes,
            Ty::Time | Ty::MicroTime => Type::Timestamp,
            Ty::Wrapped => Type::list(Type::String),
            Ty::List(_) => Type::list(self.below([Step::Element])),
            Ty::Map(_) => Type::map(Type::String, self.below([Step::Element])),
            Ty::Struct(_) => {
                let name = node.model_name().filter(|name| !name.ends_with('.'));
                let name = name.unwrap_or_else(|| "object".to_owned());
                Type::Object(name.into(), Arc::new(self))
            }
            _ => Type::Dyn,
        }
    }
}

impl Members for SchemaMembers {
    fn member(&self, name: &str) -> Option<Type> {
        let node = self.node()?;
        let name = escape::unescape(name)?;
        match node.field(&name) {
            Some(_) => Some(self.below([Step::Field((*name).into())])),
            None if node.is_kind() && matches!(&*name, "apiVersion" | "kind") => Some(Type::String),
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schema_types_resolve_nested_fields_on_demand() {
        let facts = isopod_api::facts::builtin();
        let pod = Type::of_schema(&facts.kind("", "v1", "Pod").expect("a kind").schema);
        let member = |of: &Type, name: &str| match of {
            Type::Object(_, members) => members.member(name),
            _ => None,
        };
        let spec = member(&pod, "spec").expect("a field");
        assert_eq!(spec.to_string(), "io.k8s.api.core.v1.PodSpec");
        assert_eq!(member(&pod, "kind"), Some(Type::String));
        assert_eq!(member(&pod, "nothing"), None);
        assert!(matches!(member(&spec, "containers"), Some(Type::List(_))));
    }
}
