//! Compares what isopod sends to the kernel with what the real `nft` makes of the same rules as text.
//!
//! Everything acts on the calling thread's network namespace, which must be [the test's own](crate::netns::isolated).

use crate::netns::{isolated, run};
use std::collections::BTreeMap;
use std::process::Command;

/// Runs a future on a runtime whose threads are in the caller's network namespace.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}

/// Loads a script with `nft -f`; it must succeed.
pub fn load(script: &str) {
    let finished = crate::run(Command::new("nft").args(["-f", "-"]), Some(script)).expect("run nft");
    assert!(finished.ok, "nft refused the script: {}", finished.err);
}

/// The ruleset as `nft` reads it: the kernel's expressions of each rule, and then the listing. Chains, sets and elements
/// are sorted, since the order in which they were created has no effect.
#[must_use]
pub fn state() -> String {
    expressions() + &listing()
}

fn expressions() -> String {
    let output = run("nft --debug=netlink list ruleset");
    let (mut chains, mut chain) = (BTreeMap::<_, String>::new(), Vec::new());
    for line in output.lines() {
        if line.starts_with("  [") {
            chains.entry(chain.join(" ")).or_default().extend([line, "\n"]);
        } else {
            // A rule's expressions follow its family, table, chain and handle.
            chain = line.split(' ').take(3).collect();
        }
    }
    chains.iter().flat_map(|(chain, expressions)| [chain, "\n", expressions]).collect()
}

fn listing() -> String {
    let sort_elements = |object: &str| match object.split_once("elements = {") {
        None => object.trim().to_owned(),
        Some((start, rest)) => {
            let (elements, rest) = rest.split_once('}').expect("the end of the elements");
            let mut elements: Vec<&str> = elements.split(',').map(str::trim).collect();
            elements.sort_unstable();
            [start.trim(), &elements.join("\n"), rest].join("\n")
        }
    };
    let mut objects = Vec::new();
    for table in run("nft list ruleset").split_terminator("\n}\n") {
        let start = ["\n\tchain ", "\n\tset ", "\n\tmap "].iter().filter_map(|word| table.find(word)).min();
        let (head, body) = table.split_at(start.unwrap_or(table.len()));
        objects.push(head.to_owned());
        objects.extend(body.split("\n\n").map(|object| format!("{head}\n{}", sort_elements(object))));
    }
    objects.sort_unstable();
    objects.join("\n")
}

/// Asserts that `apply` leaves the same state after each script as `nft -f` does with its text, and that `nft` loads
/// its own listing of each state.
pub fn assert_equivalent<S: std::fmt::Display + Sync>(scripts: &[S], apply: impl Fn(&S) + Sync) {
    let states = |apply: &(dyn Fn(&S) + Sync)| {
        let step = |script: &S| {
            apply(script);
            (state(), run("nft list ruleset"))
        };
        isolated(|| scripts.iter().map(step).collect::<Vec<_>>())
    };
    let expected = states(&|script| load(&script.to_string()));
    for (step, ((state, listing), (expected, _))) in states(&apply).iter().zip(&expected).enumerate() {
        let difference = state.lines().zip(expected.lines()).find(|(own, real)| own != real);
        assert!(state == expected, "step {step}: own and nft's state differ: {difference:?} in\n{state}");
        isolated(|| load(listing));
    }
}
