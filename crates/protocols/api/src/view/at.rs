//! The typed cursor of validation: a [`Cursor`] with a method for each field of its type.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::ops::Deref;

use super::{Cast, Cursor, Field, List, Str, StringMap, View};
use crate::field::{Error, ErrorList};

/// A cursor at a value of the type `T`. It dereferences to the [`Cursor`], which has the checks.
pub struct At<'v, T>(Cursor<'v>, PhantomData<fn() -> T>);

/// Runs validation rules over an object and returns their errors.
pub fn check<T: View>(object: &T, rules: impl for<'a> FnOnce(At<'a, T>)) -> ErrorList {
    let errors = RefCell::default();
    rules(Cursor::root(object.json(), &errors).typed());
    errors.into_inner()
}

/// Runs validation rules over an updated object and the stored one.
pub fn check_update<T: View>(
    new: &T,
    old: &T,
    rules: impl for<'a> FnOnce(At<'a, T>, At<'a, T>),
) -> ErrorList {
    let errors = RefCell::default();
    rules(Cursor::root(new.json(), &errors).typed(), Cursor::root(old.json(), &errors).typed());
    errors.into_inner()
}

impl<'v> Cursor<'v> {
    /// Gives a type to a position that has none, as [`crate::Value::view`] does for a value.
    #[inline]
    pub fn typed<T>(self) -> At<'v, T> {
        At(self, PhantomData)
    }

    /// The same path with another value, for rules that validate a derived value, and for errors that upstream reports
    /// at another path than that of their value.
    pub fn holding<'a, T: View>(&self, value: &'a T) -> At<'a, T>
    where
        'v: 'a,
    {
        self.reading(value.json()).typed()
    }
}

impl<'v, T: View> At<'v, T> {
    /// The value, empty if absent.
    pub fn view(&self) -> &'v T {
        self.0.json().view()
    }

    /// The same position as a type that has the same fields, such as an ephemeral container as a container.
    pub fn cast<U>(&self) -> At<'v, U>
    where
        T: Cast<U>,
    {
        self.0.clone().typed()
    }

    /// The cursor at a field.
    pub fn field<U>(&self, field: Field<T, U>) -> At<'v, U> {
        self.0.child(field.name()).typed()
    }

    /// The field `key` of this list item must not be in `seen`, and is added to it.
    pub fn unique_by(&self, key: Field<T, Str>, seen: &mut BTreeSet<&'v str>) {
        let key = self.view().field(key).text();
        if !seen.insert(key) {
            self.report(Error::duplicate(&self.location(), key));
        }
    }

    /// The cursor without its type, for lists of cursors whose types differ.
    pub fn any(self) -> Cursor<'v> {
        self.0
    }
}

impl<'v, T> At<'v, List<T>> {
    /// The items.
    pub fn items(&self) -> impl Iterator<Item = At<'v, T>> + use<'v, T> {
        self.0.items().map(Cursor::typed)
    }
}

impl<'v, T> At<'v, StringMap<T>> {
    /// The value of a key.
    pub fn entry(&self, key: &'v str) -> At<'v, T> {
        self.0.entry(key).typed()
    }

    /// The keys and their values.
    pub fn entries(&self) -> impl Iterator<Item = (&'v str, At<'v, T>)> + use<'v, T> {
        self.0.entries().map(|(key, value)| (key, value.typed()))
    }
}

impl<T> Clone for At<'_, T> {
    fn clone(&self) -> Self {
        self.0.clone().typed()
    }
}

impl<'v, T> Deref for At<'v, T> {
    type Target = Cursor<'v>;

    fn deref(&self) -> &Cursor<'v> {
        &self.0
    }
}
