//! Usernames and display names. Source: Unicode Technical Standard 39.
//!
//! A username has three forms. The stored form keeps `ß`, `ı` and `ς`, because the name is
//! misspelled without them. The folded form decides whether two spellings are the same name;
//! clients compute it, so it uses only what every platform has. The skeleton decides whether two
//! names look alike, and only the service computes it.

use crate::refusal::{Refusal, SignInCode::NameInvalid};
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;
use unicode_security::{GeneralSecurityProfile, MixedScript};

const USERNAME_CHARS: std::ops::RangeInclusive<usize> = 2..=32;
const DISPLAY_CHARS_MAX: usize = 64;
/// Longer input is refused before it is normalised.
const INPUT_BYTES_MAX: usize = 512;
/// The letters in NFKD with the property `Soft_Dotted`: a mark above them replaces their dot.
const SOFT_DOTTED: &str = "ij\u{249}\u{268}\u{29d}\u{3f3}\u{456}\u{458}\u{1d96}\u{1df1a}";
const DOT_ABOVE: char = '\u{307}';
/// Usernames that people would take for the service itself.
const RESERVED: &str = "abuse account accounts admin admins administrator auditor authority billing \
    custodian everyone help helpdesk hostmaster info legal login moderation moderator moderators \
    noreply notifications officer official operator postmaster privacy quorate recovery root \
    security service settings signin staff support system verification verified verify webmaster";

/// Returns `text` in NFKC, without dots above letters that have one.
///
/// Such a dot does not show, and the lower case of the Turkish `İ` has one.
fn compose(text: &str) -> String {
    let mut has_dot = false;
    let shows = |c: &char| {
        if !is_combining_mark(*c) {
            has_dot = SOFT_DOTTED.contains(*c);
        }
        !has_dot || *c != DOT_ABOVE
    };
    text.nfkd().filter(shows).nfc().collect()
}

/// Returns a text that is the same for all spellings of a username, in any case and language.
///
/// The step through upper case joins `ß` with `ss`, `ς` with `σ`, and `ı` with `i`.
pub fn fold(username: &str) -> String {
    let upper = username.nfkd().flat_map(char::to_lowercase).flat_map(char::to_uppercase);
    compose(&upper.flat_map(char::to_lowercase).collect::<String>())
}

/// Returns a username as it is stored and shown: without `@`, in NFKC and lower case.
pub fn username(text: &str) -> Result<String, Refusal> {
    let length = "a username has 2 to 32 characters";
    NameInvalid.unless(text.len() <= INPUT_BYTES_MAX, length)?;
    let text = text.strip_prefix('@').unwrap_or(text);
    let name = compose(&text.nfkd().collect::<String>().to_lowercase());
    NameInvalid.unless(USERNAME_CHARS.contains(&name.chars().count()), length)?;
    let is_letter = |c: char| c.is_alphabetic() && !is_combining_mark(c);
    NameInvalid.unless(name.starts_with(is_letter), "a username starts with a letter")?;
    let is_allowed = |c: char| {
        c.identifier_allowed() && (c.is_alphanumeric() || c == '_' || is_combining_mark(c))
    };
    NameInvalid
        .unless(name.chars().all(is_allowed), "a username has only letters, digits and _")?;
    NameInvalid.unless(name.as_str().is_single_script(), "a username must not mix scripts")?;
    Ok(name)
}

/// Returns a text that is the same for usernames that look alike.
pub fn skeleton(username: &str) -> String {
    // The standard maps some characters to capitals, such as 0 to O.
    let once: String = unicode_security::skeleton(&fold(username)).collect();
    let mut chars: Vec<char> = unicode_security::skeleton(&fold(&once)).collect();
    // Fonts draw the marks of one letter over each other, which hides their order and number.
    let are_marks = |a: &char, b: &char| is_combining_mark(*a) && is_combining_mark(*b);
    chars.chunk_by_mut(are_marks).for_each(|marks| marks.sort_unstable());
    chars.dedup_by(|a, b| a == b && is_combining_mark(*a));
    // The caron of ď, ľ and ť is drawn as an apostrophe. The standard maps each caron to U+0306.
    let text = String::from_iter(chars);
    text.replace("d\u{306}", "d'").replace("l\u{306}", "l'").replace("t\u{306}", "t'")
}

/// Whether a username resembles a built-in reserved name, or one in `more`.
///
/// Unlike [`skeleton`], this ignores marks, `_` and a number at the end, and takes `l` for `i`.
pub fn is_reserved(username: &str, more: &[String]) -> bool {
    let outline = |name: &str| -> String {
        let skeleton = skeleton(name);
        let letters = skeleton.chars().filter(|c| *c != '_' && !is_combining_mark(*c));
        letters.map(|c| if c == 'l' { 'i' } else { c }).collect()
    };
    let stem = username.trim_end_matches(|c: char| c.is_numeric() || c == '_');
    let own = [outline(username), outline(stem)];
    let mut reserved = RESERVED.split(' ').chain(more.iter().map(String::as_str));
    reserved.any(|name| own.contains(&outline(name.trim_start_matches('@'))))
}

/// Whether a character shows nothing, or changes how its neighbours are laid out.
///
/// Joiners and variation selectors are allowed, because scripts and emoji need them.
fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}'
            | '\u{17b5}' | '\u{180e}' | '\u{200b}' | '\u{200e}' | '\u{200f}'
            | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{2800}' | '\u{3164}'
            | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e0fff}')
}

/// Returns the normal form of a display name, or of a device's label: NFC, with single spaces.
pub fn display_name(text: &str) -> Result<String, Refusal> {
    let length = "a display name has 1 to 64 characters";
    NameInvalid.unless(text.len() <= INPUT_BYTES_MAX, length)?;
    let hidden = "a display name has no control or invisible characters";
    NameInvalid.unless(!text.chars().any(is_invisible), hidden)?;
    let name: String = Vec::from_iter(text.split_whitespace()).join(" ").nfc().collect();
    let shows = |c: &char| !is_combining_mark(*c) && !matches!(c, ' ' | '\u{200c}' | '\u{200d}');
    let first = name.nfkc().find(shows);
    NameInvalid.unless(first.is_some() && name.chars().count() <= DISPLAY_CHARS_MAX, length)?;
    NameInvalid.unless(first != Some('@'), "only a username starts with @")?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usernames_have_one_normal_form() {
        for (given, normal) in [
            ("@Bo", "bo"),
            ("ＡＮＮＡ_2", "anna_2"),
            ("Jo\u{308}rg", "jörg"),
            ("Иван", "иван"),
            ("田中さん", "田中さん"),
            ("हिन्दी", "हिन्दी"),
        ] {
            assert_eq!(username(given).unwrap(), normal);
            assert_eq!(username(normal).unwrap(), normal);
        }
        let long = "a".repeat(33);
        for bad in ["", "a", "@@bo", "1a", "_a", "a b", "a.b", "a-b", "a\u{200b}b", "аnna", &long]
        {
            assert_eq!(username(bad).unwrap_err().code, NameInvalid, "{bad}");
        }
    }

    #[test]
    fn names_that_look_alike_have_one_skeleton() {
        let of = |name| skeleton(&username(name).unwrap());
        for (a, b) in [("bob", "b0b"), ("paul", "pau1"), ("mia", "rnia"), ("coco", "сосо")] {
            assert_eq!(of(a), of(b), "{a}");
        }
        assert_ne!(of("anna"), of("anne"));
    }

    #[test]
    fn the_published_usernames_have_their_forms() {
        let text = include_str!("../../../docs/api/vectors/usernames.json");
        let vectors: serde_json::Value = serde_json::from_str(text).unwrap();
        let list = |name: &str| vectors[name].as_array().unwrap().clone();
        let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
        let name = |value: &serde_json::Value| username(&text(value)).unwrap();
        for vector in list("valid") {
            assert_eq!(name(&vector["typed"]), text(&vector["username"]));
            assert_eq!(name(&vector["username"]), text(&vector["username"]));
            assert_eq!(fold(&text(&vector["typed"])), text(&vector["folded"]));
            assert_eq!(fold(&text(&vector["username"])), text(&vector["folded"]));
            assert!(!is_reserved(&name(&vector["typed"]), &[]), "{vector}");
        }
        for pair in list("alike") {
            assert_eq!(skeleton(&name(&pair[0])), skeleton(&name(&pair[1])), "{pair}");
        }
        for typed in list("refused") {
            assert!(username(&text(&typed)).is_err(), "{typed}");
        }
        for typed in list("reserved") {
            assert!(is_reserved(&name(&typed), &[]), "{typed}");
        }
    }

    #[test]
    fn each_character_folds_like_its_other_cases_and_equivalent_forms() {
        for c in '\0'..=char::MAX {
            let text = c.to_string();
            let forms: [String; 4] = [
                text.to_uppercase(),
                text.to_lowercase(),
                text.nfd().collect(),
                text.nfkc().collect(),
            ];
            for form in forms.iter().filter(|form| **form != text) {
                assert_eq!(fold(form), fold(&text), "{c:?}");
                assert_eq!(fold(&fold(form)), fold(form), "{c:?}");
            }
        }
    }

    #[test]
    fn no_allowed_character_is_invisible_or_hides_a_dot() {
        for c in ('\0'..=char::MAX).filter(|c| c.identifier_allowed()) {
            let Ok(name) = username(&format!("{c}{c}")) else { continue };
            // The standard's skeleton drops default ignorable characters.
            let skeleton = skeleton(&name);
            assert!(!skeleton.is_empty() && !is_invisible(c), "{c:?}");
            if skeleton.ends_with(['i', 'j']) {
                let dotted = format!("{}{DOT_ABOVE}", fold(&name));
                assert_eq!(super::skeleton(&dotted), skeleton, "{c:?}");
            }
        }
    }

    /// Skeletons are keys in the store. With other tables, some stored names could not be found.
    #[test]
    fn the_tables_are_those_of_the_stored_skeletons() {
        let next = "see \"Change a format\" in RELEASING.md";
        assert_eq!(unicode_security::UNICODE_VERSION, (18, 0, 0), "{next}");
    }

    #[test]
    fn display_names_hide_nothing() {
        assert_eq!(display_name("  Anna \u{a0} O'Neil ").unwrap(), "Anna O'Neil");
        assert!(display_name("👩\u{200d}🔬 <b>").is_ok());
        let long = "a".repeat(65);
        for bad in ["", " ", "\u{200d}", "a\nb", "a\u{202e}b", "\u{3164}", "\u{200d}＠bo", &long] {
            assert!(display_name(bad).is_err(), "{bad:?}");
        }
    }
}
