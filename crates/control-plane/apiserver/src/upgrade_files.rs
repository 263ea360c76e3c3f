//! `/isopod/upgrade/NAME/PART`: the orders and binaries that `isopod upgrade` has put on this server, for the nodes.
//!
//! Files are read-only here, and come in parts, so that a slow link stays within the request timeout.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use isopod_api::status::Status;

use crate::body::Body;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;

const PART_BYTES: u64 = 1 << 20;

/// Serves one part of a file. The part after the last one is empty.
pub(crate) async fn serve(server: &ApiServer, name: &str, part: &str) -> HandlerResult {
    let directory = server.config.upgrade_files.clone().ok_or_else(Status::no_such_resource)?;
    let (name, part) = (name.to_owned(), part.to_owned());
    let bytes = tokio::task::spawn_blocking(move || read(&directory, &name, &part)).await;
    let bytes = bytes.ok().flatten().ok_or_else(Status::no_such_resource)?;
    Ok(respond::with_body(200, "application/octet-stream", Body::full(bytes)))
}

fn read(directory: &Path, name: &str, part: &str) -> Option<Vec<u8>> {
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return None;
    }
    let mut file = File::open(directory.join(name)).ok()?;
    file.seek(SeekFrom::Start(part.parse::<u64>().ok()?.checked_mul(PART_BYTES)?)).ok()?;
    let mut bytes = Vec::new();
    file.take(PART_BYTES).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_the_directory_are_read() {
        let root = tempfile::tempdir().expect("a directory");
        let served = root.path().join("files");
        std::fs::create_dir(&served).expect("created");
        std::fs::write(root.path().join("key"), "secret").expect("written");
        std::fs::write(served.join("a-1"), vec![7; (1 << 20) + 3]).expect("written");
        let length = |name, part| read(&served, name, part).map(|bytes| bytes.len());
        assert_eq!(["0", "1", "2"].map(|part| length("a-1", part)), [Some(1 << 20), Some(3), Some(0)]);
        for (name, part) in
            [("../key", "0"), ("..", "0"), ("", "0"), ("a-1", "-1"), ("a-1", "99999999999999999")]
        {
            assert_eq!(length(name, part), None, "{name} {part}");
        }
    }
}
