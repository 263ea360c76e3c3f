//! Arithmetic on resource lists, such as a container's `requests`.
//!
//! Sums are exact, so a caller that needs whole bytes rounds once, at the end. The rules built on this are in
//! `isopod-rules`; [`peak`] is here because defaulting needs it too.

use std::collections::BTreeMap;

use crate::quantity::Quantity;
use crate::{Map, Value};

/// The resources that a [`ResourceList`] holds without allocating.
const STANDARD: [&str; 3] = ["cpu", "ephemeral-storage", "memory"];

/// A resource list as an object holds it.
pub trait Quantities {
    /// Its parsed entries. Invalid quantities are skipped, since validation rejects them.
    fn quantities(&self) -> impl Iterator<Item = (&str, Quantity)>;
}

impl Quantities for crate::view::StringMap<crate::view::QuantityString> {
    fn quantities(&self) -> impl Iterator<Item = (&str, Quantity)> {
        crate::view::View::json(self).as_object().into_iter().flat_map(Quantities::quantities)
    }
}

impl Quantities for Map {
    fn quantities(&self) -> impl Iterator<Item = (&str, Quantity)> {
        self.iter().filter_map(|(name, amount)| {
            let amount = match amount {
                Value::String(text) => text.parse::<Quantity>().ok()?,
                Value::Number(number) => number.to_string().parse::<Quantity>().ok()?,
                _ => return None,
            };
            Some((name.as_str(), amount))
        })
    }
}

/// Parsed amounts by resource name. An absent resource differs from one whose amount is zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourceList<'a> {
    standard: [Option<Quantity>; 3],
    other: BTreeMap<&'a str, Quantity>,
}

impl<'a> ResourceList<'a> {
    /// Parses the list of an object.
    pub fn parse<L: Quantities>(list: Option<&'a L>) -> Self {
        let mut parsed = Self::default();
        for (name, amount) in list.into_iter().flat_map(L::quantities) {
            parsed.set(name, amount);
        }
        parsed
    }

    /// The amount of a resource.
    #[inline]
    pub fn get(&self, name: &str) -> Option<Quantity> {
        match STANDARD.iter().position(|standard| *standard == name) {
            Some(index) => self.standard[index],
            None => self.other.get(name).copied(),
        }
    }

    /// Sets the amount of a resource.
    #[inline]
    pub fn set(&mut self, name: &'a str, amount: Quantity) {
        match STANDARD.iter().position(|standard| *standard == name) {
            Some(index) => self.standard[index] = Some(amount),
            None => {
                self.other.insert(name, amount);
            }
        }
    }

    /// The entries: CPU, ephemeral storage and memory, then the others by name.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, Quantity)> {
        let names: [&'a str; 3] = STANDARD;
        let standard =
            names.into_iter().zip(self.standard).filter_map(|(name, amount)| Some((name, amount?)));
        standard.chain(self.other.iter().map(|(name, amount)| (*name, *amount)))
    }
}

/// Amounts by resource that can be combined.
pub trait Total: Default {
    /// Adds each amount of `other`.
    fn add(&mut self, other: &Self);
    /// Raises each amount to at least that of `other`.
    fn raise(&mut self, other: &Self);
}

impl Total for ResourceList<'_> {
    fn add(&mut self, other: &Self) {
        for (name, amount) in other.iter() {
            let sum = self.get(name).map_or(amount, |own| own.add(amount));
            self.set(name, sum);
        }
    }

    fn raise(&mut self, other: &Self) {
        for (name, amount) in other.iter() {
            if self.get(name).is_none_or(|own| own < amount) {
                self.set(name, amount);
            }
        }
    }
}

impl Total for BTreeMap<String, i64> {
    fn add(&mut self, other: &Self) {
        for (name, amount) in other {
            *self.entry(name.clone()).or_default() += amount;
        }
    }

    fn raise(&mut self, other: &Self) {
        for (name, amount) in other {
            let own = self.entry(name.clone()).or_default();
            *own = (*own).max(*amount);
        }
    }
}

/// The most that a pod's containers need at one time (KEP-753): all regular containers and sidecars, or one init
/// container and the sidecars before it. Each init container comes with whether it is a sidecar.
pub fn peak<T: Total>(regular: impl Iterator<Item = T>, init: impl Iterator<Item = (bool, T)>) -> T {
    let (mut running, mut sidecars, mut starting) = (T::default(), T::default(), T::default());
    for own in regular {
        running.add(&own);
    }
    for (is_sidecar, mut own) in init {
        if is_sidecar {
            running.add(&own);
            sidecars.add(&own);
        } else {
            own.add(&sidecars);
            starting.raise(&own);
        }
    }
    running.raise(&starting);
    running
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    #[test]
    fn lists_add_and_raise_each_resource_and_skip_invalid_quantities() {
        let one = json!({"cpu": "500m", "memory": "1Gi", "a.io/b": 2, "a.io/invalid": "x"});
        let other = json!({"cpu": "1", "a.io/b": "1", "hugepages-2Mi": "0"});
        let text = |list: &ResourceList<'_>| {
            list.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(",")
        };
        let (mut sum, other) = (ResourceList::parse(one.as_object()), ResourceList::parse(other.as_object()));
        let mut most = sum.clone();
        sum.add(&other);
        most.raise(&other);
        assert_eq!(text(&sum), "cpu=1500m,memory=1Gi,a.io/b=3,hugepages-2Mi=0");
        assert_eq!(text(&most), "cpu=1,memory=1Gi,a.io/b=2,hugepages-2Mi=0");
    }
}
