//! Docs, help, logs, comments and names use the field's standard terms, so that a search for a feature finds it.

use super::check;

/// Paraphrases, and the term to write instead.
const PARAPHRASES: [(&[&str], &str); 9] = [
    (&["mend", "mends", "mended", "mending"], "fix"),
    (&["anew"], "again"),
    (&["control group", "control groups"], "cgroup"),
    (&["processor time"], "CPU time"),
    (&["is told", "are told", "was told", "were told"], "is reported"),
    (&["truth value", "truth values"], "boolean"),
    (&["address translation"], "NAT"),
    (&["lie in", "lies in", "lying in"], "is stored in"),
    (&["authorities"], "CAs"),
];

/// Type names that do not say what the type is.
const VAGUE_TYPES: &str = "About Answer Answers Asked Fate Found Given Held Judgement Kept Known Manner Noted Of Ours \
    Particulars Place Places Question Remembered Said Seen Shown Taken Thing Told Turns Usual Want Wanted Wants Way Ways \
    Which Who Whose Wish";

/// Whether `text` has `phrase` as whole words. A field access, such as the DNS library's `.authorities`, is not prose.
fn has_phrase(text: &str, phrase: &str) -> bool {
    let in_word = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(phrase).any(|(at, _)| {
        !text[..at].ends_with(|c| in_word(c) || c == '.') && !text[at + phrase.len()..].starts_with(in_word)
    })
}

fn paraphrase(text: &str) -> Option<String> {
    let text = text.to_lowercase();
    PARAPHRASES.iter().find_map(|(phrases, term)| {
        let found = phrases.iter().find(|phrase| has_phrase(&text, phrase))?;
        Some(format!("write {term:?} instead of {found:?}"))
    })
}

#[test]
fn standard_terms_are_used() {
    assert_eq!(paraphrase("Its Control Group."), Some(r#"write "cgroup" instead of "control group""#.into()));
    assert_eq!(paraphrase("recommend, families in message.authorities"), None);
    for extension in ["rs", "md", "toml", "txt", "yaml", "js"] {
        check(extension, |path, text| paraphrase(text).filter(|_| !path.ends_with("tidy/words.rs")));
    }
}

#[test]
fn types_have_specific_names() {
    check("rs", |_, text| {
        let declares = |name: &&str| {
            text.contains(name)
                && ["struct", "enum", "trait", "type"]
                    .iter()
                    .any(|item| has_phrase(text, &format!("{item} {name}")))
        };
        VAGUE_TYPES.split_whitespace().find(declares).map(|name| format!("declares a type named {name}"))
    });
}
