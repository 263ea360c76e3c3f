//! String functions: cel-go's `ext/strings` version 2, upstream's regex library, and JSON patch key escaping.

use crate::value::{Fault, Outcome, Value};
use crate::work::Work;

use super::Native;
use super::pattern::Pattern;
use super::standard::{text, whole};

/// The effort of compiling a non-constant pattern, in bytes traversed.
const PATTERN_EFFORT: u64 = 400_000;

pub(super) fn native(name: &str) -> Option<Native> {
    Some(match name {
        "contains" => |work, args| searched(work, args, |whole, part| whole.contains(part)),
        "startsWith" => |work, args| searched(work, args, |whole, part| whole.starts_with(part)),
        "endsWith" => |work, args| searched(work, args, |whole, part| whole.ends_with(part)),
        "matches" => |work, args| compiled(work, args, matched),
        "find" => |work, args| compiled(work, args, found),
        "findAll" => |work, args| compiled(work, args, all_found),
        "charAt" => char_at,
        "indexOf" => index_of,
        "lastIndexOf" => last_index_of,
        "lowerAscii" => |work, args| mapped(work, args, str::to_ascii_lowercase),
        "upperAscii" => |work, args| mapped(work, args, str::to_ascii_uppercase),
        "trim" => |work, args| mapped(work, args, |text| text.trim().to_owned()),
        "strings.quote" => |work, args| mapped(work, args, quoted),
        "jsonpatch.escapeKey" => {
            |work, args| mapped(work, args, |text| text.replace('~', "~0").replace('/', "~1"))
        }
        "replace" => replace,
        "split" => split,
        "substring" => substring,
        "join" => join,
        "format" => |work, args| super::format::format(work, args),
        _ => return None,
    })
}

fn searched<'v>(work: &mut Work, args: &[Value<'v>], is: fn(&str, &str) -> bool) -> Outcome<'v> {
    let (all, part) = (text(&args[0])?, text(&args[1])?);
    work.effort(all.len() as u64)?;
    Ok(Value::Bool(is(all, part)))
}

fn compiled<'v>(work: &mut Work, args: &[Value<'v>], search: SearchFunction) -> Outcome<'v> {
    work.effort(PATTERN_EFFORT)?;
    let pattern = Pattern::new(text(&args[1])?);
    search(work, args, &pattern.map_err(|why| Fault::new(format!("error parsing regexp: {why}")))?)
}

/// A function that takes a compiled pattern. The plan precompiles literal patterns.
pub(crate) type SearchFunction = for<'v> fn(&mut Work, &[Value<'v>], &Pattern) -> Outcome<'v>;

pub(crate) fn searching(name: &str) -> Option<SearchFunction> {
    Some(match name {
        "matches" => matched,
        "find" => found,
        "findAll" => all_found,
        _ => return None,
    })
}

fn matched<'v>(work: &mut Work, args: &[Value<'v>], pattern: &Pattern) -> Outcome<'v> {
    let all = text(&args[0])?;
    work.effort(all.len() as u64)?;
    Ok(Value::Bool(pattern.is_match(all)?))
}

fn found<'v>(work: &mut Work, args: &[Value<'v>], pattern: &Pattern) -> Outcome<'v> {
    let all = text(&args[0])?;
    work.effort(all.len() as u64)?;
    Ok(Value::text(pattern.find_all(all, 1)?.first().copied().unwrap_or_default()))
}

fn all_found<'v>(work: &mut Work, args: &[Value<'v>], pattern: &Pattern) -> Outcome<'v> {
    let all = text(&args[0])?;
    work.effort(all.len() as u64 * 64)?;
    let most = args.get(2).map_or(Ok(-1), whole)?;
    listed(work, pattern.find_all(all, most)?.into_iter())
}

/// A list of substrings.
fn listed<'t, 'v>(work: &mut Work, parts: impl Iterator<Item = &'t str>) -> Outcome<'v> {
    let mut items = Vec::new();
    for part in parts {
        let item = Value::text(part);
        work.item(&item)?;
        items.push(item);
    }
    Ok(Value::list(items))
}

fn out_of_range(index: i64) -> Fault {
    Fault::new(format!("index out of range: {index}"))
}

/// The byte offset of a character index. The end of the string is a valid index.
fn byte_offset(all: &str, index: i64) -> Result<usize, Fault> {
    let wanted = usize::try_from(index).map_err(|_| out_of_range(index))?;
    if all.is_ascii() {
        return (wanted <= all.len()).then_some(wanted).ok_or_else(|| out_of_range(index));
    }
    let mut places = all.char_indices().map(|(at, _)| at).chain([all.len()]);
    places.nth(wanted).ok_or_else(|| out_of_range(index))
}

fn char_at<'v>(work: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let all = text(&args[0])?;
    work.effort(all.len() as u64)?;
    let at = byte_offset(all, whole(&args[1])?)?;
    Ok(Value::text(all[at..].chars().next().map(String::from).unwrap_or_default()))
}

fn index_of<'v>(work: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    if let Value::List(_) = &args[0] {
        return super::lists::index_of(work, args, false);
    }
    let (all, part) = (text(&args[0])?, text(&args[1])?);
    work.effort(all.len() as u64 * 2)?;
    let offset = args.get(2).map_or(Ok(0), whole)?;
    if part.is_empty() {
        return Ok(Value::Int(offset));
    }
    if offset < 0 {
        return Err(out_of_range(offset));
    }
    let Ok(from) = byte_offset(all, offset) else { return Ok(Value::Int(-1)) };
    Ok(Value::Int(
        all[from..].find(part).map_or(-1, |at| offset + all[from..from + at].chars().count() as i64),
    ))
}

fn last_index_of<'v>(work: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    if let Value::List(_) = &args[0] {
        return super::lists::index_of(work, args, true);
    }
    let (all, part) = (text(&args[0])?, text(&args[1])?);
    work.effort(all.len() as u64 * 2)?;
    let length = all.chars().count() as i64;
    let offset = match args.get(2) {
        Some(offset) => whole(offset)?,
        None if part.is_empty() => return Ok(Value::Int(length)),
        None => length - 1,
    };
    if part.is_empty() {
        return Ok(Value::Int(offset));
    }
    if offset < 0 && args.len() > 2 {
        return Err(out_of_range(offset));
    }
    if offset < 0 || offset >= length {
        return Ok(Value::Int(-1));
    }
    // The match may start at the offset and end after it.
    let end = all.floor_char_boundary(byte_offset(all, offset)? + part.len());
    Ok(Value::Int(all[..end].rfind(part).map_or(-1, |at| all[..at].chars().count() as i64)))
}

fn mapped<'v>(work: &mut Work, args: &[Value<'v>], map: fn(&str) -> String) -> Outcome<'v> {
    let all = text(&args[0])?;
    work.effort(all.len() as u64 * 2)?;
    Ok(Value::text(map(all)))
}

pub(super) fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{b}' => out.push_str("\\v"),
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            plain => out.push(plain),
        }
    }
    out.push('"');
    out
}

/// `None` for no limit.
fn limit(args: &[Value<'_>], at: usize) -> Result<Option<usize>, Fault> {
    Ok(args.get(at).map(whole).transpose()?.and_then(|limit| usize::try_from(limit).ok()))
}

fn replace<'v>(work: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let (all, old, new) = (text(&args[0])?, text(&args[1])?, text(&args[2])?);
    let most = limit(args, 3)?.unwrap_or(usize::MAX);
    work.effort(all.len() as u64 * 2)?;
    // The result can be much larger than what it is made from.
    let times = all.matches(old).count().min(most);
    work.room((times as u64).saturating_mul(new.len() as u64))?;
    Ok(Value::text(all.replacen(old, new, most)))
}

fn split<'v>(work: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let (all, separator) = (text(&args[0])?, text(&args[1])?);
    work.effort(all.len() as u64)?;
    let most = limit(args, 2)?;
    if most == Some(0) {
        return Ok(Value::list(Vec::new()));
    }
    let most = most.unwrap_or(usize::MAX);
    if !separator.is_empty() {
        return listed(work, all.splitn(most, separator));
    }
    let (mut rest, mut count) = (all, 0);
    let next = || {
        let c = rest.chars().next()?;
        count += 1;
        let (part, behind) = rest.split_at(if count == most { rest.len() } else { c.len_utf8() });
        rest = behind;
        Some(part)
    };
    listed(work, std::iter::from_fn(next))
}

fn substring<'v>(work: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let all = text(&args[0])?;
    work.effort(all.len() as u64)?;
    let start = whole(&args[1])?;
    let Some(end) = args.get(2) else { return Ok(Value::text(&all[byte_offset(all, start)?..])) };
    let end = whole(end)?;
    if start > end {
        return Err(Fault::new(format!("invalid substring range. start: {start}, end: {end}")));
    }
    Ok(Value::text(&all[byte_offset(all, start)?..byte_offset(all, end)?]))
}

fn join<'v>(work: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let Value::List(list) = &args[0] else { return Err(Fault::overload()) };
    let separator = args.get(1).map_or(Ok(""), text)?;
    let mut out = String::new();
    for (number, item) in list.iter().enumerate() {
        let item = item?;
        let Value::String(item) = &item else {
            return Err(Fault::new(format!("join: invalid input: {}", crate::value::shown(&item))));
        };
        work.effort((item.len() + separator.len()) as u64 + 8)?;
        work.room((out.len() + item.len()) as u64)?;
        if number > 0 {
            out.push_str(separator);
        }
        out.push_str(item);
    }
    Ok(Value::text(out))
}
