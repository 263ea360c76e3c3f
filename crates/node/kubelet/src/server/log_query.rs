//! Node log query (KEP-2258): `/logs/?query=NAME` returns the journal of a systemd unit, or a file in `/var/log`.
//!
//! Every value reaches `journalctl` inside one `--option=value` argument, so none can become an option of its own.
#![allow(clippy::disallowed_types, reason = "waits for the program with a timeout")]

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::process::Stdio;
use std::time::Duration;

use futures::TryStreamExt as _;
use http::{Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use isopod_api::field::{self, Error};
use jiff::Timestamp;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;
use tokio_util::io::ReaderStream;

use super::query::Query;
use super::response::{Body, plain};
use super::system_logs::{self, DIRECTORY};

const SERVICES_MAX: usize = 4;
const SERVICE_BYTES_MAX: usize = 256;
const TAIL_LINES_MAX: i64 = 100_000;
/// How long a query may take, as upstream.
const TIMEOUT: Duration = Duration::from_secs(30);

type Reader = Pin<Box<dyn AsyncRead + Send + Sync>>;

/// A parsed query. Names with a slash are files.
#[derive(Debug, Default, PartialEq)]
struct LogQuery {
    services: Vec<String>,
    files: Vec<String>,
    filter: JournalFilter,
}

/// The parameters that apply only to the journal.
#[derive(Debug, Default, PartialEq)]
struct JournalFilter {
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    tail_lines: Option<i64>,
    /// Zero is the current boot, -1 the one before.
    boot: Option<i64>,
    pattern: Option<String>,
}

fn invalid(name: &str, value: impl Into<isopod_api::Value>, detail: &str) -> Error {
    Error::invalid(&field::Path::new(name), value, detail)
}

fn parameter<T: std::str::FromStr>(
    query: &Query,
    name: &str,
    detail: &str,
    errors: &mut Vec<Error>,
) -> Option<T> {
    let text = query.get(name).filter(|text| !text.is_empty())?;
    text.parse().map_err(|_| errors.push(invalid(name, text, detail))).ok()
}

impl LogQuery {
    fn parse(query: &Query) -> Result<Self, Vec<Error>> {
        let mut errors = Vec::new();
        let names = query.all("query").into_iter().filter(|name| !name.trim().is_empty());
        let (files, services): (Vec<String>, Vec<String>) =
            names.partition(|name| name.contains(['/', '\\']));
        if query.get("query").is_some() && files.is_empty() && services.is_empty() {
            errors.push(invalid("query", isopod_api::json!(query.all("query")), "query cannot be empty"));
        }
        let filter = JournalFilter {
            since: parameter(query, "sinceTime", "invalid time format", &mut errors),
            until: parameter(query, "untilTime", "invalid time format", &mut errors),
            boot: parameter(query, "boot", "must be an integer", &mut errors),
            tail_lines: parameter(query, "tailLines", "must be an integer", &mut errors),
            pattern: query.get("pattern").filter(|text| !text.is_empty()).map(str::to_owned),
        };
        if errors.is_empty() { Ok(Self { services, files, filter }) } else { Err(errors) }
    }

    fn validate(&self) -> Vec<Error> {
        let Self { services, files, filter } = self;
        let path = field::Path::new("query");
        let mut errors = Vec::new();
        for service in services {
            if service.len() > SERVICE_BYTES_MAX {
                errors.push(invalid("query", service.as_str(), "length must be less than 256"));
            } else if !service.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:@".contains(c)) {
                errors.push(invalid("query", service.as_str(), "input contains unsupported characters"));
            }
        }
        if services.len() > SERVICES_MAX {
            errors.push(Error::too_many(&path, services.len(), SERVICES_MAX));
        }
        let of_files = |detail: &str| invalid("query", isopod_api::json!(files), detail);
        match (files.len(), services.len()) {
            (0, 0) => errors.push(Error::required(&path, "cannot be empty with options")),
            (1.., 1..) => errors.push(of_files("cannot specify a file and service")),
            (2.., _) => errors.push(of_files("cannot specify more than one file")),
            (1, _) if *filter != JournalFilter::default() => {
                errors.push(of_files("cannot specify file with options"))
            }
            _ => {}
        }
        if let Some((_, until)) = filter.since.zip(filter.until).filter(|(since, until)| since > until) {
            errors.push(invalid("untilTime", until.to_string(), "must be after `sinceTime`"));
        }
        if let Some(boot) = filter.boot.filter(|boot| *boot > 0) {
            errors.push(invalid("boot", boot, "must be less than 1"));
        }
        if let Some(lines) = filter.tail_lines.filter(|lines| !(0..=TAIL_LINES_MAX).contains(lines)) {
            errors.push(invalid("tailLines", lines, "must be between 0 and 100000, inclusive"));
        }
        errors
    }

    fn journal_arguments(&self) -> Vec<String> {
        let filter = &self.filter;
        let mut out = ["--utc", "--no-pager", "--output=short-precise"].map(str::to_owned).to_vec();
        out.extend(filter.since.map(|time| format!("--since=@{}", time.as_second())));
        out.extend(filter.until.map(|time| format!("--until=@{}", time.as_second())));
        out.extend(filter.tail_lines.map(|lines| format!("--lines={lines}")));
        out.extend(self.services.iter().map(|service| format!("--unit={service}")));
        out.extend(filter.pattern.as_ref().map(|pattern| format!("--grep={pattern}")));
        out.extend(filter.boot.map(|boot| format!("--boot={boot}")));
        out
    }
}

/// Serves a path that begins with `/logs`. Without parameters it is a file or a directory.
pub(super) async fn serve(path: &str, query: &Query) -> Response<Body> {
    let query = match LogQuery::parse(query) {
        Ok(query) if query == LogQuery::default() => return system_logs::serve(path).await,
        Ok(query) => query,
        Err(errors) => return plain(StatusCode::BAD_REQUEST, &field::aggregate(&errors)),
    };
    if path.trim_matches('/') != "logs" {
        return plain(StatusCode::NOT_ACCEPTABLE, "path not allowed in query mode");
    }
    let errors = query.validate();
    if !errors.is_empty() {
        return plain(StatusCode::NOT_ACCEPTABLE, &field::aggregate(&errors));
    }
    let root = Path::new(DIRECTORY);
    if let [name] = query.files.as_slice() {
        return match file(root, name) {
            Ok(reader) => stream(reader),
            Err(error) => {
                let error = invalid("query", isopod_api::json!(query.files), &error.to_string());
                plain(StatusCode::NOT_ACCEPTABLE, &field::aggregate(&[error]))
            }
        };
    }
    let units = units().await;
    let has_unit =
        |service: &&String| units.lines().any(|unit| unit.strip_suffix(".service") == Some(service.as_str()));
    let in_files: Vec<&str> = query.services.iter().filter(|s| !has_unit(s)).map(String::as_str).collect();
    if in_files.is_empty() {
        return stream(
            journal(&query).unwrap_or_else(|| text("\nerror: journal output not available\n".to_owned())),
        );
    }
    if query.filter != JournalFilter::default() {
        let names = in_files.join(" ");
        return stream(text(format!(
            "\noptions present and query resolved to log files for [{names}]\ntry without specifying options\n"
        )));
    }
    let logs = in_files.into_iter().map(|service| service_file(root, service));
    stream(logs.fold(text(String::new()), |all, next| Box::pin(all.chain(next))))
}

/// The units that the journal has entries of, one a line; none on a machine without systemd.
async fn units() -> String {
    let mut command = Command::new("journalctl");
    command.arg("--field=_SYSTEMD_UNIT").stdin(Stdio::null()).kill_on_drop(true);
    let Ok(Ok(output)) = tokio::time::timeout(TIMEOUT, command.output()).await else { return String::new() };
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The output of `journalctl`, then its errors, such as that for an invalid pattern.
fn journal(query: &LogQuery) -> Option<Reader> {
    let mut command = Command::new("journalctl");
    command
        .args(query.journal_arguments())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn().ok()?;
    let output = child.stdout.take()?.chain(child.stderr.take()?);
    // Killing it at the timeout ends the response.
    tokio::spawn(async move { tokio::time::timeout(TIMEOUT, child.wait()).await.is_ok() });
    Some(Box::pin(output))
}

/// The log of a service without a unit, under one of the usual names.
fn service_file(root: &Path, service: &str) -> Reader {
    for name in [service.to_owned(), format!("{service}.log"), format!("{service}/{service}.log")] {
        match file(root, &name) {
            Ok(reader) => return reader,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return text(format!("\nerror getting log for {service}: {error}\n")),
        }
    }
    text(format!("\nlog not found for {service}\n"))
}

fn file(root: &Path, name: &str) -> io::Result<Reader> {
    let (file, length) = system_logs::open(root, name)?;
    Ok(Box::pin(tokio::fs::File::from_std(file).take(length)))
}

fn text(text: String) -> Reader {
    Box::pin(io::Cursor::new(text))
}

fn stream(reader: Reader) -> Response<Body> {
    Response::builder()
        .header(header::CONTENT_TYPE, "text/plain;charset=UTF-8")
        .body(BodyExt::boxed(StreamBody::new(ReaderStream::new(reader).map_ok(Frame::data))))
        .expect("the header is valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(text: &str) -> Query {
        Query::of(&http::Request::get(format!("/logs/?{text}")).body(()).unwrap())
    }

    #[tokio::test]
    async fn invalid_queries_are_refused() {
        for (text, status, want) in [
            ("query", 400, "query cannot be empty"),
            ("query=a&sinceTime=today", 400, "invalid time format"),
            ("boot=0", 406, "cannot be empty with options"),
            ("query=a%20b", 406, "unsupported characters"),
            ("query=a&query=/b", 406, "a file and service"),
            ("query=/a&query=/b", 406, "more than one file"),
            ("query=/a&tailLines=1", 406, "file with options"),
            ("query=a&boot=1", 406, "less than 1"),
            ("query=a&tailLines=-1", 406, "between 0 and 100000"),
        ] {
            let response = serve("/logs/", &query(text)).await;
            assert_eq!(response.status().as_u16(), status, "{text}");
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert!(String::from_utf8_lossy(&body).contains(want), "{text}: {body:?}");
        }
    }

    #[test]
    fn parameters_become_single_arguments() {
        let parsed = LogQuery::parse(&query(
            "query=a&boot=-1&tailLines=3&pattern=-x+y&sinceTime=1970-01-01T00:01:00Z",
        ));
        let want = ["--since=@60", "--lines=3", "--unit=a", "--grep=-x y", "--boot=-1"];
        assert_eq!(parsed.unwrap().journal_arguments()[3..], want);
    }

    #[tokio::test]
    async fn a_service_without_a_unit_is_read_from_its_file() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("a")).unwrap();
        std::fs::write(root.path().join("a/a.log"), "hello").unwrap();
        for (service, want) in [("a", "hello"), ("b", "\nlog not found for b\n")] {
            let mut found = String::new();
            service_file(root.path(), service).read_to_string(&mut found).await.unwrap();
            assert_eq!(found, want);
        }
    }
}
