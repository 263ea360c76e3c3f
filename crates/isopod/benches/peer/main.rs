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
use isopod_figures::{Headline, Row, Table, Unit};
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

/// Adds isopod's value and, if upstream was measured, its value and how many times larger that is.
fn beside(row: Row, columns: [&str; 3], values: &[f64], unit: Unit) -> Row {
    let row = row.column(columns[0], values[0], unit);
    let [ours, theirs] = *values else { return row };
    row.column(columns[1], theirs, unit).column(columns[2], theirs / ours, Unit::Times)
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
    println!("on {} cores shared with the client", std::thread::available_parallelism()?);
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
        let mut row = Table::ApiServer.row(load.what);
        for (column, rate) in ["isopod", "Upstream"].into_iter().zip(of_all(0)) {
            row = row.column(column, rate, Unit::PerSecond);
        }
        let columns = ["isopod, CPU time each", "Upstream, CPU time each", "CPU ratio"];
        beside(row, columns, &of_all(1), Unit::Microseconds)
            .at_least(load.budget.filter(|_| !alone))
            .report();
    }
    // The README's figures are ratios over all loads.
    let is_whole = !alone && words.is_empty();
    let report = |what: &str, unit, headline: Option<Headline>, figure: fn(&Measurements) -> f64| {
        let values: Vec<f64> = taken.iter().map(figure).collect();
        let row = beside(Table::ApiServerTotals.row(what), ["isopod", "Upstream", "Ratio"], &values, unit);
        row.headline(headline.filter(|_| is_whole)).report();
    };
    report("CPU time", Unit::Seconds, Some(Headline::CpuRatio), |taken| taken.cpu_seconds);
    report("resident memory, empty", Unit::Mebibytes, None, |taken| taken.empty_mib);
    report("resident memory, after the run", Unit::Mebibytes, Some(Headline::MemoryRatio), |taken| {
        taken.full_mib
    });
    Ok(())
}

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    isopod_testkit::netns::isolated(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(compare(&words))
    })
}
