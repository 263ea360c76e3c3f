//! `make bench`: compares isopod's etcd with Debian's, in clusters of one and three members on one machine.
//!
//! Both sync each write to the same disk and are driven by the same client over plaintext gRPC: `h2load` for workloads
//! that repeat one request, this program for the others. The two are measured alternately several times, and the
//! medians are compared. Timings are only reported.
//! Run `cargo bench -p isopod --bench store`; add words from a metric's name to select it.

mod floor;
mod group;
mod h2load;
mod load;

use anyhow::{Context, Result};
use group::{Group, Program};
use isopod_figures::{Row, Table, Unit};
use load::Load;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Rounds per measurement and server.
const ROUNDS: usize = 3;
/// Duration of the baseline measurement with a minimal server.
const FLOOR_TIME: Duration = Duration::from_secs(2);
/// How often a leader is killed.
const ELECTIONS: usize = 5;
/// Keys whose memory is measured.
const MEMORY_KEYS: usize = 1_000_000;

/// The ratio to etcd's rate that is wanted from 100 clients on.
const RATIO_BUDGET: Option<f64> = Some(3.0);

/// What is measured, and its budget.
const LOADS: [(Load, Option<f64>); 10] = [
    (Load::Puts(1), None),
    (Load::Puts(100), RATIO_BUDGET),
    (Load::Puts(1000), RATIO_BUDGET),
    (Load::Ranges { clients: 1, serializable: false }, None),
    (Load::Ranges { clients: 100, serializable: false }, RATIO_BUDGET),
    (Load::Ranges { clients: 1, serializable: true }, None),
    (Load::Ranges { clients: 100, serializable: true }, RATIO_BUDGET),
    (Load::Lists(10), None),
    (Load::Mixed(100), RATIO_BUDGET),
    (Load::FanOut(500), RATIO_BUDGET),
];

fn programs() -> Result<[Program; 2]> {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/etcd-3.5/usr/bin/etcd");
    let theirs = [tools, PathBuf::from("/usr/bin/etcd")].into_iter().find(|path| path.exists());
    Ok([
        Program::new(isopod_testkit::product(env!("CARGO_BIN_EXE_isopod")).into(), &["etcd"]),
        Program::new(theirs.context("no etcd to compare with: run scripts/install-deps test")?, &[]),
    ])
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Adds isopod's value, etcd's, and their ratio.
fn beside(row: Row, ours: f64, theirs: f64, unit: Unit) -> Row {
    row.column("isopod", ours, unit).column("etcd", theirs, unit).column("Ratio", ours / theirs, Unit::Times)
}

async fn rates(programs: &[Program; 2], members: usize, words: &[String]) -> Result<()> {
    println!("\n{members} member(s)");
    let table = if members == 1 { Table::Store } else { Table::StoreOfThree };
    let groups = [Group::start(&programs[0], members).await?, Group::start(&programs[1], members).await?];
    for group in &groups {
        load::prepare(group).await?;
    }
    let chosen = |load: &Load| words.is_empty() || words.iter().any(|word| load.to_string().contains(word));
    for (load, budget) in LOADS.into_iter().filter(|(load, ..)| chosen(load)) {
        let mut rates = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for (group, rates) in groups.iter().zip(&mut rates) {
                rates.push(load.run(group).await.with_context(|| load.to_string())?);
            }
        }
        let [ours, theirs] = rates.map(median);
        beside(table.row(load.to_string()), ours, theirs, Unit::PerSecond).at_least(budget).report();
    }
    Ok(())
}

async fn memory(programs: &[Program; 2]) -> Result<()> {
    let mut resident = Vec::new();
    for program in programs {
        let group = Group::start(program, 1).await?;
        let before = group.resident()?;
        load::fill(&group, MEMORY_KEYS).await?;
        resident.push((group.resident()? - before) / 1e6);
    }
    println!();
    let row = Table::StoreResources.row("memory for a million keys of 250 bytes, one member");
    beside(row, resident[0], resident[1], Unit::Megabytes).at_most(0.5).report();
    Ok(())
}

/// Runs etcdctl's performance check against each store.
async fn checks(programs: &[Program; 2]) -> Result<()> {
    for program in programs {
        let group = Group::start(program, 1).await?;
        for check in ["perf", "datascale"] {
            let mut command = Command::new("etcdctl");
            command.env("ETCDCTL_API", "3").args(["--endpoints", &group.leader_url().await?, "check", check]);
            let output = tokio::task::spawn_blocking(move || command.output()).await??;
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            // The findings follow a progress bar on the same line.
            let findings = ["PASS: ", "FAIL: "].map(|found| text.find(found)).into_iter().flatten().min();
            let findings = &text[findings.context("etcdctl found nothing out")?..];
            println!("\netcdctl check {check}, {}:\n{}", program.version()?, findings.trim_end());
        }
    }
    Ok(())
}

/// From the leader's death until another member has acknowledged a write.
async fn election(program: &Program) -> Result<f64> {
    let mut group = Group::start(program, 3).await?;
    let mut times = Vec::new();
    for _ in 0..ELECTIONS {
        let (leader, id) = group.leader().await?;
        group.kill(leader)?;
        let begin = Instant::now();
        group.leader_after(id, Duration::from_secs(30)).await?;
        times.push(begin.elapsed().as_secs_f64() * 1000.0);
        group.launch(leader)?;
        group.all_answer().await?;
    }
    Ok(median(times))
}

async fn compare(words: &[String]) -> Result<()> {
    let programs = programs()?;
    println!("{} beside {}", programs[0].version()?, programs[1].version()?);
    println!("per second, on {} cores shared with the client", std::thread::available_parallelism()?);
    let mut floors = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        floors.iter_mut().zip(floor::rates(FLOOR_TIME).await?).for_each(|(floors, rate)| floors.push(rate));
    }
    let [answers, writes] = floors.map(median);
    println!("a lone client gets {answers:.0} answers from a server that does nothing else,");
    println!("and {writes:.0} from one that writes and syncs before each");
    for members in [1, 3] {
        rates(&programs, members, words).await?;
    }
    if !words.is_empty() {
        return Ok(());
    }
    memory(&programs).await?;
    checks(&programs).await?;
    let [ours, theirs] = [election(&programs[0]).await?, election(&programs[1]).await?];
    let row = Table::StoreResources.row("failover: from the leader's exit to the next write, three members");
    beside(row, ours, theirs, Unit::Milliseconds).report();
    Ok(())
}

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    isopod_testkit::netns::isolated(|| {
        tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(compare(&words))
    })
}
