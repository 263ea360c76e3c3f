//! JSON objects whose first member is `"checksum"`. Whoever edits such a file deletes that member.

use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};

use crate::checksummed::Mismatch;

const COMPACT: &str = "{\"checksum\":\"";
const PRETTY: &str = "{\n  \"checksum\": \"";
const DIGITS: usize = 8;

/// As [`serde_json::to_vec`], for a struct.
///
/// # Errors
/// The value is not an object with members.
pub fn to_vec(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    with_checksum(COMPACT, &serde_json::to_vec(value)?)
}

/// As [`serde_json::to_vec_pretty`], for a struct.
///
/// # Errors
/// The value is not an object with members.
pub fn to_vec_pretty(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    with_checksum(PRETTY, &serde_json::to_vec_pretty(value)?)
}

fn with_checksum(start: &str, json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let members = json.strip_prefix(b"{").filter(|members| *members != b"}");
    let members = members.ok_or_else(|| serde_json::Error::custom("only an object can have a checksum"))?;
    let rest = [b"\",", members].concat();
    Ok([start.as_bytes(), digits(&rest).as_bytes(), &rest].concat())
}

/// An editor may add a newline at the end.
fn digits(rest: &[u8]) -> String {
    format!("{:08x}", crc32c::crc32c(rest.trim_ascii_end()))
}

/// Compares a document with its checksum, if it has one.
///
/// # Errors
/// They differ.
pub fn verify(json: &[u8]) -> Result<(), Mismatch> {
    let after = [COMPACT, PRETTY].into_iter().find_map(|start| json.strip_prefix(start.as_bytes()));
    match after.map(|after| after.split_at_checked(DIGITS)) {
        None => Ok(()),
        Some(Some((stated, rest))) if stated == digits(rest).as_bytes() => Ok(()),
        Some(_) => Err(Mismatch),
    }
}

/// As [`serde_json::from_slice`], after [`verify`].
///
/// # Errors
/// The document is damaged, or is no `T`.
pub fn from_slice<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    verify(json).map_err(serde_json::Error::custom)?;
    serde_json::from_slice(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Record {
        pid: u32,
        #[serde(default)]
        name: String,
    }

    fn record() -> Record {
        Record { pid: 123, name: "web".into() }
    }

    #[test]
    fn no_flipped_bit_and_no_cut_gives_another_value() {
        for intact in [to_vec(&record()), to_vec_pretty(&record())].map(Result::unwrap) {
            assert_eq!(from_slice::<Record>(&intact).unwrap(), record());
            for bit in 0..intact.len() * 8 {
                let mut damaged = intact.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(from_slice::<Record>(&damaged).ok().is_none_or(|read| read == record()), "bit {bit}");
                from_slice::<Record>(&intact[..bit / 8]).unwrap_err();
            }
        }
    }

    #[test]
    fn readers_and_writers_without_checksums_share_the_files() {
        assert_eq!(serde_json::from_slice::<Record>(&to_vec(&record()).unwrap()).unwrap(), record());
        assert_eq!(from_slice::<Record>(br#"{"pid":123,"name":"web"}"#).unwrap(), record());
    }

    #[test]
    fn an_edit_is_accepted_once_the_checksum_line_is_deleted() {
        let edited = String::from_utf8(to_vec_pretty(&record()).unwrap()).unwrap().replace("web", "db");
        assert_eq!(from_slice::<Record>(edited.as_bytes()).unwrap_err().to_string(), Mismatch.to_string());
        let kept: String = edited.lines().filter(|line| !line.contains("checksum")).collect();
        assert_eq!(from_slice::<Record>(kept.as_bytes()).unwrap().name, "db");
    }
}
