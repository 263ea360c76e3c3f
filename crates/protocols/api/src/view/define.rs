//! The macros that define views.
//!
//! Unsafe: a view promises `bytemuck` that it is a transparent wrapper of a `Value`, so that references convert.

/// Defines a wrapper of a `Value`, with the traits that every view has.
macro_rules! wrapper {
    ($(#[$doc:meta])* $name:ident $(<$parameter:ident>)?) => {
        $(#[$doc])*
        #[repr(transparent)]
        pub struct $name$(<$parameter>)?(
            pub(in crate::view) crate::Value $(, pub(in crate::view) std::marker::PhantomData<fn() -> $parameter>)?
        );

        #[allow(unsafe_code, reason = "see the header")]
        // SAFETY: the struct is `repr(transparent)`, and its only field with a size is the value, which may be any.
        unsafe impl$(<$parameter>)? bytemuck::TransparentWrapper<crate::Value> for $name$(<$parameter>)? {}

        impl$(<$parameter>)? Clone for $name$(<$parameter>)? {
            #[inline]
            fn clone(&self) -> Self {
                Self(self.0.clone() $(, std::marker::PhantomData::<fn() -> $parameter>)?)
            }
        }

        impl$(<$parameter>)? PartialEq for $name$(<$parameter>)? {
            #[inline]
            fn eq(&self, other: &Self) -> bool {
                crate::view::absent::are_equivalent(&self.0, &other.0)
            }
        }

        impl$(<$parameter>)? Eq for $name$(<$parameter>)? {}

        impl$(<$parameter>)? serde::Serialize for $name$(<$parameter>)? {
            #[inline]
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.0.serialize(serializer)
            }
        }

        impl<'de $(, $parameter)?> serde::Deserialize<'de> for $name$(<$parameter>)? {
            #[inline]
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                crate::Value::deserialize(deserializer).map(bytemuck::TransparentWrapper::wrap)
            }
        }

        impl$(<$parameter>)? std::fmt::Debug for $name$(<$parameter>)? {
            #[inline]
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(&self.0, f)
            }
        }

        impl$(<$parameter>)? crate::value::ToValue for $name$(<$parameter>)? {
            #[inline]
            fn to_value(&self) -> crate::Value {
                self.0.clone()
            }
        }

        /// The view of an absent value.
        impl$(<$parameter>)? Default for &$name$(<$parameter>)? {
            #[inline]
            fn default() -> Self {
                bytemuck::TransparentWrapper::wrap_ref(<&crate::Value>::default())
            }
        }
    };
}

/// Defines a view that lists and maps yield by reference.
macro_rules! view {
    ($(#[$doc:meta])* $name:ident $(<$parameter:ident>)?) => {
        wrapper!($(#[$doc])* $name$(<$parameter>)?);

        impl$(<$parameter: 'static>)? crate::view::View for $name$(<$parameter>)? {
            type Read<'v> = &'v Self;

            #[inline]
            fn read(value: &crate::Value) -> &Self {
                value.view()
            }
        }
    };
}

/// Defines the view of a struct, whose default is an object without fields.
macro_rules! structure {
    ($name:ident) => {
        view!($name);

        impl Default for $name {
            #[inline]
            fn default() -> Self {
                Self(crate::Value::Object(crate::Map::new()))
            }
        }
    };
}

/// Defines an enumeration of strings.
macro_rules! enumeration {
    ($name:ident { $($variant:ident = $text:literal,)* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($variant,)*
        }

        impl crate::view::Enumeration for $name {
            const VALUES: &[(Self, &str)] = &[$((Self::$variant, $text),)*];
        }

        impl PartialEq<$name> for &crate::view::OneOf<$name> {
            #[inline]
            fn eq(&self, variant: &$name) -> bool {
                self.text() == variant.as_str()
            }
        }

        impl crate::value::ToValue for $name {
            #[inline]
            fn to_value(&self) -> crate::Value {
                self.as_str().into()
            }
        }

        impl $name {
            /// The value in JSON.
            #[inline]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }
        }
    };
}

/// Makes a view that of a built-in kind.
macro_rules! kind {
    ($name:ident, $group:literal, $version:literal, $api_version:literal, $plural:literal, $is_namespaced:literal) => {
        impl crate::kind::ApiObject for $name {
            const API_VERSION_AND_KIND: Option<(&str, &str)> = Some(($api_version, stringify!($name)));
        }

        impl crate::kind::BuiltInKind for $name {
            const GROUP: &str = $group;
            const VERSION: &str = $version;
            const GROUP_VERSION: &str = $api_version;
            const KIND_NAME: &str = stringify!($name);
            const PLURAL: &str = $plural;
            const IS_NAMESPACED: bool = $is_namespaced;
        }
    };
}
