//! Reads UTF-16 as UTF-8. Windows PowerShell and Notepad save files in UTF-16.

use std::collections::VecDeque;
use std::io::{self, Read};

const CHUNK_BYTES: usize = 16 << 10;

/// The character encoding of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    #[default]
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl Encoding {
    /// Recognises the encoding of a JSON object by its first two bytes.
    pub fn of(first: &[u8]) -> Self {
        match first {
            [0xff, 0xfe] | [b'{', 0] => Self::Utf16Le,
            [0xfe, 0xff] | [0, b'{'] => Self::Utf16Be,
            _ => Self::Utf8,
        }
    }

    /// Returns how many bytes of the file a piece of decoded text came from.
    pub fn file_bytes(self, decoded: &[u8]) -> u64 {
        let utf16_bytes = |byte: &u8| match byte {
            0x80..=0xbf => 0,
            0xf0.. => 4,
            _ => 2,
        };
        if self == Self::Utf8 {
            decoded.len() as u64
        } else {
            decoded.iter().map(utf16_bytes).sum()
        }
    }
}

/// A reader that converts its input to UTF-8.
pub struct Decoder<R> {
    inner: R,
    pub encoding: Encoding,
    /// The beginning of a character whose end was not read yet.
    incomplete: Vec<u8>,
    decoded: VecDeque<u8>,
}

impl<R: Read> Decoder<R> {
    pub fn new(inner: R, encoding: Encoding) -> Self {
        Self { inner, encoding, incomplete: Vec::new(), decoded: VecDeque::new() }
    }

    fn decode(&mut self, unit: fn([u8; 2]) -> u16) {
        let mut units = Vec::from_iter(self.incomplete.as_chunks().0.iter().copied().map(unit));
        units.pop_if(|last| (0xd800..0xdc00).contains(last));
        self.incomplete.drain(..2 * units.len());
        for decoded in char::decode_utf16(units) {
            match decoded.map_err(|e| e.unpaired_surrogate()) {
                Ok(c) => self.decoded.extend(c.encode_utf8(&mut [0; 4]).bytes()),
                // These three bytes are not UTF-8, so the import counts and keeps them.
                Err(half) => self.decoded.extend([
                    0xed,
                    0x80 | ((half >> 6) as u8 & 0x3f),
                    0x80 | (half as u8 & 0x3f),
                ]),
            }
        }
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let unit = match self.encoding {
            Encoding::Utf8 => return self.inner.read(out),
            Encoding::Utf16Le => u16::from_le_bytes,
            Encoding::Utf16Be => u16::from_be_bytes,
        };
        let mut chunk = [0; CHUNK_BYTES];
        while self.decoded.is_empty()
            && let bytes @ 1.. = self.inner.read(&mut chunk)?
        {
            self.incomplete.extend(&chunk[..bytes]);
            self.decode(unit);
        }
        self.decoded.read(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn text_and_offsets_survive_a_read_that_ends_anywhere(text in ".{0,20}", half in 0xdc00..0xe000u16, cut in 0..90usize) {
            let file = Vec::from_iter(text.encode_utf16().chain([half]).flat_map(u16::to_be_bytes));
            let (first, rest) = file.split_at(cut.min(file.len()));
            let mut decoded = Vec::new();
            Decoder::new(first.chain(rest), Encoding::Utf16Be).read_to_end(&mut decoded).unwrap();
            prop_assert_eq!(&decoded[..decoded.len() - 3], text.as_bytes());
            prop_assert_eq!(Encoding::Utf16Be.file_bytes(&decoded), file.len() as u64);
        }
    }
}
