//! Requests that go on during the faults.
//!
//! A stream is one kind of request at one node. Its results are a file in the shared directory, with `+` for a success
//! and `-` for a failure. Threads write to the API and call the Ingress at each server; pods resolve and call a
//! Service, and write to their volumes.

use crate::api::Api;
use crate::cluster::TestCluster;
use crate::plan::{NODES, SERVERS, node_name};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PAUSE: Duration = Duration::from_millis(500);

/// The kinds of streams, and at how many of the first nodes each one runs.
const KINDS: [(&str, usize); 5] =
    [("write", SERVERS), ("ingress", SERVERS), ("dns", NODES), ("service", NODES), ("volume", NODES)];

/// How many results each stream had at some moment.
pub(crate) struct TrafficMark(Vec<usize>);

#[derive(Default)]
struct Writes {
    /// Each with the time from its request to its response.
    acknowledged: Vec<(String, Range<Instant>)>,
    /// The times that restores have undone.
    undone: Vec<Range<Instant>>,
}

/// The running threads, which stop when it is dropped.
pub(crate) struct Traffic {
    directory: PathBuf,
    writes: Arc<Mutex<Writes>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

fn stream(kind: &str, node: usize) -> String {
    format!("{kind}-{}", node_name(node))
}

fn streams() -> impl Iterator<Item = String> {
    KINDS.into_iter().flat_map(|(kind, nodes)| (0..nodes).map(move |node| stream(kind, node)))
}

fn record(file: &Path, succeeded: bool) {
    let mut file = File::options().create(true).append(true).open(file).expect("open a stream");
    file.write_all(if succeeded { b"+" } else { b"-" }).expect("record a result");
}

fn write(api: &Api, server: usize, name: &str) -> bool {
    let body =
        format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{name: {name}}}}}");
    api.send(server, "POST", CONFIG_MAPS, Some(&body)).is_ok()
}

impl Traffic {
    pub(crate) fn start(cluster: &TestCluster) -> Self {
        let (writes, stop) = (Arc::default(), Arc::default());
        let mut traffic = Self { directory: cluster.shared(), writes, stop, threads: Vec::new() };
        for server in 0..SERVERS {
            let (api, writes) = (cluster.api.clone(), traffic.writes.clone());
            traffic.repeat(&stream("write", server), move |number| {
                let (name, sent) = (format!("{}-{number}", node_name(server)), Instant::now());
                let written = write(&api, server, &name);
                let write = written.then(|| (name, sent..Instant::now()));
                writes.lock().expect("not poisoned").acknowledged.extend(write);
                written
            });
            let api = cluster.api.clone();
            traffic.repeat(&stream("ingress", server), move |_| {
                api.ingress(server).is_ok_and(|page| page.starts_with("web-"))
            });
        }
        traffic
    }

    fn repeat(&mut self, stream: &str, request: impl Fn(u64) -> bool + Send + 'static) {
        let (file, stop) = (self.directory.join(stream), self.stop.clone());
        self.threads.push(std::thread::spawn(move || {
            for number in (0..u64::MAX).take_while(|_| !stop.load(Ordering::Relaxed)) {
                record(&file, request(number));
                std::thread::sleep(PAUSE);
            }
        }));
    }

    fn results(&self, stream: &str) -> Result<String> {
        match std::fs::read_to_string(self.directory.join(stream)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            read => Ok(read?),
        }
    }

    pub(crate) fn mark(&self) -> Result<TrafficMark> {
        let lengths: Result<Vec<usize>> = streams().map(|stream| Ok(self.results(&stream)?.len())).collect();
        Ok(TrafficMark(lengths?))
    }

    /// Each stream with its results after `mark`.
    fn since(&self, mark: &TrafficMark) -> Result<Vec<(String, String)>> {
        let read = |(stream, from): (String, &usize)| -> Result<(String, String)> {
            let results = self.results(&stream)?.split_off(*from);
            Ok((stream, results))
        };
        streams().zip(&mark.0).map(read).collect()
    }

    /// Fails if a request failed after `mark` or, with `everywhere`, if a stream has had no success since.
    pub(crate) fn succeeds_since(&self, mark: &TrafficMark, everywhere: bool) -> Result<()> {
        for (stream, results) in self.since(mark)? {
            ensure!(!results.contains('-'), "requests of {stream} fail");
            ensure!(!everywhere || !results.is_empty(), "requests of {stream} do not finish");
        }
        Ok(())
    }

    /// How many requests of each kind failed after `mark`, as text.
    pub(crate) fn failures_since(&self, mark: &TrafficMark) -> Result<String> {
        let streams = self.since(mark)?;
        let summary = |(kind, _): (&str, usize)| {
            let of_kind = streams.iter().filter(|(stream, _)| stream.starts_with(kind));
            let results: String = of_kind.map(|(_, results)| results.as_str()).collect();
            format!("{kind} {}/{}", results.matches('-').count(), results.len())
        };
        Ok(KINDS.map(summary).join(", "))
    }

    /// Allows the loss of writes that may have taken effect in this time, from a snapshot to its restore.
    pub(crate) fn allow_lost_writes(&self, time: Range<Instant>) {
        self.writes.lock().expect("not poisoned").undone.push(time);
    }

    /// The names of the ConfigMaps whose creation was acknowledged, and which no restore may have removed.
    pub(crate) fn writes(&self) -> Vec<String> {
        let Writes { acknowledged, undone } = &*self.writes.lock().expect("not poisoned");
        let is_kept =
            |time: &Range<Instant>| undone.iter().all(|gap| time.end < gap.start || gap.end < time.start);
        acknowledged.iter().filter(|(_, time)| is_kept(time)).map(|(name, _)| name.clone()).collect()
    }

    /// Fails unless every server has every acknowledged write.
    pub(crate) fn check_writes(&self, cluster: &TestCluster) -> Result<()> {
        let acknowledged = self.writes();
        for server in 0..SERVERS {
            let list = || cluster.api.list(server, CONFIG_MAPS);
            let objects = isopod_testkit::until("the writes are listed", crate::TIMEOUT, list)?;
            let stored: BTreeSet<&str> =
                objects.iter().filter_map(|map| map["data"]["name"].as_str()).collect();
            let lost: Vec<&String> =
                acknowledged.iter().filter(|name| !stored.contains(name.as_str())).collect();
            ensure!(lost.is_empty(), "{} lacks acknowledged writes: {lost:?}", node_name(server));
        }
        Ok(())
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
