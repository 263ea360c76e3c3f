//! Random choices, biased by the seed's swarm.
//!
//! A feature is any name. The first question about it decides for the whole script whether it is disabled, enabled, or
//! favoured, so no list of features has to be kept.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rand::distr::uniform::SampleUniform;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Map, Value};

/// A feature's name, its weight among the others of its table, and what it stands for.
pub(super) type Choice<T> = (&'static str, u32, T);

/// The generator's randomness. Its methods take `&self`, so that calls can be nested in the arguments of others.
pub(super) struct Dice {
    rng: RefCell<StdRng>,
    /// The share of features that are enabled.
    density: f64,
    /// The factor of each feature's weight.
    swarm: RefCell<BTreeMap<String, u32>>,
}

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let density = rng.random_range(0.45..0.9);
        Self { rng: RefCell::new(rng), density, swarm: RefCell::default() }
    }

    pub(super) fn chance(&self, probability: f64) -> bool {
        self.rng.borrow_mut().random_bool(probability)
    }

    pub(super) fn between<T: SampleUniform + PartialOrd>(&self, range: RangeInclusive<T>) -> T {
        self.rng.borrow_mut().random_range(range)
    }

    pub(super) fn pick<T: Clone>(&self, values: &[T]) -> T {
        values[self.between(0..=values.len() - 1)].clone()
    }

    /// An element of a JSON array.
    pub(super) fn one_of(&self, values: &Value) -> Value {
        self.pick(values.as_array().expect("a list of candidates"))
    }

    /// Whether the swarm has the feature.
    pub(super) fn has(&self, feature: &str) -> bool {
        self.factor(feature) > 0
    }

    /// Whether to use a feature this time.
    pub(super) fn uses(&self, feature: &str) -> bool {
        self.has(feature) && self.chance(0.6)
    }

    /// One of the enabled entries, or of all if none is enabled.
    pub(super) fn choose<T: Copy>(&self, table: &[Choice<T>]) -> T {
        let weights: Vec<_> = table.iter().map(|(name, weight, _)| weight * self.factor(name)).collect();
        table[self.weighted(&weights).unwrap_or_else(|| self.any_index(table))].2
    }

    /// Enables up to `count` entries, and disables the others.
    pub(super) fn restrict<T>(&self, table: &[Choice<T>], count: usize) {
        let enabled: Vec<_> = (0..count).map(|_| self.any_index(table)).collect();
        let factors =
            table.iter().enumerate().map(|(at, (name, ..))| (name.to_string(), enabled.contains(&at).into()));
        self.swarm.borrow_mut().extend(factors);
    }

    /// Some of the fields of `{field: [candidate, ...], ...}`, for a manifest. Each field is a feature.
    pub(super) fn some_fields(&self, candidates: &Value) -> Value {
        let used = fields(candidates).iter().filter(|(field, _)| self.uses(field));
        used.map(|(field, values)| (field, self.one_of(values))).collect()
    }

    /// One of the fields of `{field: [candidate, ...], ...}`, for a patch.
    pub(super) fn one_field(&self, candidates: &Value) -> Value {
        let all: Vec<_> = fields(candidates).iter().collect();
        let weights: Vec<_> = all.iter().map(|(field, _)| self.factor(field)).collect();
        let (field, values) = self.weighted(&weights).map_or_else(|| self.pick(&all), |at| all[at]);
        Value::from_iter([(field, self.one_of(values))])
    }

    fn factor(&self, feature: &str) -> u32 {
        let decide = || if self.chance(self.density) { self.pick(&[1, 1, 1, 4]) } else { 0 };
        *self.swarm.borrow_mut().entry(feature.to_owned()).or_insert_with(decide)
    }

    fn any_index<T>(&self, table: &[Choice<T>]) -> usize {
        let weights: Vec<_> = table.iter().map(|(_, weight, _)| *weight).collect();
        self.weighted(&weights).expect("a table has weights")
    }

    fn weighted(&self, weights: &[u32]) -> Option<usize> {
        let point = self.between(0..=weights.iter().sum::<u32>().checked_sub(1)?);
        let mut sum = 0;
        weights.iter().position(|weight| {
            sum += weight;
            point < sum
        })
    }
}

fn fields(candidates: &Value) -> &Map<String, Value> {
    candidates.as_object().expect("candidates by field")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restricted_table_yields_only_its_enabled_entry() {
        let table = [("a", 1, 'a'), ("b", 1, 'b'), ("c", 1, 'c')];
        let dice = Dice::new(1);
        dice.restrict(&table, 1);
        let first = dice.choose(&table);
        assert!((0..50).all(|_| dice.choose(&table) == first));
        assert_eq!(table.iter().filter(|(name, ..)| dice.has(name)).count(), 1);
    }
}
