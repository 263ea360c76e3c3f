//! `isopod demo`: a Deployment of three pods behind a Service, using an image built from this binary.
//!
//! The Services of a local cluster cannot be reached from the host, so there a pod sends the requests.

use crate::clusters_dir::ClustersDirArgs;
use crate::image::stores::was_typed;
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use futures::future::LocalBoxFuture;
use isopod_api::json;
use isopod_api::view::View;
use isopod_api::view::apps::Deployment;
use isopod_api::view::core::{NodeSelector, Pod, PodPhase, Service};
use isopod_client::{Api, Client};
use isopod_connections::limits::ConnectionLimit;
use isopod_installation::admin;
use isopod_installation::directories::Directories;
use isopod_installation::node::hostname;
use isopod_installation::node_record::NodeRecord;
use isopod_installation::process::Process;
use isopod_local_cluster::{ClusterDir, Name};
use kube::api::{DeleteParams, LogParams, Patch, PatchParams};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Flags of `isopod demo`.
#[derive(Args, Debug, Clone)]
pub struct DemoArgs {
    /// The directories of the server or agent.
    #[command(flatten)]
    pub directories: Directories,
    #[command(flatten)]
    clusters_dir: ClustersDirArgs,
    /// Local cluster to use [default: $ISOPOD_CLUSTER, else this machine's server, else the only running local cluster]
    #[arg(long, value_name = "NAME")]
    cluster: Option<Name>,
    /// Delete the demo
    #[arg(long)]
    pub(crate) delete: bool,
}

impl DemoArgs {
    /// The local cluster to use; `None` for the server of the data directory.
    #[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
    pub fn local_cluster(&self) -> Result<Option<ClusterDir>> {
        let named = |name: &Name| Ok(Some(self.clusters_dir.state()?.cluster(name)));
        if let Some(name) = &self.cluster {
            return named(name);
        }
        if was_typed("--data-dir") {
            return Ok(None);
        }
        if let Some(name) = std::env::var("ISOPOD_CLUSTER").ok().filter(|name| !name.is_empty()) {
            return named(&name.parse().map_err(|error| anyhow::anyhow!("ISOPOD_CLUSTER: {error}"))?);
        }
        if Process::of(&self.directories.data_dir).is_some() && !was_typed("--clusters-dir") {
            return Ok(None);
        }
        let mut running = self.clusters_dir.running();
        ensure!(running.len() < 2, "{} local clusters are running: select one with --cluster", running.len());
        ensure!(!running.is_empty() || !was_typed("--clusters-dir"), "no local cluster is running");
        Ok(running.pop())
    }
}

/// Name of the image that the binary is packed as.
pub(crate) const IMAGE: &str = "isopod.local/demo:v1";
const NAME: &str = "isopod-demo";
const CLIENT: &str = "isopod-demo-client";
const NAMESPACE: &str = "default";
const PORT: u16 = 8080;
const REQUESTS: usize = 30;
/// A request of the demo that takes longer has failed.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// Rollout of three small pods that takes longer has failed.
const ROLLOUT_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum concurrent connections of the demo's web server.
const CONNECTIONS_MAX: usize = 256;

/// Flags of the pods' web server.
#[derive(Args, Debug, Clone)]
pub struct ServerFlags {
    /// Port to listen on.
    #[arg(long, default_value_t = PORT)]
    port: u16,
    /// Send the demo's requests to this address instead, and exit.
    #[arg(long)]
    ask: Option<String>,
}

/// Answers every request with the pod's name.
pub fn serve(flags: ServerFlags) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        if let Some(address) = &flags.ask {
            return report(address).await;
        }
        let listener = TcpListener::bind(("0.0.0.0", flags.port)).await.context("failed to listen")?;
        let name = hostname()?;
        let limit = ConnectionLimit::new("demo", CONNECTIONS_MAX);
        let mut term = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        loop {
            let (stream, _, permit) = tokio::select! {
                accepted = limit.accept(&listener) => accepted,
                _ = term.recv() => return Ok(()),
            };
            let name = name.clone();
            tokio::spawn(async move {
                tokio::select! {
                    _ = timeout(REQUEST_TIME_MAX, answer(stream, &name)) => {}
                    () = permit.evicted() => {}
                }
            });
        }
    })
}

async fn answer(stream: TcpStream, name: &str) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    // The head ends with an empty line; 8 KiB are plenty for a probe or a browser.
    let mut head = (&mut stream).take(8192);
    let mut line = String::new();
    while head.read_line(&mut line).await? > 2 {
        line.clear();
    }
    let body = format!("Hello from {name}\n");
    let answer = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}

fn security_context() -> isopod_api::Value {
    json!({
        "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "runAsNonRoot": true, "runAsUser": 65532,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    })
}

/// The pods stay on `node`, since no other has the image, and another may have a different architecture.
fn deployment(node: Option<&str>) -> isopod_api::Value {
    let mut deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": {"app": NAME}},
        "spec": {
            "replicas": 3,
            "selector": {"matchLabels": {"app": NAME}},
            "template": {
                "metadata": {"labels": {"app": NAME}},
                "spec": {
                    "terminationGracePeriodSeconds": 5,
                    "containers": [{
                        "name": "web", "image": IMAGE, "imagePullPolicy": "IfNotPresent",
                        "args": ["demo-server"],
                        "ports": [{"name": "http", "containerPort": PORT}],
                        "readinessProbe": {"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 2},
                        "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "64Mi"}},
                        "securityContext": security_context(),
                    }],
                },
            },
        },
    });
    if let Some(node) = node {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
        let pod = Deployment::of_mut(&mut deployment).spec_mut().template_mut().spec_mut();
        let required =
            pod.affinity_mut().node_affinity_mut().required_during_scheduling_ignored_during_execution_mut();
        required.push(NodeSelector::NODE_SELECTOR_TERMS, term);
    }
    deployment
}

fn service() -> isopod_api::Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": {"app": NAME}},
        "spec": {"selector": {"app": NAME}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]},
    })
}

async fn request(address: &str) -> Result<String> {
    let mut stream = TcpStream::connect((address, 80)).await?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: demo\r\nConnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    stream.take(4096).read_to_string(&mut answer).await?;
    let body = answer.split_once("\r\n\r\n").map(|(_, body)| body.trim().to_owned());
    body.and_then(|b| b.strip_prefix("Hello from ").map(str::to_owned)).context("unexpected response")
}

async fn rolled_out(client: Client) -> Result<()> {
    let done = |deployment: &Deployment| {
        let status = deployment.status();
        status.observed_generation() == deployment.metadata().generation()
            && status.available_replicas() == 3
            && status.updated_replicas() == 3
    };
    let mut watch = isopod_client::Watch::object(client, Some(NAMESPACE), NAME);
    timeout(ROLLOUT_TIME_MAX, watch.until(done)).await.context("the demo's pods did not become available")?;
    Ok(())
}

/// Runs the demo against a running cluster.
pub fn run(args: DemoArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let local = args.local_cluster()?;
        let client = match &local {
            Some(cluster) => local_client(cluster).await?,
            None => admin::admin_client(&args.directories.data_dir).await?,
        };
        let deployments: Api<Deployment> = Api::namespaced(client.clone(), NAMESPACE);
        let services: Api<Service> = Api::namespaced(client.clone(), NAMESPACE);
        if args.delete {
            for result in [
                deployments.delete(NAME, &DeleteParams::foreground()).await.map(drop),
                services.delete(NAME, &DeleteParams::default()).await.map(drop),
            ] {
                match result {
                    Err(kube::Error::Api(status)) if status.code == 404 => {}
                    other => other.context("failed to delete the demo")?,
                }
            }
            println!("demo deleted");
            return Ok(());
        }
        let node = match &local {
            Some(cluster) => crate::image::ensure_shared_demo_image(cluster.state()).map(|()| None)?,
            None => {
                crate::image::ensure_demo_image(&args.directories)?;
                NodeRecord::node_name(&args.directories.data_dir)?
            }
        };
        let params = PatchParams::apply("isopod-demo").force();
        deployments
            .patch(NAME, &params, &Patch::Apply(deployment(node.as_deref())))
            .await
            .context("failed to apply the Deployment")?;
        services
            .patch(NAME, &params, &Patch::Apply(service()))
            .await
            .context("failed to apply the Service")?;
        println!("demo: Deployment and Service {NAMESPACE}/{NAME} applied, waiting for 3 pods");
        rolled_out(client.clone()).await?;
        let service = services.get(NAME).await?;
        let address = service.spec().cluster_ip();
        ensure!(!address.is_empty(), "the Service has no cluster IP");
        match local {
            Some(_) => report_from_pod(client, address).await,
            None => report(address).await,
        }
    })
}

async fn local_client(cluster: &ClusterDir) -> Result<Client> {
    cluster.read_spec()?;
    let (name, path) = (cluster.name(), cluster.kubeconfig());
    ensure!(cluster.is_running(), "cluster {name} is stopped: run `isopod cluster start {name}`");
    isopod_client::from_kubeconfig(&path).await.with_context(|| format!("failed to load {}", path.display()))
}

/// Runs [`report`] in a pod, and prints its output.
async fn report_from_pod(client: Client, address: &str) -> Result<()> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), NAMESPACE);
    // A name of its own, since the pod of an interrupted demo may still exist.
    let name = format!("{CLIENT}-{}", jiff::Timestamp::now().as_millisecond());
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name.as_str(), "namespace": NAMESPACE},
        "spec": {"restartPolicy": "Never", "containers": [{
            "name": "client", "image": IMAGE, "imagePullPolicy": "IfNotPresent",
            "args": ["demo-server", "--ask", address], "securityContext": security_context(),
        }]},
    });
    let params = PatchParams::apply("isopod-demo");
    pods.patch(&name, &params, &Patch::Apply(pod)).await.context("failed to create the client pod")?;

    let outcome = async {
        let mut watch = isopod_client::Watch::object(client.clone(), Some(NAMESPACE), &name);
        let ended = watch.until(|pod: &Pod| {
            matches!(pod.status().phase().get(), Some(PodPhase::Succeeded | PodPhase::Failed))
        });
        timeout(ROLLOUT_TIME_MAX, ended).await.context("the client pod did not finish")?;
        let log = kube::core::Request::new(pods.resource_url()).logs(&name, &LogParams::default())?;
        print!("{}", client.request_text(log).await.context("failed to read the client's log")?);
        ensure!(pods.get(&name).await?.status().phase() == PodPhase::Succeeded, "the client pod failed");
        Ok(())
    };
    let outcome: Result<()> = outcome.await;
    let deleted = pods.delete(&name, &DeleteParams::default()).await;
    outcome.and(deleted.map(drop).context("failed to delete the client pod"))
}

/// Prints which pods answer requests to the Service.
async fn report(address: &str) -> Result<()> {
    let until = tokio::time::Instant::now() + REQUEST_TIME_MAX;
    let mut answers = ask(address).await?;
    // kube-proxy may know only the first pod yet.
    while answers.len() == 1 && tokio::time::Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(100)).await;
        answers = ask(address).await?;
    }
    println!("demo: {REQUESTS} requests to the Service's cluster IP {address}:80 were answered by");
    for (pod, count) in &answers {
        println!("  {count:>3} × {pod}");
    }
    ensure!(answers.len() > 1, "all requests were answered by one pod");
    Ok(())
}

/// Sends the requests and counts the responses per pod. kube-proxy may see the last pod shortly after the rollout
/// completes, so refused connections are retried for a while.
async fn ask(address: &str) -> Result<BTreeMap<String, usize>> {
    let mut answers = BTreeMap::new();
    let until = tokio::time::Instant::now() + REQUEST_TIME_MAX;
    while answers.values().sum::<usize>() < REQUESTS {
        match timeout(REQUEST_TIME_MAX, request(address)).await {
            Ok(Ok(pod)) => *answers.entry(pod).or_default() += 1,
            Ok(Err(_)) if tokio::time::Instant::now() < until => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Ok(Err(error)) => return Err(error).context("failed to send a request to the Service"),
            Err(_) => bail!("a request to the Service took over {REQUEST_TIME_MAX:?}"),
        }
    }
    Ok(answers)
}
