//! Requests that go on during the faults.
//!
//! A stream is one kind of request at one node. Its results are a file in the shared directory, with `+` for a success
//! and `-` for a failure. Threads write to the API and call the Ingress at each server; pods resolve and call a Service.

use crate::api::Api;
use crate::cluster::TestCluster;
use crate::plan::{NODES, SERVERS, node_name};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PAUSE: Duration = Duration::from_millis(500);

/// The kinds of streams, and at how many of the first nodes each one runs.
const KINDS: [(&str, usize); 4] =
    [("write", SERVERS), ("ingress", SERVERS), ("dns", NODES), ("service", NODES)];

/// How many results each stream had at some moment.
pub(crate) struct TrafficMark(Vec<usize>);

/// The running threads, which stop when it is dropped.
pub(crate) struct Traffic {
    directory: PathBuf,
    acknowledged: Arc<Mutex<Vec<String>>>,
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
        let (acknowledged, stop) = (Arc::default(), Arc::default());
        let mut traffic = Self { directory: cluster.shared(), acknowledged, stop, threads: Vec::new() };
        for server in 0..SERVERS {
            let (api, acknowledged) = (cluster.api.clone(), traffic.acknowledged.clone());
            traffic.repeat(&stream("write", server), move |number| {
                let name = format!("{}-{number}", node_name(server));
                let written = write(&api, server, &name);
                acknowledged.lock().expect("not poisoned").extend(written.then_some(name));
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

    /// The names of the ConfigMaps whose creation was acknowledged.
    pub(crate) fn writes(&self) -> Vec<String> {
        self.acknowledged.lock().expect("not poisoned").clone()
    }

    /// Fails unless every server has every acknowledged write.
    pub(crate) fn check_writes(&self, cluster: &TestCluster) -> Result<()> {
        let acknowledged = self.writes();
        for server in 0..SERVERS {
            let list = || cluster.api.list(server, CONFIG_MAPS);
            let objects = isopod_testkit::until("the writes are listed", crate::PATIENCE, list)?;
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
