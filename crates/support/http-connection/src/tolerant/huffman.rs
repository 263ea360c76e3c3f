//! Decodes the Huffman code of HPACK (RFC 7541, appendix B) without allocating.
//!
//! The code is canonical: it follows from the length of each symbol's code.

/// The length in bits of each byte's code.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28,
    28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6,
    6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7,
    8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7,
    15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24,
    23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23,
    23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26,
    26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20,
    21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27,
    27, 27, 26,
];
const BITS_MAX: u8 = 30;

/// A byte and its code, which is aligned to the left.
#[derive(Clone, Copy)]
struct Code {
    first: u32,
    bits: u8,
    byte: u8,
}

/// All codes in ascending order.
static CODES: [Code; 256] = {
    let mut codes = [Code { first: 0, bits: 0, byte: 0 }; 256];
    let (mut count, mut first, mut bits) = (0, 0, 1);
    while bits <= BITS_MAX {
        let mut byte = 0;
        while byte < 256 {
            if LENGTHS[byte] == bits {
                codes[count] = Code { first, bits, byte: byte as u8 };
                count += 1;
                first += 1 << (32 - bits);
            }
            byte += 1;
        }
        bits += 1;
    }
    codes
};

/// The length and byte of the code that starts with these eight bits. Zero if the code is longer.
static SHORT: [(u8, u8); 256] = {
    let mut short = [(0, 0); 256];
    let (mut start, mut code) = (0, 0);
    while start < 256 {
        if CODES[code + 1].first >> 24 <= start as u32 {
            code += 1;
        }
        if CODES[code].bits <= 8 {
            short[start] = (CODES[code].bits, CODES[code].byte);
        }
        start += 1;
    }
    short
};

/// The bytes of a coded string. Its padding is not checked.
pub(super) fn decode(mut coded: &[u8]) -> impl Iterator<Item = u8> {
    let (mut window, mut available) = (0_u64, 0_u8);
    std::iter::from_fn(move || {
        while available < 32
            && let Some((byte, rest)) = coded.split_first()
        {
            window |= u64::from(*byte) << (56 - available);
            (coded, available) = (rest, available + 8);
        }
        let (bits, byte) = match SHORT[(window >> 56) as usize] {
            (0, _) => {
                let code = CODES[CODES.partition_point(|code| u64::from(code.first) <= window >> 32) - 1];
                (code.bits, code.byte)
            }
            short => short,
        };
        available = available.checked_sub(bits)?;
        window <<= bits;
        Some(byte)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_of_the_rfc_decode() {
        let coded = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(decode(coded).collect::<Vec<_>>(), b"www.example.com");
        for (coded, byte) in [
            (&b"\xfe\x7f"[..], b'"'),
            (b"\xff\xf9", b'<'),
            (b"\xff\xbf", b'>'),
            (b"\xff\xfb", b'`'),
            (b"\xfd", b'Z'),
            (b"\xff\xff\xfb\xbf", 255),
        ] {
            assert_eq!(decode(coded).collect::<Vec<_>>(), [byte]);
        }
    }
}
