//! `/logs/`: the files of the machine's log directory, for `kubectl get --raw /api/v1/nodes/NAME/proxy/logs/`.
//!
//! Unlike upstream, symlinks that point outside the directory are not followed: a pod with write access there could use
//! them to read any file on the machine.
//!
//! Unlike upstream's, the responses to node log queries are not compressed, which does not change their content.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use http::{Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use isopod_component_server::query::percent_decode;
use isopod_dir_tree::open_confined;
use nix::dir::{Dir, Type};
use nix::fcntl::{OFlag, OpenHow, ResolveFlag};
use nix::sys::stat::Mode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::AsyncReadExt as _;
use tokio_stream::StreamExt as _;
use tokio_util::io::ReaderStream;

use super::response::{Body, answer, plain};

/// The directory that is served.
pub(super) const DIRECTORY: &str = "/var/log";
/// How many leading bytes are examined to detect a text file.
const SAMPLE: usize = 512;
/// Bytes that are percent-encoded in links: all but `/` and the unreserved characters of RFC 3986.
const LINK_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

enum LogPath {
    File { file: File, length: u64, text: bool },
    Directory(Vec<String>),
}

/// Serves a path that begins with `/logs`.
pub(super) async fn serve(path: &str) -> Response<Body> {
    serve_from(DIRECTORY.into(), path).await
}

async fn serve_from(root: PathBuf, path: &str) -> Response<Body> {
    let inner = percent_decode(path.trim_start_matches('/').strip_prefix("logs").unwrap_or_default());
    let found = tokio::task::spawn_blocking(move || find(&root, inner.trim_matches('/'))).await;
    match found.map_err(io::Error::other).flatten() {
        Ok(LogPath::File { file, length, text }) => {
            let content = ReaderStream::new(tokio::fs::File::from_std(file).take(length));
            let kind = if text { "text/plain; charset=utf-8" } else { "application/octet-stream" };
            Response::builder()
                .header(header::CONTENT_TYPE, kind)
                .body(BodyExt::boxed(StreamBody::new(content.map(|chunk| chunk.map(Frame::data)))))
                .expect("the header is valid")
        }
        // The listing has relative links, so the path must end with a slash.
        Ok(LogPath::Directory(_)) if !path.ends_with('/') => {
            let name = path.rsplit('/').next().unwrap_or_default();
            Response::builder()
                .status(StatusCode::MOVED_PERMANENTLY)
                .header(header::LOCATION, format!("{name}/"))
                .body(Body::default())
                .expect("a path of a request is a valid header")
        }
        Ok(LogPath::Directory(names)) => {
            answer(StatusCode::OK, "text/html; charset=utf-8", page(&names).into())
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            plain(StatusCode::FORBIDDEN, "403 Forbidden")
        }
        Err(_) => plain(StatusCode::NOT_FOUND, "404 page not found"),
    }
}

/// Opens a regular file below `root`, and returns it with its length.
pub(super) fn open(root: &Path, inner: &str) -> io::Result<(File, u64)> {
    match find(root, inner.trim_matches('/'))? {
        LogPath::File { file, length, .. } => Ok((file, length)),
        LogPath::Directory(_) => Err(io::ErrorKind::NotFound.into()),
    }
}

fn find(root: &Path, inner: &str) -> io::Result<LogPath> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let found =
        File::from(open_confined(File::open(root)?, if inner.is_empty() { "." } else { inner }, how)?);
    let metadata = found.metadata()?;
    if metadata.is_file() {
        let file = isopod_dir_tree::reopen_regular(found.as_fd())?;
        let mut sample = [0; SAMPLE];
        let read = file.read_at(&mut sample, 0)?;
        return Ok(LogPath::File { file, length: metadata.len(), text: !sample[..read].contains(&0) });
    }
    if !metadata.is_dir() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let mut names = Vec::new();
    for entry in Dir::openat(&found, ".", OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?.iter() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy();
        if name != "." && name != ".." {
            let end = if entry.file_type() == Some(Type::Directory) { "/" } else { "" };
            names.push(format!("{name}{end}"));
        }
    }
    names.sort();
    Ok(LogPath::Directory(names))
}

/// Names as links, in upstream's form.
fn page(names: &[String]) -> String {
    let mut out =
        "<!doctype html>\n<meta name=\"viewport\" content=\"width=device-width\">\n<pre>\n".to_owned();
    for name in names {
        let link = utf8_percent_encode(name, LINK_ESCAPES);
        let text = name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        out.push_str(&format!("<a href=\"{link}\">{text}</a>\n"));
    }
    out + "</pre>\n"
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    async fn get(root: &Path, path: &str) -> (u16, String) {
        let response = serve_from(root.to_owned(), path).await;
        let status = response.status().as_u16();
        let place = response.headers().get(header::LOCATION).map(|to| to.to_str().unwrap().to_owned());
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, place.unwrap_or_else(|| String::from_utf8(body.to_vec()).unwrap()))
    }

    #[tokio::test]
    async fn logs_endpoint_serves_only_paths_inside_the_log_directory() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("log");
        std::fs::create_dir_all(root.join("pods")).unwrap();
        std::fs::write(directory.path().join("secret"), "secret").unwrap();
        std::fs::write(root.join("a <b>"), "hello\n").unwrap();
        symlink("a <b>", root.join("inside")).unwrap();
        symlink("../secret", root.join("outside")).unwrap();
        symlink(directory.path().join("secret"), root.join("far")).unwrap();
        let (status, page) = get(&root, "/logs/").await;
        let links: Vec<&str> = page.lines().filter(|line| line.starts_with("<a")).collect();
        let wanted = [
            "<a href=\"a%20%3Cb%3E\">a &lt;b&gt;</a>",
            "<a href=\"far\">far</a>",
            "<a href=\"inside\">inside</a>",
            "<a href=\"outside\">outside</a>",
            "<a href=\"pods/\">pods/</a>",
        ];
        assert_eq!((status, links.as_slice()), (200, &wanted[..]));
        assert_eq!(get(&root, "/logs").await, (301, "logs/".to_owned()));
        assert_eq!(get(&root, "/logs/pods").await, (301, "pods/".to_owned()));
        for path in ["/logs/a%20%3Cb%3E", "/logs/inside", "/logs/pods/../inside"] {
            assert_eq!(get(&root, path).await, (200, "hello\n".to_owned()), "{path}");
        }
        for path in
            ["/logs/outside", "/logs/far", "/logs/../secret", "/logs/%2e%2e/secret", "/logs/no", "/logs/a%00"]
        {
            assert_eq!(get(&root, path).await.0, 404, "{path}");
        }
    }
}
