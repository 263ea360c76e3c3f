//! `isopod logs`: the logs of a workload's pods, both deleted and existing, oldest first.
//!
//! As in `kubectl logs`, a log is printed byte for byte. What cannot be read is reported, and the rest is printed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use futures::future::LocalBoxFuture;
use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::core::{ContainerStatus, Pod, PodStatus};
use isopod_cli::output::{age, write_bytes};
use isopod_diagnosis::logs::{KeptPod, KeptPods, LogOptions};
use isopod_diagnosis::text::{command, printable};
use isopod_diagnosis::{Error, Reader, Resource, Subject};
use isopod_installation::access::AccessFlags;
use jiff::Timestamp;

use super::follow::follow;
use super::{connect, no_logs, pods, require_namespace, target};

const READ_TIME_MAX: Duration = Duration::from_secs(60);

/// Flags of `isopod logs`.
#[derive(Args, Debug, Clone)]
pub struct LogsArgs {
    /// Workload, Service or pod name; deleted workloads and pods are found too
    #[arg(value_name = "KIND/NAME", num_args = 1..=2, required = true)]
    target: Vec<String>,
    /// Namespace [default: the namespace of the kubeconfig context]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Print only this container's logs [default: all containers]
    #[arg(long, short, value_name = "NAME")]
    container: Option<String>,
    /// Print only the last N lines of each log; -1 prints all
    #[arg(long, value_name = "N", default_value_t = -1, allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i64).range(-1..))]
    tail: i64,
    /// Print the logs of each container's previous run, before its last restart
    #[arg(long, short)]
    previous: bool,
    /// Keep printing new lines, also of restarted containers and new pods
    #[arg(long, short, conflicts_with_all = ["previous", "deleted"])]
    follow: bool,
    /// Prefix each line with its timestamp
    #[arg(long)]
    timestamps: bool,
    /// Print only the logs of deleted pods
    #[arg(long)]
    deleted: bool,
    #[command(flatten)]
    access: AccessFlags,
}

impl LogsArgs {
    fn options(&self) -> LogOptions {
        let tail_lines = u64::try_from(self.tail).ok();
        LogOptions {
            tail_lines,
            is_previous: self.previous,
            has_timestamps: self.timestamps,
            ..LogOptions::default()
        }
    }
}

/// The log of one container.
struct Log<'a> {
    created: Option<Timestamp>,
    pod: &'a str,
    container: &'a str,
    has_previous: bool,
    /// `None` for a pod that exists.
    kept: Option<&'a KeptPod>,
}

impl Log<'_> {
    fn heading(&self, now: Timestamp) -> String {
        let state = match self.kept.map(|pod| pod.deleted_at) {
            None => String::new(),
            Some(None) => ", deleted".to_owned(),
            Some(Some(time)) => format!(", deleted {} ago", age(now.as_second() - time.as_second())),
        };
        printable(&format!("==> pod {}, container {}{state} <==", self.pod, self.container))
    }
}

/// Prints the logs; fails if there are none, or if one cannot be read.
pub fn run(args: LogsArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let (reader, namespace) = connect(&args.access, args.namespace.as_deref()).await?;
        let workload = match target::bare_pod(&args.target, &namespace) {
            Some(pod) => pod,
            None => target::object(&reader, "logs", &args.target, &namespace).await?,
        };
        ensure!(
            !workload.namespace.is_empty(),
            "{workload} is not a workload: name one such as deployment/web"
        );
        let existing =
            async { if args.deleted { Ok(Vec::new()) } else { pods::of(&reader, &workload).await } };
        let (existing, kept) = tokio::join!(within(existing), within(reader.kept_pods(&workload)));
        if matches!(kept, Err(Error::NotFound(_))) {
            require_namespace(&reader, &namespace).await?;
        }
        let kept = excuse_refusal(kept, &workload, existing.as_ref().is_ok_and(|pods| !pods.is_empty()));
        let is_complete =
            existing.is_ok() && (kept.is_ok() || !args.deleted && matches!(kept, Err(Error::NotServed)));
        let existing = existing.inspect_err(|error| warn(&format!("cannot find the existing pods: {error}")));
        let kept = kept.inspect_err(|error| warn(&format!("cannot find the deleted pods: {error}")));
        let (existing, kept) = (existing.unwrap_or_default(), kept.unwrap_or_default());
        for node in &kept.unreachable_nodes {
            warn(&format!("node {node} does not answer, so the logs that it keeps are missing"));
        }
        let mut logs = logs(&existing, &kept.items);
        let is_awaited = args.follow
            && (!existing.is_empty() || matches!(within(reader.get_any(&workload)).await, Ok(Some(_))));
        if logs.is_empty() && !is_awaited {
            ensure!(is_complete, "no logs of {workload} could be read");
            require_namespace(&reader, &namespace).await?;
            ensure!(
                existing.is_empty(),
                "no container of {workload} has started: run `{}`",
                command(&workload)
            );
            let message = no_logs::explain(&reader, &workload, &kept.unreachable_nodes, args.deleted).await;
            bail!("{}", printable(&message));
        }
        if let Some(container) = &args.container {
            let names =
                Vec::from_iter(logs.iter().map(|log| log.container).collect::<BTreeSet<_>>()).join(", ");
            logs.retain(|log| log.container == container);
            let specs = existing.iter().map(|pod| Pod::of(pod).spec());
            let mut declared = specs.flat_map(|spec| spec.init_containers().iter().chain(spec.containers()));
            let may_start =
                is_awaited && (existing.is_empty() || declared.any(|one| one.name() == container));
            ensure!(
                may_start || !logs.is_empty(),
                "{workload} has no log of a container {container}, only of: {names}"
            );
        }
        if args.follow {
            logs.retain(|log| log.kept.is_some());
            print(&reader, &workload, &logs, &args).await;
            follow(&reader, &workload, args.container.as_deref(), args.options()).await;
            return Ok(());
        }
        logs.retain(|log| log.has_previous || !args.previous);
        ensure!(!logs.is_empty(), "no container of {workload} has a previous run: omit --previous");
        ensure!(print(&reader, &workload, &logs, &args).await && is_complete, "some logs could not be read");
        Ok(())
    })
}

/// A role with `resourceNames` may read its pod but no kept logs, and for a pod that exists that is no failure.
fn excuse_refusal(
    kept: Result<KeptPods, Error>,
    workload: &Subject,
    has_pods: bool,
) -> Result<KeptPods, Error> {
    match kept {
        Err(Error::Forbidden(_)) if has_pods && Resource::PODS.has(workload) => Ok(KeptPods::default()),
        Err(Error::Forbidden(action)) => {
            Err(Error::Forbidden(format!("{action} of all pods in the namespace")))
        }
        other => other,
    }
}

pub(super) fn warn(message: &str) {
    eprintln!("warning: {}", printable(message));
}

pub(super) async fn within<T>(read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let outcome = tokio::time::timeout(READ_TIME_MAX, read).await;
    outcome.unwrap_or_else(|_| Err(Error::Failed("no answer in time".to_owned())))
}

/// The statuses of all containers that can have a log.
pub(super) fn container_statuses(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [
        status.init_container_statuses(),
        status.container_statuses(),
        status.ephemeral_container_statuses(),
    ];
    lists.into_iter().flatten()
}

/// The logs of the containers that have run, by the age of their pods.
fn logs<'a>(existing: &'a [Value], kept: &'a [KeptPod]) -> Vec<Log<'a>> {
    let mut logs = Vec::new();
    // A node keeps the logs of a pod shortly before its object goes.
    for pod in kept.iter().rev().filter(|pod| existing.iter().all(|other| other.metadata().uid() != pod.uid))
    {
        logs.extend(pod.containers.iter().map(|container| Log {
            created: pod.created_at,
            pod: &pod.pod,
            container: &container.name,
            has_previous: container.has_previous,
            kept: Some(pod),
        }));
    }
    for pod in existing {
        let (metadata, status) = (pod.metadata(), Pod::of(pod).status());
        for container in container_statuses(status) {
            let has_previous = container.last_state().terminated().if_set().is_some();
            if has_previous || container.state().waiting().if_set().is_none() {
                let created = metadata.creation_timestamp().get();
                logs.push(Log {
                    created,
                    pod: metadata.name(),
                    container: container.name(),
                    has_previous,
                    kept: None,
                });
            }
        }
    }
    logs.sort_by_key(|log| log.created);
    logs
}

/// Returns whether all could be read.
async fn print(reader: &Reader, workload: &Subject, logs: &[Log<'_>], args: &LogsArgs) -> bool {
    let options = args.options();
    let (mut is_complete, mut is_within_line) = (true, false);
    for log in logs {
        let separator = if std::mem::take(&mut is_within_line) { "\n" } else { "" };
        if !write_bytes(format!("{separator}{}\n", log.heading(Timestamp::now())).as_bytes()) {
            break;
        }
        let pod = Resource::PODS.subject(&workload.namespace, log.pod);
        let copy = async {
            let mut stream = within(reader.stream_log(&pod, log.kept, log.container, options)).await?;
            while let Some(chunk) = within(stream.chunk()).await? {
                is_within_line = chunk.last().map_or(is_within_line, |last| *last != b'\n');
                if !write_bytes(&chunk) {
                    break;
                }
            }
            Ok::<(), Error>(())
        };
        if let Err(error) = copy.await {
            warn(&format!("cannot read the log of pod {}: {error}", log.pod));
            is_complete = false;
        }
    }
    is_complete
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_existing_pod_needs_no_right_to_kept_logs() {
        let outcome = |resource: Resource, has_pods: bool| {
            let refusal = Err(Error::Forbidden("get pods/log".to_owned()));
            excuse_refusal(refusal, &resource.subject("shop", "a"), has_pods)
                .err()
                .map(|error| error.to_string())
        };
        let refusal = Some("you may not get pods/log of all pods in the namespace".to_owned());
        assert_eq!(outcome(Resource::PODS, true), None);
        assert_eq!(outcome(Resource::PODS, false), refusal);
        assert_eq!(outcome(Resource::JOBS, true), refusal);
    }

    #[test]
    fn the_only_negative_tail_is_minus_one() {
        let is_accepted = |lines: &str| {
            let command = LogsArgs::augment_args(clap::Command::new("logs"));
            command.try_get_matches_from(["logs", "web", "--tail", lines]).is_ok()
        };
        assert_eq!(["-2", "-1", "0"].map(is_accepted), [false, true, true]);
    }

    #[test]
    fn each_container_that_has_run_appears_once_and_the_oldest_pod_first() {
        let existing = [isopod_api::json!({
            "metadata": {"name": "new", "uid": "2", "creationTimestamp": "2026-01-02T00:00:00Z"},
            "status": {
                "initContainerStatuses": [{"name": "init", "state": {"running": {}}}],
                "containerStatuses": [{"name": "app", "state": {"waiting": {"reason": "PodInitializing"}}}],
                "ephemeralContainerStatuses": [{"name": "debug", "state": {"terminated": {}}}],
            },
        })];
        let kept: Vec<KeptPod> = serde_json::from_value(serde_json::json!([
            {"pod": "new", "uid": "2", "containers": [{"name": "init"}]},
            {"pod": "old", "uid": "1", "createdAt": "2026-01-01T00:00:00Z", "deletedAt": "2026-01-02T00:00:00Z",
             "containers": [{"name": "app"}]},
        ]))
        .unwrap();
        let now = "2026-01-02T00:05:00Z".parse().unwrap();
        let headings: Vec<String> = logs(&existing, &kept).iter().map(|log| log.heading(now)).collect();
        assert_eq!(
            headings,
            [
                "==> pod old, container app, deleted 5m ago <==",
                "==> pod new, container init <==",
                "==> pod new, container debug <=="
            ]
        );
    }
}
