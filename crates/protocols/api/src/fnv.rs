//! FNV-1a, which upstream uses for the hashes in names, annotations and checkpoints.
//!
//! The results are stored and compared across versions. They do not resist chosen collisions.

/// The 32-bit FNV-1a hash, as Go's `fnv.New32a`.
#[inline]
pub fn fnv32a(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// The 64-bit FNV-1a hash, as Go's `fnv.New64a`.
pub fn fnv64a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_match_the_reference_vectors() {
        assert_eq!([fnv32a(b""), fnv32a(b"foobar")], [0x811c_9dc5, 0xbf9c_f968]);
        assert_eq!([fnv64a(b""), fnv64a(b"foobar")], [0xcbf2_9ce4_8422_2325, 0x8594_4171_f739_67e8]);
    }
}
