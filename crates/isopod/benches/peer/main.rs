//! `make bench`: compares isopod's API server on its own store with upstream's kube-apiserver on etcd 3.5. They
//! alternate within one run, with the same flags, certificates, objects and client. Both stores sync each write to the
//! same disk.
//!
//! Run `cargo bench -p isopod --bench peer`; add words from a metric's name to select it, or `alone` to skip upstream.
//!
//! `scripts/install-peer` installs upstream's binary in `target/tools/kubernetes-server`. Timings are only reported.

mod load;
mod server;
#[path = "../wire/mod.rs"]
mod wire;

use anyhow::{Context, Result};
use load::{LOADS, Load};
use server::{Server, ours, programs};
use std::time::Duration;

/// Rounds per measurement and server.
const ROUNDS: usize = 5;
/// Timeout for one round.
const FIGURE_MAX: Duration = Duration::from_secs(60);

/// The results of one program.
#[derive(Default)]
struct Measurements {
    /// Operations per second, and the server's CPU time per operation in µs.
    loads: Vec<[f64; 2]>,
    cpu_seconds: f64,
    empty_mib: f64,
    full_mib: f64,
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Prints isopod's value, upstream's, and their ratio.
fn beside(values: &[f64], ratio: fn(f64, f64) -> f64) {
    values.iter().for_each(|value| print!("{value:>12.1}"));
    if let [ours, theirs] = values {
        print!("{:>8}", format!("{:.1}×", ratio(*ours, *theirs)));
    }
}

/// One round of a measurement: the rate, and the server's CPU time per operation in µs.
async fn take(load: &Load, server: &Server, round: usize) -> Result<[f64; 2]> {
    let before = server.usage()?.cpu_seconds;
    let rate = tokio::time::timeout(FIGURE_MAX, (load.run)(server.client.clone(), round)).await??;
    Ok([rate, (server.usage()?.cpu_seconds - before) * 1e6 / load.times as f64])
}

async fn compare(words: &[String]) -> Result<()> {
    let alone = words.iter().any(|word| word == "alone");
    let words: Vec<&String> = words.iter().filter(|word| *word != "alone").collect();
    let chosen = |what: &str| words.is_empty() || words.iter().any(|word| what.contains(word.as_str()));
    let loads: Vec<&Load> = LOADS.iter().filter(|load| chosen(load.what)).collect();
    let programs = if alone { vec![ours()] } else { programs()?.into() };
    for program in &programs {
        println!("{}: {}", program.name, program.version()?);
    }
    println!("per second, on {} cores shared with the client", std::thread::available_parallelism()?);
    println!(
        "{:<40}{:>12}{:>12}{:>8}   CPU for each in µs, in the same order",
        "", "isopod", "upstream", "ratio"
    );
    let mut servers = Vec::new();
    for program in &programs {
        let server = Server::start(program).await.with_context(|| program.name.to_owned())?;
        let empty = server.usage()?;
        load::prepare(&server.client).await?;
        servers.push((program.name, server, empty));
    }
    let mut taken: Vec<Measurements> = servers.iter().map(|_| Measurements::default()).collect();
    for load in &loads {
        let mut rounds = vec![Vec::new(); servers.len()];
        // The servers alternate, since the load on a VM's host varies from minute to minute.
        for round in 0..ROUNDS {
            for ((name, server, _), rounds) in servers.iter().zip(&mut rounds) {
                rounds
                    .push(take(load, server, round).await.with_context(|| format!("{name}: {}", load.what))?);
            }
        }
        for (taken, rounds) in taken.iter_mut().zip(rounds) {
            taken.loads.push([0, 1].map(|at| median(rounds.iter().map(|round| round[at]).collect())));
        }
    }
    for (taken, (_, server, empty)) in taken.iter_mut().zip(&servers) {
        let full = server.usage()?;
        taken.cpu_seconds = full.cpu_seconds - empty.cpu_seconds;
        (taken.empty_mib, taken.full_mib) = (empty.resident_mib, full.resident_mib);
    }
    for (number, load) in loads.iter().enumerate() {
        let of_all = |at: usize| taken.iter().map(|taken| taken.loads[number][at]).collect::<Vec<_>>();
        print!("{:<40}", load.what);
        beside(&of_all(0), |ours, theirs| ours / theirs);
        beside(&of_all(1), |ours, theirs| theirs / ours);
        println!("{}", load.budget.map(|times| format!("   budget {times}×")).unwrap_or_default());
    }
    let print = |what: &str, figure: fn(&Measurements) -> f64| {
        print!("{what:<40}");
        beside(&taken.iter().map(figure).collect::<Vec<_>>(), |ours, theirs| theirs / ours);
        println!();
    };
    print("seconds of CPU for all, with the store", |taken| taken.cpu_seconds);
    print("MiB resident when empty", |taken| taken.empty_mib);
    print("MiB resident after all of it", |taken| taken.full_mib);
    Ok(())
}

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    isopod_testkit::netns::isolated(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(compare(&words))
    })
}
