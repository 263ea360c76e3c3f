//! Runs a fuzz target on its seeds and on mutations of them, which are the same in every run. See docs/fuzzing.md.

/// splitmix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % limit.max(1) as u64) as usize
    }
}

fn mutate(random: &mut Random, seeds: &[Vec<u8>]) -> Vec<u8> {
    let mut input = seeds[random.below(seeds.len())].clone();
    for _ in 0..=random.below(3) {
        let at = random.below(input.len() + 1);
        let (kind, end) = (random.below(6), (at + 1).min(input.len()));
        let (until, bytes) = match kind {
            0 => ((at + random.below(16)).min(input.len()), Vec::new()),
            // A part of any seed.
            1 => {
                let other = &seeds[random.below(seeds.len())];
                let part = &other[random.below(other.len())..];
                (at, part[..random.below(40).min(part.len())].to_vec())
            }
            // A line of any seed, between two lines.
            2 => {
                let lines: Vec<_> =
                    seeds[random.below(seeds.len())].split_inclusive(|byte| *byte == b'\n').collect();
                let line = lines.get(random.below(lines.len())).copied().unwrap_or_default();
                let start = input[..at].iter().rposition(|byte| *byte == b'\n').map_or(at, |end| end + 1);
                input.splice(start..start, line.iter().copied());
                continue;
            }
            3 => (end, input[at..end].iter().map(|byte| byte ^ (1 << random.below(8))).collect()),
            // Lengths, counts and types are mostly small.
            4 => (end, vec![random.below(66) as u8]),
            _ => (end, vec![random.below(256) as u8]),
        };
        input.splice(at..until, bytes);
    }
    input
}

/// Runs each target, given by name, function and seeds, on its seeds and `count` mutations.
///
/// # Panics
/// If a target does, with the first few inputs that made it.
#[allow(clippy::type_complexity, reason = "the `Target` of each crate's `fuzz` module")]
pub fn run(targets: &[(&str, fn(&[u8]), fn() -> Vec<Vec<u8>>)], count: usize) {
    let mut failures = Vec::new();
    for (name, target, seeds) in targets {
        let (seeds, mut random) = (seeds(), Random(1));
        let inputs = seeds.iter().cloned().chain((0..count).map(|_| mutate(&mut random, &seeds)));
        let failed = inputs.filter(|input| std::panic::catch_unwind(|| target(input)).is_err());
        failures.extend(failed.take(5).map(|input| format!("{name}: {}", input.escape_ascii())));
    }
    assert!(failures.is_empty(), "these inputs fail:\n{}", failures.join("\n"));
}
