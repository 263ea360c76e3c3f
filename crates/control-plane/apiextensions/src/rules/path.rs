//! The `fieldPath` of a validation rule: `.spec.name` or `.labels['a/b']`.

use isopod_api::field::Path;

use crate::structural::{Additional, Structural};

/// Resolves a rule's `fieldPath` relative to its schema; `None` if the schema does not declare the field.
pub(crate) fn field_path(written: &str, schema: &Structural) -> Option<Path> {
    let mut at = Path::root();
    let mut schema = Some(schema);
    let mut rest = written;
    while !rest.is_empty() {
        let name;
        if let Some(quoted) = rest.strip_prefix("['") {
            let end = closing(quoted)?;
            name = unescaped(&quoted[..end])?;
            rest = quoted[end + 1..].strip_prefix(']')?;
        } else {
            let after = rest.strip_prefix('.')?;
            let end = after.find(['.', '[', ']']).unwrap_or(after.len());
            name = after[..end].to_owned();
            rest = &after[end..];
            if name.is_empty() {
                return None;
            }
        }
        let above = schema?;
        if above.properties.is_empty() {
            at = at.key(&name);
            schema = match above.additional.as_ref()? {
                Additional::Schema(values) => Some(values),
                Additional::Allowed(_) => None,
            };
        } else {
            at = at.child(&name);
            schema = Some(above.properties.get(&name)?);
        }
    }
    Some(at)
}

/// Where a quoted name ends.
fn closing(text: &str) -> Option<usize> {
    let quotes = text.match_indices('\'').map(|(at, _)| at);
    quotes.into_iter().find(|at| !text[..*at].ends_with('\\'))
}

fn unescaped(text: &str) -> Option<String> {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        plain.push(match c {
            '\\' => match rest.next()? {
                'a' => '\u{7}',
                'b' => '\u{8}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\u{b}',
                same @ ('\'' | '\\') => same,
                _ => return None,
            },
            plain => plain,
        });
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn rule_field_paths_resolve_only_to_declared_fields() {
        let text = json!({"type": "string"});
        let schema = Structural::new(&json!({"type": "object", "properties": {"a": {"type": "object",
            "properties": {"b.c": text, "d'e": text}}, "map": {"type": "object", "additionalProperties": text}}}));
        for (written, path) in [
            (".a", Some("a")),
            (".a['b.c']", Some("a.b.c")),
            ("['a']['d\\'e']", Some("a.d'e")),
            (".map.x", Some("map[x]")),
            (".map['x y']", Some("map[x y]")),
            ("a", None),
            (".a.b", None),
            (".a[b]", None),
            (".a['b.c'", None),
            (".a.", None),
            (".a['\\x']", None),
        ] {
            assert_eq!(field_path(written, &schema).as_ref().map(Path::as_str), path, "{written}");
        }
    }
}
