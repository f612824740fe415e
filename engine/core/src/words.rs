//! The rules by which a search compares words with texts.
//!
//! A home finds messages with them, and a client marks the words in an excerpt.
//! No stored data depends on these rules, so any release can change them.
//! The TypeScript SDK has the same rules, and both pass `docs/api/vectors/search.json`.

use memchr::memmem::Finder;
use memchr::{memchr, memchr_iter, memrchr};
use serde::Serialize;
use std::iter::once;
use std::ops::Range;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

/// Most words in a query.
pub const QUERY_WORDS_MAX: usize = 8;
/// Longest query, before it is normalised.
pub const QUERY_BYTES_MAX: usize = 256;

/// Most characters that are normalised together. Unicode's stream-safe format allows 31.
const CLUSTER_CHARS_MAX: usize = 32;
/// Longest excerpt, without its ellipses.
const EXCERPT_CHARS_MAX: usize = 120;
/// Characters of an excerpt before its first marked word.
const LEAD_CHARS_MAX: usize = 40;

/// Why a text is not a query. No variant contains the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("there is no word to search for")]
    Empty,
    #[error("there are more than {QUERY_WORDS_MAX} words")]
    TooManyWords,
    #[error("the words are longer than {QUERY_BYTES_MAX} bytes")]
    TooLong,
}

/// Words that must all occur in a text. Its `Debug` output hides them.
#[derive(Clone)]
pub struct Query {
    /// The longest comes first, because it is probably the rarest.
    words: Vec<Word>,
}

#[derive(Clone)]
struct Word {
    finder: Finder<'static>,
    /// Whether it matches only at the start of a word.
    is_prefix: bool,
}

impl std::fmt::Debug for Query {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Query").finish_non_exhaustive()
    }
}

impl Query {
    /// Normalises `text` and splits it into words, without the punctuation around them.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        if text.len() > QUERY_BYTES_MAX {
            return Err(QueryError::TooLong);
        }
        let word = |word: &str| Word {
            finder: Finder::new(word).into_owned(),
            is_prefix: word.starts_with(is_word_char),
        };
        // Chinese has no space after these.
        let text = fold(&text.replace(['，', '、', '。', '；', '：', '！', '？'], " "));
        let bare = text.split_whitespace().map(|word| word.trim_matches(is_sentence_punctuation));
        let mut words: Vec<Word> = bare.filter(|word| !word.is_empty()).map(word).collect();
        if words.is_empty() {
            // The user looks for the punctuation itself, such as ":)".
            words = text.split_whitespace().map(word).collect();
        }
        words.sort_by_key(|word| std::cmp::Reverse(word.finder.needle().len()));
        match words.len() {
            0 => Err(QueryError::Empty),
            1..=QUERY_WORDS_MAX => Ok(Self { words }),
            _ => Err(QueryError::TooManyWords),
        }
    }

    /// Whether every word occurs in a text that [`normalize`] returned.
    pub fn matches(&self, normalized: impl AsRef<[u8]>) -> bool {
        self.words.iter().all(|word| word.find(normalized.as_ref(), 0).is_some())
    }

    /// Returns the numbers of the lines that [match](Self::matches), counted from 0.
    pub fn matching_lines(&self, normalized: &[u8]) -> impl Iterator<Item = usize> {
        let (mut from, mut passed) = (0, 0);
        std::iter::from_fn(move || {
            loop {
                let at = self.words.first()?.find(normalized, from)?;
                let start = memrchr(b'\n', &normalized[..at]).map_or(0, |newline| newline + 1);
                let end = memchr(b'\n', &normalized[at..]).map_or(normalized.len(), |n| at + n);
                let line = passed + memchr_iter(b'\n', &normalized[from..at]).count();
                (from, passed) = (end + 1, line + 1);
                if self.matches(&normalized[start..end]) {
                    return Some(line);
                }
            }
        })
    }

    /// Returns the byte ranges of all matches in a text that is not normalised.
    ///
    /// They are in order, do not touch each other, and begin and end between characters.
    pub fn marks(&self, original: &str) -> Vec<Range<usize>> {
        let (mut normalized, mut clusters) = (String::new(), Vec::new());
        push_readings(original, &mut normalized, |source, end| clusters.push((end, source)));
        let source = |at: usize| &clusters[clusters.partition_point(|(end, _)| *end <= at)].1;
        let mut found = Vec::new();
        for word in &self.words {
            let mut from = 0;
            while let Some(at) = word.find(normalized.as_bytes(), from) {
                from = at + word.finder.needle().len();
                found.push(source(at).start..source(from - 1).end);
            }
        }
        found.sort_by_key(|range| range.start);
        found.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            if touches {
                kept.end = kept.end.max(next.end);
            }
            touches
        });
        found
    }
}

/// The part of a text around its first match.
#[derive(Debug, Serialize)]
pub struct Excerpt {
    /// It has an ellipsis where it was cut.
    pub text: String,
    /// The matches, as ranges of bytes.
    pub marks: Vec<Range<usize>>,
}

impl Excerpt {
    /// Cuts the excerpt out of a text that is not normalised.
    pub fn new(text: &str, query: &Query) -> Self {
        let marks = query.marks(text);
        let before = &text[..marks.first().map_or(0, |mark| mark.start)];
        let start = before.char_indices().nth_back(LEAD_CHARS_MAX - 1).map_or(0, |(at, _)| at);
        let beyond = text[start..].char_indices().nth(EXCERPT_CHARS_MAX);
        let end = beyond.map_or(text.len(), |(at, _)| start + at);
        let ellipsis = |is_cut| if is_cut { "…" } else { "" };
        let (head, tail) = (ellipsis(start > 0), ellipsis(end < text.len()));
        let moved = |at: usize| at.min(end) - start + head.len();
        let inside = marks.into_iter().filter(|mark| mark.start < end);
        Self {
            text: format!("{head}{}{tail}", &text[start..end]),
            marks: inside.map(|mark| moved(mark.start)..moved(mark.end)).collect(),
        }
    }
}

impl Word {
    fn find(&self, text: &[u8], mut from: usize) -> Option<usize> {
        loop {
            let at = from + self.finder.find(text.get(from..)?)?;
            if !self.is_prefix || !last_char(&text[..at]).is_some_and(is_word_char) {
                return Some(at);
            }
            // No word starts inside a run of letters.
            from = at + 1 + text[at..].iter().take_while(|b| b.is_ascii_alphanumeric()).count();
        }
    }
}

/// Whether `c` is a quote, a bracket or a wildcard, or ends a clause.
///
/// Other signs belong to their word, as in "c++" and "#rust".
fn is_sentence_punctuation(c: char) -> bool {
    "\"'`“”„«»‹›「」『』《》()[]*.,:;!?¡¿。、،؛؟".contains(c)
}

fn last_char(text: &[u8]) -> Option<char> {
    let start = text.iter().rposition(|byte| byte & 0xc0 != 0x80)?;
    std::str::from_utf8(&text[start..]).ok()?.chars().next()
}

/// Whether `c` is a digit, or a Latin, Greek or Cyrillic letter.
///
/// Other scripts have no spaces, or join articles to the word, so they match anywhere.
fn is_word_char(c: char) -> bool {
    matches!(c, '\0'..='\u{2af}' | '\u{370}'..='\u{52f}' | '\u{1e00}'..='\u{1fff}')
        && c.is_alphanumeric()
}

/// Whether `c` only decomposes into letters or digits, as №, ™, ² and ½ do.
fn is_sign(c: char) -> bool {
    // Ligatures, and wide or mathematical letters, are ordinary parts of a word.
    let is_letter = matches!(c,
        'µ' | '\u{c0}'..='\u{2af}' | '\u{370}'..='\u{52f}' | '\u{1e00}'..='\u{1fff}'
        | '\u{fb00}'..='\u{fb06}' | '\u{ff00}'..='\u{ffef}' | '\u{1d400}'..='\u{1d7ff}');
    !is_letter && once(c).nfkd().ne(once(c).nfd()) && once(c).nfkd().any(is_word_char)
}

/// Removes the differences that a search ignores: case, accents and vowel marks.
///
/// The result can be eleven times as long, because one Arabic ligature stands for a phrase.
pub fn fold(text: &str) -> String {
    let mut out = String::new();
    push_clusters(text, false, &mut out, &mut |_, _| {});
    out
}

/// Returns what a query is compared with: the text after [`fold`].
///
/// A sign can be part of a word ("H₂O") or stand beside one ("№12345"). So a text with
/// signs follows a second time, with spaces around them.
pub fn normalize(text: &str) -> String {
    let mut out = String::new();
    push_normalized(text, &mut out);
    out
}

/// Appends what [`normalize`] returns.
pub fn push_normalized(text: &str, out: &mut String) {
    if text.is_ascii() {
        let start = out.len();
        out.push_str(text);
        out[start..].make_ascii_lowercase();
    } else {
        push_readings(text, out, |_, _| {});
    }
}

fn push_readings(text: &str, out: &mut String, mut pushed: impl FnMut(Range<usize>, usize)) {
    if push_clusters(text, false, out, &mut pushed) {
        out.push(' ');
        push_clusters(text, true, out, &mut pushed);
    }
}

/// Folds each letter with its marks, and reports its range and the new length of `out`.
///
/// Returns whether it met a sign.
fn push_clusters(
    text: &str,
    signs_apart: bool,
    out: &mut String,
    pushed: &mut impl FnMut(Range<usize>, usize),
) -> bool {
    let mut has_sign = false;
    let mut chars = text.char_indices().peekable();
    while let Some((start, first)) = chars.next() {
        let mut count = 1;
        while count < CLUSTER_CHARS_MAX && chars.next_if(|(_, c)| joins_previous(*c)).is_some() {
            count += 1;
        }
        let end = chars.peek().map_or(text.len(), |(at, _)| *at);
        match fold_common(first).filter(|_| count == 1) {
            Some(folded) => out.push(folded),
            None if is_sign(first) => {
                has_sign = true;
                out.extend(signs_apart.then_some(' '));
                push_cluster(&text[start..end], out);
                out.extend(signs_apart.then_some(' '));
            }
            None => push_cluster(&text[start..end], out),
        }

        pushed(start..end, out.len());
    }
    has_sign
}

/// A shortcut for frequent characters. It agrees with [`push_cluster`].
fn fold_common(c: char) -> Option<char> {
    match c {
        '\0'..='\x7f' => Some(c.to_ascii_lowercase()),
        '\u{410}'..='\u{42f}' => char::from_u32(u32::from(c) + 0x20),
        '\u{430}'..='\u{44f}' | '\u{627}'..='\u{63a}' | '\u{641}'..='\u{64a}' => Some(unify(c)),
        '\u{4e00}'..='\u{9fff}' => Some(c),
        _ => None,
    }
}

fn joins_previous(c: char) -> bool {
    let joins = |c: char| {
        // The vowels and final consonants of a Korean syllable.
        let is_jamo = matches!(c, '\u{1161}'..='\u{1175}' | '\u{11a8}'..='\u{11c2}');
        is_jamo || is_ignored(c) || is_combining_mark(c)
    };
    fold_common(c).is_none() && once(c).nfkd().next().is_some_and(joins)
}

fn push_cluster(cluster: &str, out: &mut String) {
    // The breve makes other Cyrillic letters, such as the short i.
    let is_cyrillic = cluster.starts_with(|c| matches!(c, '\u{400}'..='\u{52f}'));
    let kept = cluster.nfkd().filter(|c| !is_ignored(*c) || (is_cyrillic && *c == '\u{306}'));
    // Upper case unites the two forms of sigma, and the sharp s with "ss".
    let upper = kept.flat_map(char::to_lowercase).flat_map(char::to_uppercase);
    out.extend(upper.flat_map(char::to_lowercase).map(unify).flat_map(spell_out).nfc());
}

/// Splits the letters that people type as two, and that Unicode does not decompose.
fn spell_out(c: char) -> impl Iterator<Item = char> {
    let (first, second) = match c {
        'æ' => ('a', Some('e')),
        'œ' => ('o', Some('e')),
        'þ' => ('t', Some('h')),
        // The Yiddish ligatures of vav and yod.
        '\u{5f0}' => ('\u{5d5}', Some('\u{5d5}')),
        '\u{5f1}' => ('\u{5d5}', Some('\u{5d9}')),
        '\u{5f2}' => ('\u{5d9}', Some('\u{5d9}')),
        _ => (c, None),
    };
    once(first).chain(second)
}

/// Unites the characters that writers and keyboards exchange. It expects lower case.
fn unify(c: char) -> char {
    match c {
        '\u{2018}' | '\u{2019}' | '\u{2bb}' | '\u{2bc}' => '\'',
        // Unicode does not decompose letters with a stroke.
        'ł' => 'l',
        'ø' => 'o',
        'đ' | 'ð' => 'd',
        'ħ' => 'h',
        'ŧ' => 't',
        // Arabic and Persian digits. The lowest four bits are the value.
        '\u{660}'..='\u{669}' | '\u{6f0}'..='\u{6f9}' => {
            char::from_digit(u32::from(c) & 0xf, 10).unwrap_or(c)
        }
        // Alef wasla, and teh marbuta.
        '\u{671}' => '\u{627}',
        '\u{629}' => '\u{647}',
        // Alef maksura, and the Persian forms of yeh and kaf.
        '\u{649}' | '\u{6cc}' => '\u{64a}',
        '\u{6a9}' => '\u{643}',
        _ => c,
    }
}

fn is_ignored(c: char) -> bool {
    match c {
        // Accents, and the Arabic stroke that stretches a word.
        '\u{300}'..='\u{36f}' | '\u{640}' => true,
        // Hebrew and Arabic vowel marks.
        '\u{590}'..='\u{6ff}' => is_combining_mark(c),
        // Invisible: the soft hyphen, joiners, marks of direction, and variation selectors.
        '\u{ad}' | '\u{200c}'..='\u{200f}' | '\u{fe00}'..='\u{fe0f}' => true,
        // Also invisible: spaces without width, operators, and controls of direction.
        '\u{200b}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}' => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::content::SearchFields;
    use proptest::prelude::*;
    use serde_json::Value;
    use sha2::{Digest, Sha256};
    use unicode_normalization::char::is_public_assigned;

    /// Returns the marked parts of `text`, or `None` if it does not match.
    fn marked<'a>(words: &str, text: &'a str) -> Option<Vec<&'a str>> {
        let query = Query::parse(words).unwrap();
        let marks = query.marks(text).into_iter().map(|range| &text[range]);
        query.matches(normalize(text)).then(|| marks.collect())
    }

    fn vectors(list: &str) -> Vec<Value> {
        let file = include_str!("../../../docs/api/vectors/search.json");
        serde_json::from_str::<Value>(file).unwrap()[list].as_array().unwrap().clone()
    }

    /// Libraries disagree on these, until all of them know Unicode 18.
    fn newest_chars() -> Vec<char> {
        let point = |hex: &Value| u32::from_str_radix(hex.as_str().unwrap(), 16).unwrap();
        vectors("new_in_unicode_18").iter().map(point).filter_map(char::from_u32).collect()
    }

    #[test]
    fn words_find_the_excerpts_in_the_vectors() {
        for case in vectors("searches") {
            let query = Query::parse(case["words"].as_str().unwrap()).unwrap();
            let json = case["content"].to_string();
            let text = SearchFields::parse(json.as_bytes()).searched_text().into_owned();
            let Excerpt { text: mut excerpt, marks } = Excerpt::new(&text, &query);
            for mark in marks.iter().rev() {
                excerpt.insert(mark.end, '>');
                excerpt.insert(mark.start, '<');
            }
            let found = query.matches(normalize(&text)).then_some(excerpt.as_str());
            assert_eq!(found, case["excerpt"].as_str(), "{case}");
        }
    }

    #[test]
    fn whole_blocks_of_unicode_are_normalised_as_in_the_vectors() {
        let newest = newest_chars();
        for block in vectors("blocks") {
            let bound = |key: &str| u32::from_str_radix(block[key].as_str().unwrap(), 16).unwrap();
            let chars = (bound("first")..=bound("last")).filter_map(char::from_u32);
            let chars = chars.filter(|c| !newest.contains(c));
            let all: String = chars.map(|c| normalize(&format!("a{c}z"))).collect();
            assert_eq!(block["sha256"], hex::encode(Sha256::digest(all)), "{block}");
        }
    }

    #[test]
    fn no_sign_in_unicode_hides_the_word_after_it() {
        let (query, newest) = (Query::parse("word").unwrap(), newest_chars());
        for c in ('\0'..=char::MAX).filter(|c| is_public_assigned(*c) && !newest.contains(c)) {
            // Unicode counts many signs in these blocks as letters or numbers.
            let is_among_signs = matches!(c,
                '\u{a0}'..='\u{b4}' | '\u{b6}'..='\u{bf}' | '\u{2b0}'..='\u{2ff}'
                | '\u{2070}'..='\u{2bff}' | '\u{3200}'..='\u{33ff}' | '\u{1f000}'..='\u{1faff}');
            // The signs for ohm, kelvin and angstrom are canonically letters.
            if !c.is_alphanumeric() || (is_among_signs && once(c).nfd().eq([c])) {
                assert!(query.matches(normalize(&format!("{c}word"))), "{c:?}");
            }
        }
    }

    #[test]
    fn all_words_must_be_on_one_line() {
        let lines = b"bb a\nbb\na\n\nabb a\na bb bb\nbb a";
        assert!(Query::parse("a bb").unwrap().matching_lines(lines).eq([0, 5, 6]));
    }

    #[test]
    fn queries_have_limits_and_texts_have_none() {
        let error = |words: &str| Query::parse(words).err();
        assert_eq!(error(" \u{301}\n"), Some(QueryError::Empty));
        assert_eq!(error(&"a ".repeat(9)), Some(QueryError::TooManyWords));
        assert_eq!(error(&"a".repeat(257)), Some(QueryError::TooLong));
        assert_eq!((error(&"a ".repeat(8)), error(&"a".repeat(256))), (None, None));
        for filler in [" ", "я", "\u{fdfa}"] {
            let text = format!("early {} late", filler.repeat(17_000));
            assert!(marked("early", &text).is_some() && marked("late", &text).is_some());
        }
    }

    #[test]
    fn the_shortcut_agrees_with_the_full_rules() {
        for (c, folded) in ('\0'..='\u{ffff}').filter_map(|c| Some((c, fold_common(c)?))) {
            let mut full = String::new();
            push_cluster(&c.to_string(), &mut full);
            assert_eq!(full, folded.to_string());
        }
    }

    proptest! {
        #[test]
        fn each_word_of_any_text_is_marked_in_it(text in "\\PC{0,24}") {
            let word = text.split_whitespace().next().unwrap_or_default();
            if Query::parse(word).is_ok() {
                prop_assert!(marked(word, &text).is_some_and(|marks| !marks.is_empty()));
            }
        }
    }
}
