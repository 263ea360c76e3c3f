//! Tracks allocated devices incrementally.

use super::amount;
use super::slice::DeviceId;
use isopod_api::quantity::Quantity;
use isopod_api::view::resource::{AllocationResult, DeviceRequestAllocationResult};
use std::collections::HashMap;

#[derive(Debug, Default)]
struct DeviceUsage {
    /// Claims that use it exclusively. More than one only while an allocation is both in flight and observed.
    claims: usize,
    /// Claims that have a share of it.
    shares: usize,
    /// The capacity that the shares consume.
    capacity: HashMap<String, Quantity>,
}

/// Devices in use.
#[derive(Debug, Default)]
pub(super) struct DevicesInUse(HashMap<DeviceId, DeviceUsage>);

fn id(result: &DeviceRequestAllocationResult) -> DeviceId {
    DeviceId { driver: result.driver().into(), pool: result.pool().into(), device: result.device().into() }
}

impl DevicesInUse {
    /// Adds or removes an allocation.
    pub(super) fn count(&mut self, allocation: &AllocationResult, is_in: bool) {
        let results = allocation.devices().results().iter();
        // Admin access does not make a device unavailable to others.
        for result in results.filter(|result| result.admin_access() != Some(true)) {
            let id = id(result);
            let holding = self.0.entry(id.clone()).or_default();
            let number = if result.share_id().is_some() { &mut holding.shares } else { &mut holding.claims };
            debug_assert!(is_in || *number > 0, "only an allocation that was counted is released");
            *number = if is_in { *number + 1 } else { number.saturating_sub(1) };
            if result.share_id().is_some() {
                for (name, takes) in result.consumed_capacity().iter() {
                    let sum = holding.capacity.entry(name.to_owned()).or_insert(Quantity::ZERO);
                    *sum = if is_in { sum.add(amount(takes)) } else { sum.sub(amount(takes)) };
                }
            }
            if holding.claims == 0 && holding.shares == 0 {
                self.0.remove(&id);
            }
        }
    }
    /// Whether the device is allocated exclusively.
    pub(super) fn has(&self, id: &DeviceId) -> bool {
        self.0.get(id).is_some_and(|holding| holding.claims > 0)
    }
    /// Whether a share of the device is allocated.
    pub(super) fn is_shared(&self, id: &DeviceId) -> bool {
        self.0.get(id).is_some_and(|holding| holding.shares > 0)
    }
    /// Whether the device is allocated at all.
    pub(super) fn is_in_use(&self, id: &DeviceId) -> bool {
        self.0.contains_key(id)
    }
    /// The consumed amount of a capacity.
    pub(super) fn capacity(&self, id: &DeviceId, name: &str) -> Quantity {
        let taken = self.0.get(id).and_then(|holding| holding.capacity.get(name));
        taken.copied().unwrap_or(Quantity::ZERO)
    }
}
