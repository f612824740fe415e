//! Passphrases, in the one spelling from which every program derives keys.
//!
//! A passphrase may be set from a file, and typed years later on another keyboard. Both must give
//! the same bytes, or the keys are lost. So it is one line of text, in Unicode's normal form C.

use super::{KeyProvider, Provider, ProviderError, SlotPublic};
use quorate_core::types::Secret;
use unicode_normalization::UnicodeNormalization;
use zeroize::Zeroizing;

const PASSPHRASE_BYTES_MIN: usize = 12;
pub const PASSPHRASE_BYTES_MAX: usize = 1 << 10;
/// Normal form C makes UTF-8 at most three times as long (Unicode Standard Annex 15).
const NORMALISED_GROWTH_MAX: usize = 3;
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Why an input is no passphrase. It contains no part of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PassphraseError {
    #[error("the passphrase has {0} bytes")]
    Length(usize),
    #[error("the passphrase is not text in UTF-8")]
    NotText,
    #[error("the passphrase has several lines, or a control character such as a tab")]
    NotOneLine,
}

impl PassphraseError {
    /// Says what to give instead.
    pub fn next_step(self) -> String {
        format!(
            "give one line of {PASSPHRASE_BYTES_MIN} to {PASSPHRASE_BYTES_MAX} bytes; six random words are good"
        )
    }
}

/// A normalised passphrase. It prints nothing, and is wiped from memory.
#[derive(PartialEq, Eq)]
pub struct Passphrase(Zeroizing<String>);

impl Passphrase {
    /// Normalises what a person typed, or what a file or a program supplied.
    ///
    /// As in the profile `OpaqueString` of RFC 8265, every kind of space becomes U+0020, the text
    /// takes normal form C, and control characters are refused. A byte order mark at the start and
    /// white space at the end are dropped, because editors add them.
    ///
    /// # Errors
    /// If the input is not one line of UTF-8, or is empty or too long.
    pub fn parse(input: &[u8]) -> Result<Self, PassphraseError> {
        let input = input.trim_ascii_end();
        // This comes first, because the caller may have cut a longer input within a character.
        if input.len() > PASSPHRASE_BYTES_MAX {
            return Err(PassphraseError::Length(input.len()));
        }
        let text = str::from_utf8(input).map_err(|_| PassphraseError::NotText)?;
        let text = text.trim_start_matches(BYTE_ORDER_MARK).trim_end();
        if text.contains(char::is_control) {
            return Err(PassphraseError::NotOneLine);
        }
        // A string that grows would leave copies in freed memory.
        let mut normal = Zeroizing::new(String::with_capacity(text.len() * NORMALISED_GROWTH_MAX));
        normal.extend(text.chars().map(|c| if c.is_whitespace() { ' ' } else { c }).nfc());
        if normal.is_empty() { Err(PassphraseError::Length(0)) } else { Ok(Self(normal)) }
    }

    /// Like [`Self::parse`], but also refuses a passphrase that is too short to be set.
    pub fn parse_new(input: &[u8]) -> Result<Self, PassphraseError> {
        let new = Self::parse(input)?;
        let bytes = new.0.len();
        if bytes < PASSPHRASE_BYTES_MIN { Err(PassphraseError::Length(bytes)) } else { Ok(new) }
    }

    pub(super) fn expose(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl std::fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Passphrase(..)")
    }
}

impl KeyProvider for Passphrase {
    fn unlock_key(&self, slot: &SlotPublic) -> Result<Secret<32>, ProviderError> {
        let Provider::Passphrase(params) = &slot.provider else {
            return Err(ProviderError::other_provider(slot, "a passphrase"));
        };
        Ok(params.derive(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_keyboards_give_the_same_bytes() {
        let typed = "gr\u{fc}ne \u{e9}clairs im Tee";
        for same in [
            typed,
            "gru\u{308}ne e\u{301}clairs im Tee",
            "gr\u{fc}ne\u{a0}\u{e9}clairs\u{3000}im Tee",
            "\u{feff}gr\u{fc}ne \u{e9}clairs im Tee \r\n\n",
        ] {
            assert_eq!(Passphrase::parse(same.as_bytes()).unwrap().expose(), typed.as_bytes());
        }
        for other in ["grune eclairs im Tee", " gr\u{fc}ne \u{e9}clairs im tee"] {
            assert_eq!(Passphrase::parse(other.as_bytes()).unwrap().expose(), other.as_bytes());
        }
    }

    #[test]
    fn what_nobody_can_type_at_a_prompt_is_refused() {
        use PassphraseError::*;
        for (input, why) in [
            (&b"six random words\nlogin: anna\n"[..], NotOneLine),
            (b"six random\x1b[D words", NotOneLine),
            (b"s\0i\0x\0 \0w\0o\0r\0d\0s\0", NotOneLine),
            (b"gr\xfcne \xe9clairs im Tee", NotText),
            (b"\n", Length(0)),
            (b"eleven byte \n", Length(11)),
            (&[b'a'; 1025], Length(1025)),
        ] {
            assert_eq!(Passphrase::parse_new(input), Err(why), "{input:?}");
        }
        assert!([12, 1024].iter().all(|n| Passphrase::parse_new(&vec![b'a'; *n]).is_ok()));
    }
}
