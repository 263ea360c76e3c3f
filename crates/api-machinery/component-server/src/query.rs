//! Decodes the paths and query strings of requests, for the API server and the kubelet.

/// Key and value pairs of a query string, percent- and plus-decoded, in order.
pub fn query_pairs(query: &str) -> impl Iterator<Item = (String, String)> + '_ {
    query.split('&').filter(|p| !p.is_empty()).map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (percent_decode(&key.replace('+', " ")), percent_decode(&value.replace('+', " ")))
    })
}

/// Decodes `%XX`; malformed escapes stay as they are.
pub fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_pairs_are_decoded_in_order_and_keep_malformed_escapes() {
        let pairs: Vec<_> = query_pairs("a=b+c%26&&flag&a=%zz=1").collect();
        let want = [("a", "b c&"), ("flag", ""), ("a", "%zz=1")];
        assert_eq!(pairs, want.map(|(key, value)| (key.to_owned(), value.to_owned())));
        assert_eq!(percent_decode("a+b%2F"), "a+b/");
    }
}
