//! Constraints across the devices of a claim: `matchAttribute` and `distinctAttribute`.

use super::slice::DeviceId;
use k8s_openapi::api::resource::v1::{Device, DeviceAttribute, DeviceConstraint};

/// A constraint, and the devices that obey it so far.
pub(super) struct Constraint<'a> {
    requests: &'a [String],
    attribute: &'a str,
    /// All values are to differ; else all are to be the same.
    distinct: bool,
    values: Vec<&'a DeviceAttribute>,
}

/// The requests that a constraint can name for a device: a request, and the alternative of it that was taken.
#[derive(Clone, Copy)]
pub(super) struct RequestName<'a> {
    pub(super) request: &'a str,
    pub(super) alternative: Option<&'a str>,
}

impl RequestName<'_> {
    /// As results and constraints name it.
    pub(super) fn name(&self) -> String {
        match self.alternative {
            Some(alternative) => format!("{}/{alternative}", self.request),
            None => self.request.to_owned(),
        }
    }
    /// Whether one of the names means it; a request's name stands for all its alternatives.
    pub(super) fn is_among(&self, names: &[String]) -> bool {
        names.iter().any(|name| *name == self.request || *name == self.name())
    }
}

fn attribute<'a>(device: &'a Device, id: &DeviceId, name: &str) -> Option<&'a DeviceAttribute> {
    let all = device.attributes.as_ref()?;
    let of_driver = || name.strip_prefix(&*id.driver)?.strip_prefix('/');
    all.get(name).or_else(|| all.get(of_driver()?))
}

impl<'a> Constraint<'a> {
    /// A constraint of a claim, unless it is of a kind that nobody knows.
    pub(super) fn new(of: &'a DeviceConstraint) -> Option<Self> {
        let (attribute, distinct) = match (&of.match_attribute, &of.distinct_attribute) {
            (Some(attribute), _) => (attribute, false),
            (None, Some(attribute)) => (attribute, true),
            (None, None) => return None,
        };
        let requests = of.requests.as_deref().unwrap_or_default();
        Some(Constraint { requests, attribute, distinct, values: Vec::new() })
    }
    fn concerns(&self, asker: RequestName<'_>) -> bool {
        self.requests.is_empty() || asker.is_among(self.requests)
    }
    /// Adds a device if it obeys.
    pub(super) fn add(&mut self, asker: RequestName<'_>, device: &'a Device, id: &DeviceId) -> bool {
        if !self.concerns(asker) {
            return true;
        }
        let Some(value) = attribute(device, id, self.attribute) else { return false };
        let fits = match self.distinct {
            true => !self.values.contains(&value),
            false => self.values.first().is_none_or(|first| *first == value),
        };
        if fits {
            self.values.push(value);
        }
        fits
    }
    /// Takes away the device that was added last.
    pub(super) fn remove(&mut self, asker: RequestName<'_>) {
        if self.concerns(asker) {
            self.values.pop();
        }
    }
}
