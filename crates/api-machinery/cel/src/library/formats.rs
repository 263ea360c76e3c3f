//! The format library, which validates strings: `format.dns1123Label().validate('a')`.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use isopod_api::names;

use crate::value::{Fault, Outcome, Value};

use super::Native;
use super::opaque::{LibraryData, LibraryValue, NamedFormat};
use super::standard::text;
use super::{time, url};

fn error_unless(is_right: bool, why: &str) -> Vec<String> {
    if is_right { Vec::new() } else { vec![why.to_owned()] }
}

/// A prefix may end with a dash, since something follows.
fn prefixed(text: &str, check: fn(&str) -> Vec<String>) -> Vec<String> {
    match text.strip_suffix('-') {
        Some(before) if !before.is_empty() => check(&format!("{before}a")),
        _ => check(text),
    }
}

fn is_uuid(text: &str) -> bool {
    let mut rest = text;
    [8, 4, 4, 4, 12].into_iter().enumerate().all(|(part, length)| {
        if part > 0 {
            rest = rest.strip_prefix('-').unwrap_or(rest);
        }
        let digits = rest.bytes().take(length).take_while(u8::is_ascii_hexdigit).count();
        rest = &rest[digits..];
        digits == length
    }) && rest.is_empty()
}

static FORMATS: [NamedFormat; 13] = [
    NamedFormat { name: "dns1123Label", check: names::is_dns1123_label, pattern: 30 },
    NamedFormat { name: "dns1123Subdomain", check: names::is_dns1123_subdomain, pattern: 60 },
    NamedFormat { name: "dns1035Label", check: names::is_dns1035_label, pattern: 30 },
    NamedFormat { name: "qualifiedName", check: names::is_qualified_name, pattern: 60 },
    NamedFormat {
        name: "dns1123LabelPrefix",
        check: |text| prefixed(text, names::is_dns1123_label),
        pattern: 30,
    },
    NamedFormat {
        name: "dns1123SubdomainPrefix",
        check: |text| prefixed(text, names::is_dns1123_subdomain),
        pattern: 60,
    },
    NamedFormat {
        name: "dns1035LabelPrefix",
        check: |text| prefixed(text, names::is_dns1035_label),
        pattern: 30,
    },
    NamedFormat { name: "labelValue", check: names::is_label_value, pattern: 40 },
    NamedFormat {
        name: "uri",
        check: |text| url::check(text).err().iter().map(ToString::to_string).collect(),
        pattern: 1_103,
    },
    NamedFormat {
        name: "uuid",
        check: |text| error_unless(is_uuid(text), "does not match the UUID format"),
        pattern: 70,
    },
    NamedFormat {
        name: "byte",
        check: |text| error_unless(!text.is_empty() && STANDARD.decode(text).is_ok(), "invalid base64"),
        pattern: 84,
    },
    NamedFormat {
        name: "date",
        check: |text| error_unless(time::parse_date(text).is_some(), "invalid date"),
        pattern: 71,
    },
    NamedFormat {
        name: "datetime",
        check: |text| {
            error_unless(time::parse_timestamp(&text.to_ascii_uppercase()).is_some(), "invalid datetime")
        },
        pattern: 71,
    },
];

fn format_value<'v>(format: &'static NamedFormat) -> Value<'v> {
    Value::LibraryValue(LibraryValue(LibraryData::Format(format)))
}

fn known<'v>(name: &str) -> Option<Value<'v>> {
    FORMATS.iter().find(|format| format.name == name).map(format_value)
}

pub(super) fn native(name: &str) -> Option<Native> {
    Some(match name {
        "validate" => |work, args| {
            let Value::LibraryValue(LibraryValue(LibraryData::Format(format))) = &args[0] else {
                return Err(Fault::overload());
            };
            let text = text(&args[1])?;
            work.effort(text.len() as u64 * 8)?;
            let wrong: Vec<Value<'_>> = (format.check)(text).into_iter().map(Value::text).collect();
            Ok(if wrong.is_empty() { Value::Optional(None) } else { Value::some(Value::list(wrong)) })
        },
        "format.named" => |_, args| Ok(Value::Optional(known(text(&args[0])?).map(Arc::new))),
        "format.dns1123Label" => |_, _| constant(0),
        "format.dns1123Subdomain" => |_, _| constant(1),
        "format.dns1035Label" => |_, _| constant(2),
        "format.qualifiedName" => |_, _| constant(3),
        "format.dns1123LabelPrefix" => |_, _| constant(4),
        "format.dns1123SubdomainPrefix" => |_, _| constant(5),
        "format.dns1035LabelPrefix" => |_, _| constant(6),
        "format.labelValue" => |_, _| constant(7),
        "format.uri" => |_, _| constant(8),
        "format.uuid" => |_, _| constant(9),
        "format.byte" => |_, _| constant(10),
        "format.date" => |_, _| constant(11),
        "format.datetime" => |_, _| constant(12),
        _ => return None,
    })
}

/// The format at an index of the table.
fn constant<'v>(at: usize) -> Outcome<'v> {
    Ok(format_value(&FORMATS[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_functions_return_their_named_format() {
        for format in &FORMATS {
            let function = native(&format!("format.{}", format.name)).expect(format.name);
            assert_eq!(function(&mut crate::work::Work::default(), &mut []).ok(), known(format.name));
        }
    }

    #[test]
    fn formats_accept_valid_and_refuse_invalid_strings() {
        for (name, right, wrong) in [
            ("dns1123LabelPrefix", "a-", "a-."),
            ("uuid", "6ba7b810-9dad-11d1-80b4-00c04fd430c8", "6ba7b810-9dad-11d1-80b4-00c04fd430c"),
            ("byte", "aGVsbG8=", "aGVsbG8"),
            ("date", "2021-01-01", "2021-13-01"),
            ("datetime", "2021-01-01t00:00:00z", "2021-01-01"),
            ("uri", "http://a/b", "a b"),
        ] {
            let format = FORMATS.iter().find(|format| format.name == name).expect(name);
            assert_eq!((format.check)(right), Vec::<String>::new());
            assert!(!(format.check)(wrong).is_empty(), "{name} {wrong}");
        }
    }
}
