//! Runs a fuzz target in a unit test, without coverage guidance.

use std::collections::BTreeMap;

use crate::Target;

/// splitmix64.
struct Random(u64);

impl Random {
    fn below(&mut self, below: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % below.max(1) as u64) as usize
    }
}

/// Panics by message, each with the first input that caused it.
#[derive(Default)]
struct Panics(BTreeMap<String, Vec<u8>>);

impl Panics {
    fn run(&mut self, target: fn(&[u8]), input: &[u8]) {
        let Err(panic) = std::panic::catch_unwind(|| target(input)) else { return };
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        self.0.entry(text.unwrap_or_default()).or_insert_with(|| input.to_vec());
    }
}

/// Changes an input: bytes, numbers at the edges, pieces left out, repeated, or of another input.
fn mutate(random: &mut Random, corpus: &[Vec<u8>]) -> Vec<u8> {
    let mut input = corpus[random.below(corpus.len())].clone();
    for _ in 0..1 + random.below(6) {
        let at = random.below(input.len() + 1);
        let longest = 1 + random.below(40);
        let length = random.below(longest).min(input.len() - at);
        match random.below(7) {
            0 => drop(input.drain(at..at + length)),
            1 => {
                let piece = input[at..at + length].to_vec();
                input.splice(at..at, piece);
            }
            2 => {
                let other = &corpus[random.below(corpus.len())];
                let from = random.below(other.len() + 1);
                let until = (from + random.below(60)).min(other.len());
                input.splice(at..at, other[from..until].iter().copied());
            }
            3 => {
                let edge = [0x00, 0x01, 0x7f, 0x80, 0xc0, 0xcf, 0xd0, 0xef, 0xff][random.below(9)];
                input.insert(at, edge);
            }
            4 => input.insert(at, random.below(256) as u8),
            _ => {
                if let Some(byte) = input.get_mut(at) {
                    *byte = random.below(256) as u8;
                }
            }
        }
    }
    input.truncate(4096);
    input
}

/// Runs the target with this name on its seeds and on `count` mutations, which are the same in every run.
///
/// # Panics
/// The target panics on an input.
pub fn run_mutations(targets: &[Target], name: &str, count: usize) {
    let &(_, target, seeds) = targets.iter().find(|(other, ..)| *other == name).expect("a target");
    let mut corpus = seeds();
    let mut found = Panics::default();
    for seed in &corpus {
        found.run(target, seed);
    }
    let mut random = Random(1);
    for round in 0..count {
        let input = mutate(&mut random, &corpus);
        found.run(target, &input);
        // Mutations of mutations, too.
        if round % 8 == 0 && corpus.len() < 200 {
            corpus.push(input);
        }
    }
    assert!(
        found.0.is_empty(),
        "{name}: {:#?}",
        found.0.iter().map(|(text, input)| format!("{text}: {input:?}")).collect::<Vec<_>>()
    );
}
