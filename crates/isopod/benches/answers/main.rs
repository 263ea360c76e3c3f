//! Differential test of isopod's API server against upstream's.
//!
//! Each server runs in its own network namespace and receives the same dry-run requests: the objects in `objects/` and
//! small mutations of them are created, updated, and applied both by another field manager and by the original one.
//! Each difference is printed once, isopod's side first, with the number of requests that show it.
//!
//! `cargo bench --bench answers -- [--seed N] [--changes N] [--create] [--update] [--apply] [--reapply] [KIND...]`
//! only reports; it does not pass or fail.

mod answer;
mod mutate;
#[allow(dead_code, reason = "`peer` uses all of it")]
#[path = "../peer/server.rs"]
mod server;
#[allow(dead_code, reason = "`peer` uses all of it")]
#[path = "../wire/mod.rs"]
mod wire;

use answer::ApiResponse;
use anyhow::{Context, Result, bail};
use futures::{StreamExt, TryStreamExt, stream};
use isopod_api::facts::{self, ResourceFacts};
use isopod_api::{Value, json, object, yaml};
use mutate::{Mutation, Pool, mutations};
use server::{Program, Server, programs};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use wire::Client;

const OBJECTS: [&str; 6] = [
    include_str!("objects/cluster.yaml"),
    include_str!("objects/core.yaml"),
    include_str!("objects/networking.yaml"),
    include_str!("objects/pods.yaml"),
    include_str!("objects/reviews.yaml"),
    include_str!("objects/workloads.yaml"),
];
/// Concurrent requests.
const CONCURRENCY: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Create,
    Update,
    /// Applied by a different field manager than the creator.
    Apply,
    /// Applied by the same field manager.
    Reapply,
}

struct Options {
    seed: u64,
    changes: usize,
    operations: Vec<Operation>,
    kinds: Vec<String>,
}

impl Options {
    fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self> {
        let mut out = Self { seed: 1, changes: 100, operations: Vec::new(), kinds: Vec::new() };
        while let Some(argument) = arguments.next() {
            let mut number =
                || arguments.next().and_then(|text| text.parse().ok()).context("a number is missing");
            match argument.as_str() {
                "--seed" => out.seed = number()?,
                "--changes" => out.changes = number()? as usize,
                "--create" => out.operations.push(Operation::Create),
                "--update" => out.operations.push(Operation::Update),
                "--apply" => out.operations.push(Operation::Apply),
                "--reapply" => out.operations.push(Operation::Reapply),
                // Cargo's own.
                "--bench" => {}
                flag if flag.starts_with('-') => bail!("unknown flag {flag}"),
                kind => out.kinds.push(kind.to_owned()),
            }
        }
        // Creates come first, when there is no such object.
        out.operations.sort();
        if out.operations.is_empty() {
            out.operations = vec![Operation::Create, Operation::Update, Operation::Apply, Operation::Reapply];
        }
        Ok(out)
    }
}

/// An object and its mutations.
struct Subject {
    object: Value,
    facts: &'static ResourceFacts,
    changes: Vec<Mutation>,
}

impl Subject {
    /// Each kind has its own namespace, since quotas and limits apply to a whole namespace.
    fn namespace(&self) -> String {
        self.facts.plural.to_string()
    }

    fn collection(&self) -> String {
        let version = object::api_version(&self.facts.group, &self.facts.version);
        let root = if self.facts.group.is_empty() { "api" } else { "apis" };
        match self.facts.namespaced {
            true => format!("/{root}/{version}/namespaces/{}/{}", self.namespace(), self.facts.plural),
            false => format!("/{root}/{version}/{}", self.facts.plural),
        }
    }

    fn path(&self) -> String {
        format!("{}/{}", self.collection(), self.object["metadata"]["name"].as_str().unwrap_or_default())
    }

    fn title(&self) -> String {
        format!("{} {}", self.facts.kind, self.object["metadata"]["name"].as_str().unwrap_or_default())
    }
}

fn subjects(options: &Options) -> Result<Vec<Subject>> {
    let mut objects = Vec::new();
    for document in OBJECTS.iter().flat_map(|file| file.split("\n---\n")) {
        objects.push(yaml::read(document.as_bytes())?.value);
    }
    let mut pool = Pool::default();
    objects.iter().for_each(|object| pool.add(object));
    let mut out = Vec::new();
    for object in objects {
        let text = |key: &str| object[key].as_str().unwrap_or_default();
        let (group, version) = object::split_api_version(text("apiVersion"));
        let facts = facts::builtin().resource_of_kind(group, version, text("kind"));
        let facts = facts.with_context(|| format!("an unknown kind: {}", text("kind")))?;
        if !options.kinds.is_empty() && !options.kinds.iter().any(|kind| *kind == facts.kind) {
            continue;
        }
        let mut changes = mutations(&object, &pool);
        // The selection depends on the seed, and a mutation keeps its rank when others are added.
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        changes.sort_by_cached_key(|change| hasher.hash_one((options.seed, change.to_string())));
        changes.truncate(options.changes);
        changes.insert(0, Mutation::none());
        out.push(Subject { object, facts, changes });
    }
    Ok(out)
}

/// Sends the object with each mutation, and returns the responses in order.
async fn ask(
    client: &Client,
    subject: &Subject,
    operation: Operation,
    base: &Value,
) -> Result<Vec<ApiResponse>> {
    let (method, path) = match operation {
        Operation::Create => ("POST", format!("{}?dryRun=All&fieldManager=creator", subject.collection())),
        Operation::Update => ("PUT", format!("{}?dryRun=All&fieldManager=updater", subject.path())),
        Operation::Apply => ("PATCH", format!("{}?dryRun=All&fieldManager=applier", subject.path())),
        Operation::Reapply => ("PATCH", format!("{}?dryRun=All&fieldManager=creator", subject.path())),
    };
    let one = |change: &Mutation| {
        let body = change.of(base);
        let path = path.clone();
        async move {
            let (code, answer) = client.ask(method, &path, body.to_string().into()).await?;
            anyhow::Ok(ApiResponse::new(code, &answer, &body))
        }
    };
    stream::iter(subject.changes.iter().map(one)).buffered(CONCURRENCY).try_collect().await
}

async fn prepare(client: &Client, subject: &Subject) -> Result<()> {
    let name = subject.namespace();
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    // Several objects share one.
    client.ask("POST", "/api/v1/namespaces", namespace.to_string().into()).await?;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    client
        .ask("POST", &format!("/api/v1/namespaces/{name}/serviceaccounts"), account.to_string().into())
        .await?;
    Ok(())
}

/// One server's responses, by subject, operation and mutation.
async fn answers(
    program: &Program,
    flags: &[&str],
    subjects: &[Subject],
    options: &Options,
) -> Result<Vec<Vec<Vec<ApiResponse>>>> {
    let server = Server::start_with(program, flags).await?;
    let client = &server.client;
    for subject in subjects {
        prepare(client, subject).await?;
    }
    let mut out = Vec::new();
    for subject in subjects {
        let mut own = Vec::new();
        let mut stored = None;
        for operation in &options.operations {
            let mut base = subject.object.clone();
            if *operation != Operation::Create {
                if !subject.facts.verbs.contains(&"get") {
                    // Reviews are not stored.
                    break;
                }
                if stored.is_none() {
                    stored = Some(create(client, subject).await?);
                }
                if *operation == Operation::Update {
                    base = stored.clone().unwrap_or_default();
                }
            }
            own.push(ask(client, subject, *operation, &base).await?);
        }
        out.push(own);
    }
    Ok(out)
}

/// Stores an object, by applying it.
async fn create(client: &Client, subject: &Subject) -> Result<Value> {
    let path = format!("{}?fieldManager=creator", subject.path());
    let stored = client.must("PATCH", &path, subject.object.to_string().into()).await?;
    Ok(serde_json::from_slice(&stored)?)
}

/// A difference without numbers and quoted values, so that similar ones group together.
fn signature(difference: &str) -> String {
    let unquoted = difference.split('"').step_by(2).flat_map(str::chars);
    unquoted.filter(|c| !c.is_ascii_digit()).collect()
}

fn main() -> Result<()> {
    let options = Options::parse(std::env::args().skip(1))?;
    println!("seed {}, {} changes of each object", options.seed, options.changes);
    let subjects = subjects(&options)?;
    let programs = programs()?;
    for program in &programs {
        println!("{}: {}", program.name, program.version()?);
    }
    let release = programs[1].release_flag()?;
    let flags: [&[&str]; 2] = [&[&release], &[]];
    let (subjects, options) = (&subjects, &options);
    let [ours, theirs] = std::thread::scope(|scope| {
        [0, 1]
            .map(|at| {
                let (program, flags) = (&programs[at], flags[at]);
                scope.spawn(move || {
                    isopod_testkit::netns::isolated(|| {
                        let runtime = tokio::runtime::Builder::new_multi_thread()
                            .worker_threads(1)
                            .enable_all()
                            .build()?;
                        runtime.block_on(answers(program, flags, subjects, options)).context(program.name)
                    })
                })
            })
            .map(|thread| thread.join().expect("a server's thread"))
    });
    let (ours, theirs) = (ours?, theirs?);
    let (mut requests, mut unequal) = (0, 0);
    for ((subject, ours), theirs) in subjects.iter().zip(&ours).zip(&theirs) {
        let mut found: BTreeMap<String, (usize, String)> = BTreeMap::new();
        let operations = [Operation::Create]
            .into_iter()
            .chain(options.operations.iter().copied().filter(|operation| *operation != Operation::Create));
        for ((operation, ours), theirs) in operations.zip(ours).zip(theirs) {
            for ((change, ours), theirs) in subject.changes.iter().zip(ours).zip(theirs) {
                requests += 1;
                let differences = ours.differences(theirs);
                unequal += usize::from(!differences.is_empty());
                for difference in differences {
                    let example = || format!("{operation:?}, {change}\n        {difference}");
                    found.entry(signature(&difference)).or_insert_with(|| (0, example())).0 += 1;
                }
            }
        }
        if !found.is_empty() {
            println!("\n{}", subject.title());
        }
        for (count, example) in found.values() {
            println!("    {count}× {example}");
        }
    }
    println!("\n{unequal} of {requests} answers differ");
    Ok(())
}
