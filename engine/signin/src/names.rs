//! Usernames and display names. Source: Unicode Technical Standard 39.

use crate::refusal::{Refusal, SignInCode::NameInvalid};
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;
use unicode_security::{GeneralSecurityProfile, MixedScript};

const USERNAME_CHARS: std::ops::RangeInclusive<usize> = 2..=32;
const DISPLAY_CHARS_MAX: usize = 64;
/// Longer input is refused before it is normalised.
const INPUT_BYTES_MAX: usize = 512;

/// Returns the normal form of a username: without `@`, in NFKC and lower case.
pub fn username(text: &str) -> Result<String, Refusal> {
    let length = "a username has 2 to 32 characters";
    NameInvalid.unless(text.len() <= INPUT_BYTES_MAX, length)?;
    let text = text.strip_prefix('@').unwrap_or(text);
    let name: String = text.nfkc().flat_map(char::to_lowercase).nfkc().collect();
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
    let lower: String = unicode_security::skeleton(username).flat_map(char::to_lowercase).collect();
    unicode_security::skeleton(&lower).collect()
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
    fn display_names_hide_nothing() {
        assert_eq!(display_name("  Anna \u{a0} O'Neil ").unwrap(), "Anna O'Neil");
        assert!(display_name("👩\u{200d}🔬 <b>").is_ok());
        let long = "a".repeat(65);
        for bad in ["", " ", "\u{200d}", "a\nb", "a\u{202e}b", "\u{3164}", "\u{200d}＠bo", &long] {
            assert!(display_name(bad).is_err(), "{bad:?}");
        }
    }
}
