//! Matches one byte per character, as Go's engine matches one rune.
//!
//! An automaton over UTF-8 needs tens of kilobytes for each repetition of a class such as `\p{L}`, and real CRDs repeat
//! those hundreds of times. A pattern tells only a few groups of non-ASCII characters apart, so each group gets one of
//! the bytes from 128 up, in the pattern and in the text.

use std::borrow::Cow;
use std::collections::BTreeSet;

use regex_syntax::hir::{Class, ClassBytes, ClassBytesRange, Hir, HirKind, Repetition};

const FIRST: u32 = 0x80;
/// Maximum product of sets and intervals, which bounds the time to find the groups.
const WORK_MAX: usize = 1 << 22;

/// Sorted ranges of non-ASCII code points.
type Set = Vec<(u32, u32)>;

/// The first code point of each interval of non-ASCII characters, with its group's byte.
#[derive(Debug)]
pub(crate) struct Alphabet(Vec<(u32, u8)>);

/// Collects the sets of characters that a pattern tells apart. `None` if it looks at the encoding.
fn sets(hir: &Hir, out: &mut BTreeSet<Set>) -> Option<()> {
    match hir.kind() {
        HirKind::Literal(literal) => {
            let wide = str::from_utf8(&literal.0).ok()?.chars().filter(|character| !character.is_ascii());
            out.extend(wide.map(|character| vec![(character.into(), character.into())]));
        }
        HirKind::Class(Class::Unicode(class)) => {
            let wide = class.iter().filter(|range| !range.end().is_ascii());
            out.insert(wide.map(|range| (FIRST.max(range.start().into()), range.end().into())).collect());
        }
        HirKind::Class(Class::Bytes(class)) if !class.is_ascii() => return None,
        other => other.subs().iter().try_for_each(|sub| sets(sub, out))?,
    }
    Some(())
}

impl Alphabet {
    /// `None` if the pattern needs more groups than there are bytes.
    pub(crate) fn of(hir: &Hir) -> Option<Self> {
        let mut all = BTreeSet::new();
        sets(hir, &mut all)?;
        let starts: BTreeSet<u32> =
            all.iter().flatten().flat_map(|&(start, end)| [start, end + 1]).chain([FIRST]).collect();
        if starts.len() * all.len() > WORK_MAX || hir.properties().look_set().contains_word_unicode() {
            return None;
        }
        let contains = |set: &Set, point| {
            set.get(set.partition_point(|range| range.1 < point)).is_some_and(|range| range.0 <= point)
        };
        let mut groups: Vec<Vec<bool>> = Vec::new();
        let interval = |start| {
            let membership: Vec<bool> = all.iter().map(|set| contains(set, start)).collect();
            let group = groups.iter().position(|known| *known == membership).unwrap_or_else(|| {
                groups.push(membership);
                groups.len() - 1
            });
            Some((start, u8::try_from(group + FIRST as usize).ok()?))
        };
        starts.into_iter().map(interval).collect::<Option<_>>().map(Self)
    }

    fn interval(&self, point: u32) -> usize {
        self.0.partition_point(|&(start, _)| start <= point).saturating_sub(1)
    }

    fn byte(&self, character: char) -> u8 {
        if character.is_ascii() { character as u8 } else { self.0[self.interval(character.into())].1 }
    }

    /// The pattern over this alphabet, without captures.
    pub(crate) fn rewrite(&self, hir: &Hir) -> Hir {
        let each = |subs: &[Hir]| subs.iter().map(|sub| self.rewrite(sub)).collect();
        match hir.kind() {
            HirKind::Literal(literal) => Hir::literal(
                String::from_utf8_lossy(&literal.0).chars().map(|c| self.byte(c)).collect::<Vec<_>>(),
            ),
            HirKind::Class(Class::Unicode(class)) => {
                let mut bytes = BTreeSet::new();
                for range in class.iter() {
                    bytes.extend(
                        (range.start()..=range.end()).take_while(char::is_ascii).map(|ascii| ascii as u8),
                    );
                    if !range.end().is_ascii() {
                        let intervals =
                            self.interval(range.start().into())..=self.interval(range.end().into());
                        bytes.extend(self.0[intervals].iter().map(|&(_, byte)| byte));
                    }
                }
                Hir::class(Class::Bytes(ClassBytes::new(
                    bytes.into_iter().map(|byte| ClassBytesRange::new(byte, byte)),
                )))
            }
            HirKind::Repetition(Repetition { min, max, greedy, sub }) => Hir::repetition(Repetition {
                min: *min,
                max: *max,
                greedy: *greedy,
                sub: Box::new(self.rewrite(sub)),
            }),
            HirKind::Capture(capture) => self.rewrite(&capture.sub),
            HirKind::Concat(subs) => Hir::concat(each(subs)),
            HirKind::Alternation(subs) => Hir::alternation(each(subs)),
            HirKind::Empty | HirKind::Look(_) | HirKind::Class(Class::Bytes(_)) => hir.clone(),
        }
    }
}

/// A text as an expression matches it.
#[derive(Debug)]
pub struct Haystack<'t> {
    text: &'t str,
    bytes: Cow<'t, [u8]>,
    /// The last position that was looked up, in the bytes and in the text.
    cursor: (usize, usize),
}

impl<'t> Haystack<'t> {
    pub(crate) fn new(text: &'t str, alphabet: Option<&Alphabet>) -> Self {
        let bytes = match alphabet {
            Some(alphabet) if !text.is_ascii() => {
                text.chars().map(|character| alphabet.byte(character)).collect()
            }
            _ => Cow::Borrowed(text.as_bytes()),
        };
        Self { text, bytes, cursor: (0, 0) }
    }

    /// What to search.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The text of a match. Matches must be looked up in order, which keeps the total time linear.
    pub fn text(&mut self, start: usize, end: usize) -> &'t str {
        if matches!(self.bytes, Cow::Borrowed(_)) {
            return &self.text[start..end];
        }
        let [start, end] = [start, end].map(|position| {
            let skipped = self.text[self.cursor.1..].chars().take(position - self.cursor.0);
            self.cursor = (position, self.cursor.1 + skipped.map(char::len_utf8).sum::<usize>());
            self.cursor.1
        });
        &self.text[start..end]
    }
}
