//! Shortens a BPF program by testing ranges of values where it tests each value.
//!
//! libseccomp emits one comparison for each system call and architecture, about a thousand for the default profile. The
//! kernel verifies, converts and compiles them all for each new process, which costs more than the `execve`.
//!
//! The result takes the same decision for every input. It has only the instructions of the original and `JGT` and `JA`,
//! so the kernel's cache of calls that are always allowed works as well.

use std::collections::{BTreeMap, HashMap};

use super::{IF_ABOVE, IF_EQUAL, Instruction, JUMP, RETURN};

/// The bits of an opcode that give its class, such as that of [`JUMP`] or [`RETURN`].
const CLASS: u16 = 0x07;
/// The kernel's limit on a program, which bounds the recursion here.
const INSTRUCTIONS_MAX: usize = 4096;

/// An equivalent program that is no longer.
pub(super) fn shorten(program: Vec<Instruction>) -> Vec<Instruction> {
    reassemble(&program).filter(|shortened| shortened.len() < program.len()).unwrap_or(program)
}

fn reassemble(source: &[Instruction]) -> Option<Vec<Instruction>> {
    if source.len() > INSTRUCTIONS_MAX {
        return None;
    }
    let mut assembler = Assembler { source, ..Assembler::default() };
    let entry = assembler.place(0)?;
    assembler.within(entry, 0);
    Some(assembler.reversed.into_iter().rev().collect())
}

/// The position of an instruction, counted from the end of the new program.
type Label = usize;

/// Writes a program from its end, so that the target of each jump is known.
#[derive(Default)]
struct Assembler<'a> {
    source: &'a [Instruction],
    reversed: Vec<Instruction>,
    /// By position in the source.
    placed: HashMap<usize, Label>,
    /// By the value returned.
    returns: HashMap<u32, Label>,
    /// The latest instruction that leads to a distant one.
    relays: HashMap<Label, Label>,
}

/// Values up to `last` that no earlier range has.
#[derive(Clone, Copy)]
struct Range {
    last: u32,
    target: Label,
}

impl Assembler<'_> {
    /// Writes the source's instruction at `at` and all that it leads to. Returns `None` if that leaves the program.
    fn place(&mut self, at: usize) -> Option<Label> {
        let (at, instruction) = self.after_jumps(at)?;
        if let Some(label) = self.placed.get(&at) {
            return Some(*label);
        }
        let Instruction { code, jt, jf, k } = instruction;
        let label = match code {
            RETURN => match self.returns.get(&k) {
                Some(label) => *label,
                None => {
                    let label = self.push(instruction);
                    *self.returns.entry(k).or_insert(label)
                }
            },
            IF_EQUAL => {
                let ranges = self.ranges(at)?;
                self.select(&ranges)?
            }
            _ if code & CLASS == RETURN => self.push(instruction),
            _ if code & CLASS == JUMP => {
                let (taken, other) =
                    (self.place(at + 1 + usize::from(jt))?, self.place(at + 1 + usize::from(jf))?);
                self.branch(code, k, taken, other)?
            }
            _ => {
                let next = self.place(at + 1)?;
                self.within(next, 0);
                self.push(instruction)
            }
        };
        self.placed.insert(at, label);
        Some(label)
    }

    fn after_jumps(&self, mut at: usize) -> Option<(usize, Instruction)> {
        loop {
            match *self.source.get(at)? {
                Instruction { code: JUMP, k, .. } => at += 1 + usize::try_from(k).ok()?,
                instruction => return Some((at, instruction)),
            }
        }
    }

    /// Where the chain of tests for equality at `at` sends all values, in ascending order.
    fn ranges(&mut self, mut at: usize) -> Option<Vec<Range>> {
        let mut cases = BTreeMap::new();
        while let (test, Instruction { code: IF_EQUAL, jt, jf, k }) = self.after_jumps(at)? {
            cases.entry(k).or_insert(test + 1 + usize::from(jt));
            at = test + 1 + usize::from(jf);
        }
        let otherwise = self.place(at)?;
        let mut ranges: Vec<Range> = Vec::new();
        let mut extend = |last, target| match ranges.last_mut() {
            Some(range) if range.last >= last => {}
            Some(range) if range.target == target => range.last = last,
            _ => ranges.push(Range { last, target }),
        };
        for (value, target) in cases {
            if let Some(before) = value.checked_sub(1) {
                extend(before, otherwise);
            }
            extend(value, self.place(target)?);
        }
        extend(u32::MAX, otherwise);
        Some(ranges)
    }

    /// Writes the tests that send each value to the target of its range.
    fn select(&mut self, ranges: &[Range]) -> Option<Label> {
        let (mut above, mut rest) = ranges.split_last().map(|(top, rest)| (top.target, rest))?;
        let mut next = above;
        loop {
            match rest {
                [] => return Some(next),
                // One value between two ranges of the same target needs one test, not two.
                [lower @ .., below, single] if single.last == below.last + 1 && below.target == above => {
                    next = self.branch(IF_EQUAL, single.last, single.target, next)?;
                    rest = lower;
                }
                [lower @ .., range] => {
                    next = self.branch(IF_ABOVE, range.last, next, range.target)?;
                    (above, rest) = (range.target, lower);
                }
            }
        }
    }

    fn branch(&mut self, code: u16, k: u32, taken: Label, other: Label) -> Option<Label> {
        // A relay for the second target moves the first one away.
        let taken = self.within(taken, u8::MAX - 1);
        let other = self.within(other, u8::MAX);
        let (jt, jf) = (self.distance(taken).try_into().ok()?, self.distance(other).try_into().ok()?);
        Some(self.push(Instruction { code, jt, jf, k }))
    }

    /// An instruction with the effect of `target` that the next one reaches by skipping at most `distance_max`.
    fn within(&mut self, target: Label, distance_max: u8) -> Label {
        let nearest = self.relays.get(&target).copied().unwrap_or(target);
        if self.distance(nearest) <= usize::from(distance_max) {
            return nearest;
        }
        let k = u32::try_from(self.distance(target)).unwrap_or(u32::MAX);
        let copy = Some(self.reversed[target]).filter(|instruction| instruction.code == RETURN);
        let relay = self.push(copy.unwrap_or(Instruction { code: JUMP, jt: 0, jf: 0, k }));
        self.relays.insert(target, relay);
        relay
    }

    fn distance(&self, target: Label) -> usize {
        self.reversed.len() - 1 - target
    }

    fn push(&mut self, instruction: Instruction) -> Label {
        self.reversed.push(instruction);
        self.reversed.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::{ARM, ARM_PRIVATE_FIRST, IF_AT_LEAST, LOAD, NATIVE, X32_FIRST, compile_each_call};
    use super::*;

    const AND: u16 = 0x54;
    const I386: u32 = 0x4000_0003;

    /// Runs a program on the words of a `struct seccomp_data`.
    fn decide(program: &[Instruction], data: &[u32; 16]) -> u32 {
        let (mut at, mut value) = (0, 0);
        loop {
            let Instruction { code, jt, jf, k } = program[at];
            let skip = |holds: bool| usize::from(if holds { jt } else { jf });
            at += 1;
            match code {
                LOAD => value = data[k as usize / 4],
                AND => value &= k,
                JUMP => at += k as usize,
                IF_EQUAL => at += skip(value == k),
                IF_ABOVE => at += skip(value > k),
                IF_AT_LEAST => at += skip(value >= k),
                RETURN => return k,
                _ => panic!("unknown opcode {code:#x}"),
            }
        }
    }

    /// Compares the decisions for every call of every architecture. Returns the two lengths.
    fn compare(profile: Value, arguments: &[u32]) -> (usize, usize) {
        let original = compile_each_call(&serde_json::from_value(profile).unwrap()).unwrap();
        let shortened = reassemble(&original).unwrap();
        for (architecture, first) in [
            (NATIVE, 0),
            (NATIVE, X32_FIRST - 10),
            (NATIVE, u32::MAX - 599),
            (I386, 0),
            (ARM, 0),
            (ARM, ARM_PRIVATE_FIRST),
            (1, 0),
        ] {
            for number in first..=first + 599 {
                for (low, high) in arguments.iter().map(|low| (*low, 0)).chain([(0, 1)]) {
                    let mut data = std::array::from_fn(|word| if word % 2 == 0 { low } else { high });
                    (data[0], data[1]) = (number, architecture);
                    assert_eq!(decide(&shortened, &data), decide(&original, &data), "{data:x?}");
                }
            }
        }
        (original.len(), shortened.len())
    }

    #[test]
    fn the_default_profile_decides_the_same_with_a_third_of_the_instructions() {
        let arguments = [0, 1, 7, 8, 9, 39, 40, 41, 0x2_0000, 0x2_0008, 0x1000_0000, u32::MAX - 1, u32::MAX];
        let profile = isopod_runtime::default_seccomp(&Default::default(), std::env::consts::ARCH);
        let (original, shortened) = compare(profile, &arguments);
        assert!(shortened * 3 <= original, "{shortened} of {original}");
    }

    /// Short ranges and conditions on many calls make jumps of more than 255 instructions.
    #[test]
    fn irregular_profiles_decide_the_same() {
        for period in [3, 5, 8, 13] {
            let rules = (0..450).filter_map(|number| {
                let name = libseccomp::ScmpSyscall::from(number).get_name().ok()?;
                let equal = json!([{"index": 0, "value": number % 4, "op": "SCMP_CMP_EQ"}]);
                Some(match number % period {
                    0 => return None,
                    3 => json!({"names": [name], "action": "SCMP_ACT_LOG", "args": equal}),
                    4 => json!({"names": [name], "action": "SCMP_ACT_ERRNO", "errnoRet": 2 + number % 7}),
                    _ => json!({"names": [name], "action": "SCMP_ACT_ALLOW"}),
                })
            });
            let profile = json!({
                "defaultAction": "SCMP_ACT_ERRNO",
                "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X32", "SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
                "syscalls": rules.collect::<Vec<_>>(),
            });
            let (original, shortened) = compare(profile, &[0, 1, 2, 3, 4]);
            assert!(shortened > 256, "{period}: {shortened} of {original}");
        }
    }
}
