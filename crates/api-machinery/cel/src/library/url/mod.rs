//! The URL library.

mod parser;

use std::collections::BTreeMap;

use crate::value::{Fault, Key, Value};

use super::Native;
use super::opaque::{LibraryData, LibraryValue};
use super::standard::text;

pub(crate) use parser::{Url, check};
use parser::{parse, split_port, unescape};

/// Whether a string is an absolute URL or an absolute path, as for Go's `url.ParseRequestURI`.
pub fn is_request_uri(text: &str) -> bool {
    check(text).is_ok()
}

pub(super) fn native(name: &str) -> Option<Native> {
    Some(match name {
        "url" => |work, args| {
            let text = text(&args[0])?;
            work.effort(text.len() as u64 * 8)?;
            let url = check(text).and_then(|()| parse(text, false));
            let url = url
                .map_err(|why| Fault::new(format!("URL parse error during conversion from string: {why}")))?;
            Ok(Value::LibraryValue(LibraryValue(LibraryData::Url(url.into()))))
        },
        "isURL" => |work, args| {
            let text = text(&args[0])?;
            work.effort(text.len() as u64 * 8)?;
            Ok(Value::Bool(check(text).is_ok()))
        },
        "getScheme" => |_, args| Ok(Value::text(as_url(args)?.scheme.as_str())),
        "getHost" => |_, args| Ok(Value::text(as_url(args)?.host.as_str())),
        "getHostname" => |_, args| Ok(Value::text(split_port(&as_url(args)?.host).0)),
        "getPort" => |_, args| Ok(Value::text(split_port(&as_url(args)?.host).1)),
        "getEscapedPath" => |_, args| Ok(Value::text(as_url(args)?.path.as_str())),
        "getQuery" => |work, args| {
            let query = &as_url(args)?.query;
            work.hold(query.len() as u64 * 64)?;
            Ok(parameters(query))
        },
        _ => return None,
    })
}

fn as_url<'a>(args: &'a [Value<'_>]) -> Result<&'a Url, Fault> {
    match &args[0] {
        Value::LibraryValue(LibraryValue(LibraryData::Url(url))) => Ok(url),
        _ => Err(Fault::overload()),
    }
}

/// Malformed parameters are skipped.
fn parameters<'v>(query: &str) -> Value<'v> {
    let mut all: BTreeMap<String, Vec<Value<'v>>> = BTreeMap::new();
    for part in query.split('&').filter(|part| !part.is_empty() && !part.contains(';')) {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        let plain = |text: &str| unescape(&text.replace('+', " "));
        if let (Ok(name), Ok(value)) = (plain(name), plain(value)) {
            all.entry(name).or_default().push(Value::text(value));
        }
    }
    let entry =
        |(name, values): (String, Vec<Value<'v>>)| Some((Key::new(&Value::text(name))?, Value::list(values)));
    Value::map(all.into_iter().filter_map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse_into_scheme_host_path_and_query() {
        let url = parse("https://user@[::1]:80/a b?k=a&k=b%20c&l=d#f", false).expect("a URL");
        assert_eq!((&*url.scheme, &*url.host, &*url.path), ("https", "[::1]:80", "/a%20b"));
        assert_eq!(split_port(&url.host), ("::1", "80"));
        assert_eq!(format!("{:?}", parameters(&url.query)), "{k: [a, b c], l: [d]}");
    }

    #[test]
    fn invalid_urls_are_refused_with_go_error_messages() {
        for (text, why) in [
            ("", "empty url"),
            ("a/b", "invalid URI for request"),
            (":a", "missing protocol scheme"),
            ("http://a:b/", "invalid port \":b\" after host"),
            ("http://a b/", "invalid character \" \" in host name"),
            ("http://[::1", "missing ']' in host"),
            ("/%zz", "invalid URL escape \"%zz\""),
            ("/%4", "invalid URL escape \"%4\""),
            ("http://a%41", "invalid URL escape \"%41\""),
        ] {
            assert_eq!(check(text).expect_err(text).to_string(), format!("parse {text:?}: {why}"));
        }
        for text in ["/", "*", "http://", "mailto:a@b", "https://a.example:8080/%20?q"] {
            assert_eq!(check(text), Ok(()), "{text}");
        }
    }
}
