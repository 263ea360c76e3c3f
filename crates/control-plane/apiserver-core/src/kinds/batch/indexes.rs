//! Job completion index lists, in ascending order: `0,3-5`.

/// First and last index of a part of the list.
type Interval = (i64, i64);

/// Why an index list is invalid, with upstream's messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum IndexError {
    #[error("non-increasing order, previous: {previous}, current: {current}")]
    NotIncreasing { previous: i64, current: i64 },
    #[error("cannot convert string to integer for index: {0:?}")]
    NotInteger(String),
    #[error("too large index: {0:?}")]
    TooLarge(String),
    #[error(
        "the fragment {0:?} violates the requirement that an index interval can have at most two parts separated by '-'"
    )]
    TooManyParts(String),
}

/// Parses a list of indexes below `completions` into intervals.
///
/// # Errors
/// See [`IndexError`].
pub(super) fn parse(list: &str, completions: i64) -> Result<Vec<Interval>, IndexError> {
    let mut intervals: Vec<Interval> = Vec::new();
    for part in list.split(',').filter(|_| !list.is_empty()) {
        let (first, last) = interval(part, completions)?;
        if let Some((_, previous)) = intervals.last().filter(|(_, previous)| *previous >= first) {
            return Err(IndexError::NotIncreasing { previous: *previous, current: first });
        }
        intervals.push((first, last));
    }
    Ok(intervals)
}

fn interval(part: &str, completions: i64) -> Result<Interval, IndexError> {
    let index = |text: &str| match text.parse::<i64>() {
        Err(_) => Err(IndexError::NotInteger(text.to_owned())),
        Ok(index) if index >= completions => Err(IndexError::TooLarge(text.to_owned())),
        Ok(index) => Ok(index),
    };
    match part.split('-').collect::<Vec<_>>()[..] {
        [first, last] => match (index(first)?, index(last)?) {
            (first, last) if first >= last => {
                Err(IndexError::NotIncreasing { previous: first, current: last })
            }
            both => Ok(both),
        },
        [one] => index(one).map(|index| (index, index)),
        _ => Err(IndexError::TooManyParts(part.to_owned())),
    }
}

/// The first index in both lists. Malformed intervals are skipped.
pub(super) fn overlap(one: &str, other: &str, completions: i64) -> Option<i64> {
    let parts = |list: &str| -> Vec<Interval> {
        list.split(',').filter_map(|part| interval(part, completions).ok()).collect()
    };
    let others = parts(other);
    let meets = |(first, last): Interval| {
        let met = others.iter().filter(|(f, l)| first <= *l && *f <= last);
        met.map(|(f, _)| first.max(*f)).min()
    };
    parts(one).into_iter().filter_map(meets).min()
}
