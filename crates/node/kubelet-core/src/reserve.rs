//! Node allocatable: capacity minus `system-reserved`, `kube-reserved` and eviction thresholds.
//!
//! As upstream, there are two values: what the scheduler may assign ([`allocatable`]), and the limit for all pods
//! together ([`for_pods`]). The latter includes the eviction margin, which pods may use briefly until one is evicted.

use std::fmt;

use isopod_api::quantity::{self, Format, Quantity};

use crate::resources::{self, Amounts};
use crate::thresholds::{Signal, Threshold};

/// The resource name of PIDs, which are limited but not scheduled.
pub const PIDS: &str = "pid";
/// The resources that can be reserved.
const RESERVABLE: [&str; 4] = ["cpu", "memory", "ephemeral-storage", PIDS];

/// Why `kube-reserved` or `system-reserved` is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// This resource cannot be reserved.
    #[error("cannot reserve {0:?} resource")]
    NotReservable(String),
    /// An amount is not a quantity.
    #[error("failed to parse quantity {text:?} for {resource:?} resource: {reason}")]
    InvalidQuantity {
        /// The resource name.
        resource: String,
        /// The amount as written.
        text: String,
        /// The parse error.
        reason: quantity::ParseError,
    },
    /// An amount is negative.
    #[error("resource quantity for {resource:?} cannot be negative: {text}")]
    Negative {
        /// The resource name.
        resource: String,
        /// The amount as written.
        text: String,
    },
}

/// The reservations of one or more resources exceed the node's capacity.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub struct CapacityError(Vec<OverReservation>);

#[derive(Debug, PartialEq, Eq)]
struct OverReservation {
    resource: String,
    reserved: i64,
    capacity: i64,
}

impl fmt::Display for CapacityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("invalid Node Allocatable configuration.")?;
        self.0.iter().try_for_each(|OverReservation { resource, reserved, capacity }| {
            let (reserved, capacity) = (text(resource, *reserved), text(resource, *capacity));
            write!(
                f,
                " Resource {resource:?} has a reservation of {reserved} but capacity of {capacity}. \
                 Expected capacity >= reservation."
            )
        })
    }
}

/// Parses reservations such as `cpu` and `500m`.
///
/// # Errors
/// A resource cannot be reserved, or its amount is invalid.
pub fn parse<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Amounts, ParseError> {
    let mut out = Amounts::new();
    for (name, text) in pairs {
        if !RESERVABLE.contains(&name) {
            return Err(ParseError::NotReservable(name.to_owned()));
        }
        let quantity: Quantity = text.parse().map_err(|reason| ParseError::InvalidQuantity {
            resource: name.to_owned(),
            text: text.to_owned(),
            reason,
        })?;
        if quantity.signum() < 0 {
            return Err(ParseError::Negative { resource: name.to_owned(), text: text.to_owned() });
        }
        out.insert(name.to_owned(), resources::in_units(name, quantity));
    }
    Ok(out)
}

/// The amounts that hard eviction thresholds keep free.
#[must_use]
pub fn kept_free(capacity: &Amounts, thresholds: &[Threshold]) -> Amounts {
    let mut out = Amounts::new();
    for threshold in thresholds.iter().filter(|threshold| threshold.is_hard()) {
        let name = match threshold.signal {
            Signal::MemoryAvailable => "memory",
            Signal::NodefsAvailable => "ephemeral-storage",
            _ => continue,
        };
        let all = capacity.get(name).copied().unwrap_or(0);
        out.insert(name.to_owned(), threshold.value.of(all));
    }
    out
}

fn less(capacity: &Amounts, taken: &[&Amounts]) -> Amounts {
    let mut out = capacity.clone();
    for (name, left) in &mut out {
        let taken: i64 = taken.iter().filter_map(|list| list.get(name)).sum();
        *left = (*left - taken).max(0);
    }
    // Huge pages are not available as ordinary memory.
    let huge: i64 = out.iter().filter(|(name, _)| name.starts_with("hugepages-")).map(|(_, v)| *v).sum();
    if let Some(memory) = out.get_mut("memory") {
        *memory = (*memory - huge).max(0);
    }
    out
}

/// Node allocatable: what the scheduler may assign to pods.
#[must_use]
pub fn allocatable(capacity: &Amounts, reserved: [&Amounts; 2], free: &Amounts) -> Amounts {
    less(capacity, &[reserved[0], reserved[1], free])
}

/// The limits for all pods together.
#[must_use]
pub fn for_pods(capacity: &Amounts, reserved: [&Amounts; 2]) -> Amounts {
    less(capacity, &reserved)
}

/// Checks that the node's capacity covers the reservations.
///
/// # Errors
/// A reservation exceeds the capacity.
pub fn check(capacity: &Amounts, reserved: [&Amounts; 2], free: &Amounts) -> Result<(), CapacityError> {
    let mut wrong = Vec::new();
    for (name, all) in capacity {
        let taken: i64 = [reserved[0], reserved[1], free].iter().filter_map(|list| list.get(name)).sum();
        if taken > *all {
            wrong.push(OverReservation { resource: name.clone(), reserved: taken, capacity: *all });
        }
    }
    match wrong.is_empty() {
        true => Ok(()),
        false => Err(CapacityError(wrong)),
    }
}

/// An amount as a quantity.
#[must_use]
pub fn text(name: &str, amount: i64) -> String {
    match name {
        "cpu" => Quantity::from_milli(amount).to_string(),
        _ => Quantity::from_value(amount, Format::BinarySi).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::thresholds::Value;

    fn amounts(list: &[(&str, i64)]) -> Amounts {
        list.iter().map(|(name, amount)| ((*name).to_owned(), *amount)).collect()
    }

    const GI: i64 = 1 << 30;

    /// Cases as in upstream's tests of node allocatable.
    #[test]
    fn allocatable_is_capacity_minus_reservations_and_hard_thresholds() {
        let capacity = amounts(&[("cpu", 10_000), ("memory", 10 * GI), ("ephemeral-storage", 1000)]);
        let hard = |signal, value| Threshold::hard(signal, value);
        let thresholds = [
            hard(Signal::MemoryAvailable, Value::QuantityString(GI)),
            hard(Signal::NodefsAvailable, Value::Percent(10.0)),
            Threshold { grace_ms: 1, ..hard(Signal::MemoryAvailable, Value::QuantityString(5 * GI)) },
        ];
        let free = kept_free(&capacity, &thresholds);
        assert_eq!(free, amounts(&[("ephemeral-storage", 100), ("memory", GI)]));
        let kube = amounts(&[("cpu", 100), ("memory", GI)]);
        let system = amounts(&[("cpu", 50), ("memory", GI), (PIDS, 1000)]);
        let got = allocatable(&capacity, [&kube, &system], &free);
        assert_eq!(got, amounts(&[("cpu", 9850), ("memory", 7 * GI), ("ephemeral-storage", 900)]));
        // The limit of the pods' cgroup includes the eviction margin.
        let got = for_pods(&capacity, [&kube, &system]);
        assert_eq!(got, amounts(&[("cpu", 9850), ("memory", 8 * GI), ("ephemeral-storage", 1000)]));
        let huge = amounts(&[("memory", 10 * GI), ("hugepages-2Mi", 2 * GI), ("hugepages-1Gi", GI)]);
        assert_eq!(for_pods(&huge, [&kube, &system])["memory"], 5 * GI);
        // Allocatable is never negative.
        let much = amounts(&[("cpu", 11_000), ("memory", 10 * GI)]);
        assert_eq!(allocatable(&capacity, [&much, &system], &free)["cpu"], 0);
        assert_eq!(check(&capacity, [&kube, &system], &free), Ok(()));
        let wrong = check(&capacity, [&much, &system], &free).unwrap_err().to_string();
        let want = "invalid Node Allocatable configuration. Resource \"cpu\" has a reservation of 11050m but capacity of 10. ";
        assert!(wrong.starts_with(want), "{wrong}");
        assert!(wrong.contains("\"memory\" has a reservation of 12Gi but capacity of 10Gi."), "{wrong}");
    }

    #[test]
    fn unsupported_resources_and_invalid_quantities_cannot_be_reserved() {
        let read = |name, text| parse([(name, text)].into_iter());
        assert_eq!(read("cpu", "1.5").unwrap(), amounts(&[("cpu", 1500)]));
        assert_eq!(read("pid", "1k").unwrap(), amounts(&[("pid", 1000)]));
        assert_eq!(read("pods", "1").unwrap_err().to_string(), "cannot reserve \"pods\" resource");
        assert!(read("memory", "-1").unwrap_err().to_string().contains("cannot be negative"));
        assert!(
            read("memory", "much").unwrap_err().to_string().starts_with("failed to parse quantity \"much\"")
        );
    }
}
