//! Password hashes in the formats that `htpasswd` and `openssl passwd -apr1` write.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

/// One check at this cost takes about a second.
const BCRYPT_COST_MAX: u32 = 14;
/// The longest apr1 salt that Apache and OpenSSL write. It is hashed hundreds of times.
const SALT_BYTES_MAX: usize = 8;
/// No request can carry a longer `{PLAIN}` password, and the other formats are far shorter.
const HASH_BYTES_MAX: usize = 1024;
const APR1: &str = "$apr1$";
/// The digits of crypt's base 64.
const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// A password hash in a supported format.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Hash<'a> {
    Bcrypt(&'a str),
    Apr1 { salt: &'a str, checksum: &'a str },
    Sha1(&'a str),
    Plain(&'a str),
}

impl<'a> Hash<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        if text.len() > HASH_BYTES_MAX {
            return None;
        }
        if let Some(rest) = text.strip_prefix(APR1) {
            let (salt, checksum) = rest.split_once('$')?;
            return (salt.len() <= SALT_BYTES_MAX).then_some(Self::Apr1 { salt, checksum });
        }
        if let Ok(parts) = text.parse::<bcrypt::HashParts>() {
            return (parts.get_cost() <= BCRYPT_COST_MAX).then_some(Self::Bcrypt(text));
        }
        text.strip_prefix("{SHA}").map(Self::Sha1).or_else(|| text.strip_prefix("{PLAIN}").map(Self::Plain))
    }

    /// Whether this is the hash of `password`. May take up to a second of CPU time.
    pub(crate) fn verify(self, password: &[u8]) -> bool {
        // Comparing digests keeps the timing independent of how much of the value is right.
        let same = |got: &[u8], want: &str| {
            digest(&SHA256, got).as_ref() == digest(&SHA256, want.as_bytes()).as_ref()
        };
        match self {
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Self::Apr1 { salt, checksum } => same(&apr1(password, salt.as_bytes()), checksum),
            Self::Sha1(hash) => {
                same(STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)).as_bytes(), hash)
            }
            Self::Plain(plain) => same(password, plain),
        }
    }
}

fn md5(parts: &[&[u8]]) -> [u8; 16] {
    parts.iter().fold(Md5::new(), |hasher, part| hasher.chain_update(part)).finalize().into()
}

/// The checksum of Apache's variant of MD5-crypt, the default of `htpasswd`.
fn apr1(password: &[u8], salt: &[u8]) -> Vec<u8> {
    let mut tail: Vec<u8> =
        md5(&[password, salt, password]).into_iter().cycle().take(password.len()).collect();
    let bits = (0..usize::BITS - password.len().leading_zeros()).map(|bit| (password.len() >> bit) & 1);
    tail.extend(bits.map(|bit| if bit == 1 { 0 } else { password[0] }));
    let mut sum = md5(&[password, APR1.as_bytes(), salt, &tail]);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let unless_multiple_of = |divisor: i32, part| if round % divisor == 0 { &[][..] } else { part };
        sum = md5(&[first, unless_multiple_of(3, salt), unless_multiple_of(7, password), last]);
    }
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let encode = |group: &[usize]| {
        let value = group.iter().fold(0, |value, at| (value << 8) | usize::from(sum[*at]));
        (0..=group.len()).map(move |digit| DIGITS[(value >> (6 * digit)) & 63])
    };
    groups.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apr1_sha_plain_and_bcrypt_hashes_verify_passwords() {
        let bcrypt = bcrypt::hash("secret", 4).unwrap().replacen("$2b$", "$2y$", 1);
        for (hash, password) in [
            ("$apr1$8Zq1xPa/$DEipnyFI5W7we.h1b22mX/", "secret"),
            ("$apr1$abc$SsQgl.SdOUdcfX3IZNT5K.", "a password of more than sixteen bytes"),
            ("{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=", "secret"),
            ("{PLAIN}secret", "secret"),
            (&bcrypt, "secret"),
        ] {
            let parsed = Hash::parse(hash).unwrap();
            assert!(parsed.verify(password.as_bytes()), "{hash}");
            assert!(
                !parsed.verify(b"secreT") && !parsed.verify(b"") && !parsed.verify(hash.as_bytes()),
                "{hash}"
            );
        }
        for unsupported in ["", "secret", "$6$salt$checksum"] {
            assert!(Hash::parse(unsupported).is_none(), "{unsupported}");
        }
    }

    #[test]
    fn a_hash_that_would_be_costly_to_check_is_refused() {
        let bcrypt = bcrypt::hash("secret", 4).unwrap();
        for (allowed, costly) in [
            (bcrypt.replacen("$04$", "$14$", 1), bcrypt.replacen("$04$", "$15$", 1)),
            ("$apr1$12345678$sum".to_owned(), "$apr1$123456789$sum".to_owned()),
            (format!("{{PLAIN}}{}", "x".repeat(1000)), format!("{{PLAIN}}{}", "x".repeat(2000))),
        ] {
            assert!(Hash::parse(&allowed).is_some() && Hash::parse(&costly).is_none(), "{costly}");
        }
    }
}
