//! A compressed value, for data that is rarely read.

use std::io::{Read as _, Write as _};
use std::sync::{Mutex, PoisonError};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use isopod_api::Value;

/// A compressed value. A schema shrinks to a tenth of its text, and a thirtieth of its compiled size.
#[derive(Debug)]
pub(crate) struct Packed(Box<[u8]>);

/// A compressor's tables are a hundred times as large as its output. Allocated once for each of hundreds of CRDs, or of
/// dozens of threads, they would take more memory than the CRDs.
static ENCODER: Mutex<Option<DeflateEncoder<Vec<u8>>>> = Mutex::new(None);

impl Packed {
    pub(crate) fn new(value: &Value) -> Packed {
        let text = value.to_string();
        let mut encoder = ENCODER.lock().unwrap_or_else(PoisonError::into_inner);
        let encoder = encoder.get_or_insert_with(|| DeflateEncoder::new(Vec::new(), Compression::fast()));
        let written = encoder.write_all(text.as_bytes()).and_then(|()| encoder.reset(Vec::new()));
        Packed(written.expect("memory takes every byte").into())
    }

    pub(crate) fn value(&self) -> Value {
        let mut text = Vec::new();
        DeflateDecoder::new(&*self.0).read_to_end(&mut text).expect("it was packed here");
        serde_json::from_slice(&text).expect("it was a value")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn packed_values_round_trip() {
        let value = json!({"a": [1, -2.5, "\u{1F600}\n", null, true], "b": {"c": "x".repeat(1000)}});
        let packed = Packed::new(&value);
        assert_eq!(packed.value(), value);
        assert_eq!(Packed::new(&value).0, packed.0, "nothing is left of the one before");
        assert!(packed.0.len() < 100);
    }
}
