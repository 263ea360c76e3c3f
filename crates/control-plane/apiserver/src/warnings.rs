//! The warnings of one response.
//!
//! As in upstream, duplicates are dropped, and if the total is too long, each warning is shortened so that more fit.

/// The total length in characters beyond which warnings are shortened, and then dropped.
const TOTAL_CHARS_MAX: usize = 4096;
/// The length of a shortened warning.
const SHORTENED_CHARS: usize = 256;

/// Collects warnings in order.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    texts: Vec<String>,
    /// The length of the texts as they will be sent.
    chars: usize,
    is_shortened: bool,
}

impl Warnings {
    /// Adds a warning, unless it is empty, a duplicate, or there is no room left.
    pub(crate) fn add(&mut self, text: String) {
        let is_full = self.is_shortened && self.chars >= TOTAL_CHARS_MAX;
        if is_full || text.is_empty() || self.texts.contains(&text) {
            return;
        }
        let shortened = |text: &String| text.chars().take(SHORTENED_CHARS).count();
        self.chars += if self.is_shortened { shortened(&text) } else { text.chars().count() };
        self.texts.push(text);
        if !self.is_shortened && self.chars > TOTAL_CHARS_MAX {
            self.is_shortened = true;
            self.chars = self.texts.iter().map(shortened).sum();
        }
    }

    /// The texts to send.
    pub(crate) fn into_texts(self) -> Vec<String> {
        if !self.is_shortened {
            return self.texts;
        }
        self.texts.iter().map(|text| text.chars().take(SHORTENED_CHARS).collect()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of warnings that are sent of `count` different ones, and the length of the first.
    fn sent(count: usize, chars: usize) -> (usize, usize) {
        let mut warnings = Warnings::default();
        for number in (0..count).chain(0..count) {
            warnings.add(String::new());
            warnings.add(format!("{number:é>chars$}"));
        }
        let texts = warnings.into_texts();
        (texts.len(), texts[0].chars().count())
    }

    #[test]
    fn only_the_total_length_limits_warnings() {
        assert_eq!(sent(100, 10), (100, 10));
        assert_eq!(sent(4, 1024), (4, 1024));
        assert_eq!(sent(5, 1024), (5, 256));
        assert_eq!(sent(100, 1024), (16, 256));
    }
}
