//! Compares what isopod sends to the kernel with what the real `nft` makes of the same rules as text.
//!
//! Everything acts on the calling thread's network namespace, which must be [the test's own](crate::netns::isolated).

use crate::netns::{isolated, run};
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

/// The ruleset as `nft` reads it: the kernel's expressions of each rule, and then the listing.
#[must_use]
pub fn state() -> String {
    // This output has the elements in the order of the kernel's hash tables. The listing has them too.
    let expressions = run("nft --debug=netlink list ruleset");
    let expressions = expressions.lines().filter(|line| line.starts_with("  ["));
    let listing = run("nft list ruleset");
    let mut parts = listing.split("elements = {");
    let start = parts.next().unwrap_or_default().to_owned();
    let sets = parts.map(|part| {
        let (elements, rest) = part.split_once('}').expect("the end of the elements");
        let mut elements: Vec<&str> = elements.split(',').map(str::trim).collect();
        elements.sort_unstable();
        elements.join("\n") + rest
    });
    expressions.map(str::to_owned).chain([start]).chain(sets).collect::<Vec<_>>().join("\n")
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
