//! `isopod why`: the root cause of a workload that does not run, or of a request that fails. [`logs`] shows what a
//! workload's pods have written.

mod follow;
mod local_cluster;
pub mod logs;
mod no_logs;
mod pods;
mod target;

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use futures::future::LocalBoxFuture;
use isopod_cli::output::{self, format_error};
use isopod_diagnosis::{
    Cause, Diagnosis, Error, Inquiry, Limits, Reader, Resource, Subject, Verdict, diagnose, route, text,
};
use isopod_installation::access::AccessFlags;
use jiff::Timestamp;

use crate::OutputFormat;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
const DIAGNOSIS_TIME_MAX: Duration = Duration::from_secs(20);
const EXIT_PROBLEM: i32 = 1;
const EXIT_NOT_ASKED: i32 = 2;

const EXIT_STATUS: &str = "The exit status is 1 if a problem was found, and 2 if nothing could be checked.";

/// Flags of `isopod why`.
#[derive(Args, Debug, Clone)]
#[command(after_help = EXIT_STATUS)]
pub struct WhyArgs {
    /// What to diagnose: a URL, KIND/NAME, or HOST:PORT if --from is set [default: everything that is broken in the
    /// namespace]
    #[arg(value_name = "TARGET", num_args = 0..=2)]
    target: Vec<String>,
    /// Check a connection from this pod, or from a pod of KIND/NAME, to the target
    #[arg(long, value_name = "POD", requires = "target")]
    from: Option<String>,
    /// Namespace [default: the namespace of the kubeconfig context]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// List what is broken in all namespaces
    #[arg(long, short = 'A', conflicts_with_all = ["target", "from"])]
    all_namespaces: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value = "text", value_name = "FORMAT")]
    output: OutputFormat,
    #[command(flatten)]
    access: AccessFlags,
}

/// Prints the diagnosis and ends the process, which thus does not wait for a DNS lookup that hangs.
pub fn run(args: WhyArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let code = answer(&args).await.unwrap_or_else(|error| {
            eprintln!("isopod: {}", text::printable(&format_error(&error)));
            EXIT_NOT_ASKED
        });
        std::process::exit(code)
    })
}

/// Returns the exit status.
async fn answer(args: &WhyArgs) -> Result<i32> {
    let (reader, namespace) = connect(&args.access, args.namespace.as_deref()).await?;
    let question = tokio::time::timeout(CONNECT_TIME_MAX, question(args, &reader, namespace));
    let question = question.await.context("the API server does not answer")??;
    let mut diagnosis =
        diagnose(&reader, &question, Timestamp::now(), Limits::within(DIAGNOSIS_TIME_MAX)).await;
    if let (Inquiry::Namespace(Some(namespace)), []) = (&question, &diagnosis.steps[..]) {
        require_namespace(&reader, namespace).await?;
    }
    let is_unchecked = !reader.has_read_objects()
        && !diagnosis.steps.is_empty()
        && diagnosis.steps.iter().all(|step| step.verdict == Verdict::Unknown);
    if let Inquiry::Object(subject) = &question {
        point_to_kept_logs(&reader, subject, &mut diagnosis).await;
    }
    match args.output {
        OutputFormat::Text if is_unchecked => print!("{}", text::steps(&diagnosis)),
        OutputFormat::Text => print!("{}", text::render(&question, &diagnosis)),
        OutputFormat::Json => println!("{}", serde_json::to_string_pretty(&diagnosis)?),
    }
    output::finish()?;
    if is_unchecked {
        bail!(
            "nothing could be checked: if you lack permissions in this namespace, pass -n with a namespace \
             that you can access"
        );
    }
    Ok(diagnosis.problems().next().map_or(0, |_| EXIT_PROBLEM))
}

/// An object that has left logs was deleted, so its name is no mistake.
async fn point_to_kept_logs(reader: &Reader, subject: &Subject, diagnosis: &mut Diagnosis) {
    let missing = diagnosis
        .steps
        .iter_mut()
        .find(|step| step.subject.as_ref() == Some(subject) && step.cause == Some(Cause::NotFound));
    let Some(step) = missing.filter(|_| !subject.namespace.is_empty()) else { return };
    let kept = tokio::time::timeout(CONNECT_TIME_MAX, reader.kept_pods(subject)).await;
    if matches!(kept, Ok(Ok(kept)) if !kept.items.is_empty()) {
        step.hint = Some(format!(
            "it was deleted, and its logs are kept: run `isopod logs {}`",
            text::arguments(subject)
        ));
    }
}

async fn question(args: &WhyArgs, reader: &Reader, namespace: String) -> Result<Inquiry> {
    Ok(match (&args.from, &args.target[..]) {
        (Some(from), [destination]) => {
            let (host, port) = target::destination(destination)?;
            let from = match from.contains('/') {
                true => target::object(reader, "why --from", std::slice::from_ref(from), &namespace).await?,
                false => Resource::PODS.subject(&namespace, from),
            };
            Inquiry::Connection { from, host, port }
        }
        (Some(_), _) => {
            bail!("--from takes one pod and one destination, as in `--from deployment/web db:5432`")
        }
        (None, []) => Inquiry::Namespace((!args.all_namespaces).then_some(namespace)),
        (None, [url]) if url.contains("://") => {
            Inquiry::Url { url: route::parse_url(url).map_err(anyhow::Error::msg)?, namespace }
        }
        (None, words) => Inquiry::Object(target::object(reader, "why", words, &namespace).await?),
    })
}

/// A reader for a server that answers, and the namespace of the flag or else of the context.
async fn connect(flags: &AccessFlags, namespace: Option<&str>) -> Result<(Reader, String)> {
    let access = flags.open().await?;
    let reader = Reader::new(access.client.into());
    let checked = tokio::time::timeout(CONNECT_TIME_MAX, reader.check_connection()).await;
    let checked = checked.unwrap_or_else(|_| Err(Error::Unreachable("no answer in time".to_owned())));
    checked.map_err(|error| connection_failure(&access.server, &error))?;
    Ok((reader, namespace.filter(|name| !name.is_empty()).map_or(access.namespace, str::to_owned)))
}

fn connection_failure(server: &str, error: &Error) -> anyhow::Error {
    match error {
        Error::Unauthorized => anyhow!(
            "{server} does not accept your credentials, which may have expired or been revoked: get a new \
             kubeconfig, which an administrator creates with `isopod user add` or `isopod user renew`"
        ),
        Error::Unreachable(cause) => match local_cluster::at(server) {
            Some(name) => anyhow!(
                "cannot reach {server} ({cause}): if the local cluster is stopped, run `isopod cluster start {name}`"
            ),
            None => {
                anyhow!("cannot reach {server} ({cause}): on a server, `isopod status` shows whether it runs")
            }
        },
        _ => anyhow!("cannot ask {server}: {error}"),
    }
}

/// A mistyped namespace must not pass for one in which all is well. Not every user may check that.
async fn require_namespace(reader: &Reader, name: &str) -> Result<()> {
    match tokio::time::timeout(CONNECT_TIME_MAX, reader.get(&Resource::NAMESPACES, "", name)).await {
        Ok(Ok(None)) => bail!("namespace {name} does not exist: `kubectl get namespaces` lists them"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_depends_on_why_the_server_cannot_be_asked() {
        let advice = |error: Error| connection_failure("https://a", &error).to_string();
        let revoked = advice(Error::Unauthorized);
        assert!(revoked.contains("new kubeconfig") && !revoked.contains("isopod status"), "{revoked}");
        assert!(advice(Error::Unreachable("Connection refused".to_owned())).contains("`isopod status`"));
    }
}
