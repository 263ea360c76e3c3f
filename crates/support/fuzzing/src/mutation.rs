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
    fn assert_none(&self, name: &str) {
        let found: Vec<_> = self.0.iter().map(|(text, input)| format!("{text}: {input:?}")).collect();
        assert!(found.is_empty(), "{name}: {found:#?}");
    }

    fn run(&mut self, target: fn(&[u8]), input: &[u8]) {
        let Err(panic) = std::panic::catch_unwind(|| target(input)) else { return };
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        self.0.entry(text.unwrap_or_default()).or_insert_with(|| input.to_vec());
    }
}

/// Changes an input: bytes, numbers at the edges, pieces left out, repeated, or of another input, and `words`.
fn mutate(random: &mut Random, corpus: &[Vec<u8>], words: &[&str]) -> Vec<u8> {
    let mut input = corpus[random.below(corpus.len())].clone();
    for _ in 0..1 + random.below(6) {
        let at = random.below(input.len() + 1);
        let longest = 1 + random.below(40);
        let length = random.below(longest).min(input.len() - at);
        if !words.is_empty() && random.below(3) == 0 {
            let word = words[random.below(words.len())];
            input.splice(at..at + length.min(random.below(8)), word.bytes());
            continue;
        }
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
    run_mutations_with_words(targets, name, count, &[]);
}

/// Like [`run_mutations`] for a text format: a third of the changes put in one of its tokens.
///
/// # Panics
/// The target panics on an input.
pub fn run_mutations_with_words(targets: &[Target], name: &str, count: usize, words: &[&str]) {
    let (_, target, seeds) = find(targets, name);
    let mut corpus = seeds();
    let mut found = Panics::default();
    for seed in &corpus {
        found.run(target, seed);
    }
    let mut random = Random(1);
    for round in 0..count {
        let input = mutate(&mut random, &corpus, words);
        found.run(target, &input);
        // Mutations of mutations, too.
        if round % 8 == 0 && corpus.len() < 200 {
            corpus.push(input);
        }
    }
    found.assert_none(name);
}

/// Runs a target that reads its input as instructions on its seeds and on random bytes: one input for each of
/// `lengths`, the same in every run.
///
/// # Panics
/// The target panics on an input.
pub fn run_random(targets: &[Target], name: &str, lengths: impl IntoIterator<Item = usize>) {
    let (_, target, seeds) = find(targets, name);
    let mut found = Panics::default();
    for seed in seeds() {
        found.run(target, &seed);
    }
    let mut state = 1u64;
    let mut byte = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as u8
    };
    for length in lengths {
        found.run(target, &(0..length).map(|_| byte()).collect::<Vec<_>>());
    }
    found.assert_none(name);
}

fn find(targets: &[Target], name: &str) -> Target {
    *targets.iter().find(|(other, ..)| *other == name).expect("a target")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGETS: &[Target] = &[
        ("word", |input| assert!(!input.windows(6).any(|part| part == b"$patch"), "found the word"), seeds),
        ("length", |input| assert!(input.len() != 9, "found the length"), seeds),
    ];

    fn seeds() -> Vec<Vec<u8>> {
        vec![b"seed".to_vec()]
    }

    #[test]
    #[should_panic(expected = "found the word")]
    fn mutations_contain_the_given_words() {
        run_mutations_with_words(TARGETS, "word", 50, &["$patch"]);
    }

    #[test]
    #[should_panic(expected = "found the length")]
    fn random_inputs_have_the_given_lengths() {
        run_random(TARGETS, "length", [3, 9]);
    }
}
