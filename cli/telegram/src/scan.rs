//! Finds where the values of a JSON file begin and end, in bounded memory.
//!
//! Exporters write invalid JSON, such as `\xNN` in strings. Streaming parsers like `struson` cannot
//! continue after an error, so one bad byte would lose the rest of the file. This scanner knows only
//! strings, brackets and commas (RFC 8259 section 2); `serde_json` then parses each value separately.

use super::encoding::{Decoder, Encoding};
use std::io::{self, BufRead, BufReader, Read};

/// Each chat is read by a scanner of its own, and most chats are short.
const BUFFER_BYTES: usize = 8 << 10;
const KEY_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    #[error("the file ends at byte {offset}, in the middle of a value")]
    End { offset: u64 },
    #[error("at byte {offset}: expected {expected}, found '{}'", found.escape_ascii())]
    Unexpected { offset: u64, expected: &'static str, found: u8 },
    #[error("cannot read at byte {offset}: {source}")]
    Io { offset: u64, source: io::Error },
}

pub struct Scanner<R> {
    inner: BufReader<Decoder<R>>,
    /// Position of the next byte in the file.
    pub offset: u64,
    /// An array or object was just opened, so its next item needs no comma.
    opened: bool,
}

impl<R: Read> Scanner<R> {
    /// Scans `inner`, which starts at `offset`: at the file's beginning or after an opening bracket.
    pub fn new(inner: R, offset: u64, encoding: Encoding) -> Self {
        let inner = BufReader::with_capacity(BUFFER_BYTES, Decoder::new(inner, encoding));
        Self { inner, offset, opened: true }
    }

    pub fn encoding(&self) -> Encoding {
        self.inner.get_ref().encoding
    }

    /// Returns the buffered bytes; none at the end of the file.
    pub fn fill(&mut self) -> Result<&[u8], ScanError> {
        while let Err(source) = self.inner.fill_buf() {
            if source.kind() != io::ErrorKind::Interrupted {
                return Err(ScanError::Io { offset: self.offset, source });
            }
        }
        Ok(self.inner.buffer())
    }

    pub fn consume(&mut self, bytes: usize) {
        self.offset += self.encoding().file_bytes(&self.inner.buffer()[..bytes]);
        self.inner.consume(bytes);
    }

    /// Skips white space and returns the next byte without consuming it.
    pub fn peek(&mut self) -> Result<Option<u8>, ScanError> {
        while let [b' ' | b'\t' | b'\n' | b'\r', ..] = self.fill()? {
            self.consume(1);
        }
        Ok(self.inner.buffer().first().copied())
    }

    fn unexpected<T>(&mut self, expected: &'static str) -> Result<T, ScanError> {
        let offset = self.offset;
        let found = *self.fill()?.first().ok_or(ScanError::End { offset })?;
        Err(ScanError::Unexpected { offset, expected, found })
    }

    /// Consumes `token` and the white space before it.
    pub fn expect(&mut self, token: u8, expected: &'static str) -> Result<(), ScanError> {
        if self.peek()? != Some(token) {
            return self.unexpected(expected);
        }
        self.consume(1);
        self.opened = matches!(token, b'[' | b'{');
        Ok(())
    }

    /// Moves to the next item of an array or object. Returns false after the bracket `close`.
    pub fn more(&mut self, close: u8) -> Result<bool, ScanError> {
        let next = self.peek()?;
        let (first, more) = (std::mem::take(&mut self.opened), next != Some(close));
        if !(first && more && next.is_some()) {
            self.expect(if more { b',' } else { close }, "',' or a closing bracket")?;
        }
        Ok(more)
    }

    /// Consumes a key and its colon. Returns the key's raw text, with quotes.
    pub fn key(&mut self) -> Result<Vec<u8>, ScanError> {
        if self.peek()? != Some(b'"') {
            return self.unexpected("a key in quotes");
        }
        let (raw, length) = self.element(KEY_BYTES_MAX)?;
        if length > raw.len() as u64 {
            return self.unexpected("a key of at most 64 KiB");
        }
        self.expect(b':', "':' after a key").map(|()| raw)
    }

    /// Consumes one value. Returns at most `bytes_max` of its text, and its full length in UTF-8.
    pub fn element(&mut self, bytes_max: usize) -> Result<(Vec<u8>, u64), ScanError> {
        let scalar = match self.peek()? {
            None | Some(b',' | b':' | b']' | b'}') => return self.unexpected("a value"),
            Some(first) => !matches!(first, b'"' | b'{' | b'['),
        };
        let (mut depth, mut string, mut escaped) = (0u64, false, false);
        let mut closes = |byte: &u8| {
            match byte {
                _ if escaped => escaped = false,
                b'"' => string = !string,
                b'\\' => escaped = string,
                b'{' | b'[' if !string => depth += 1,
                b'}' | b']' if !string => depth -= 1,
                _ => {}
            }
            depth == 0 && !string
        };
        let (mut text, mut length) = (Vec::new(), 0);
        while let chunk @ [_, ..] = self.fill()? {
            let end = match scalar {
                true => chunk.iter().position(|byte| b",:[]{}\" \t\n\r".contains(byte)),
                false => chunk.iter().position(&mut closes).map(|last| last + 1),
            };
            let used = end.unwrap_or(chunk.len());
            text.extend_from_slice(&chunk[..used.min(bytes_max - text.len())]);
            self.consume(used);
            length += used as u64;
            if end.is_some() {
                return Ok((text, length));
            }
        }
        Err(ScanError::End { offset: self.offset })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Gives one byte at a time, so that every state crosses a buffer's edge.
    struct Drip<'a>(&'a [u8]);
    impl Read for Drip<'_> {
        fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
            let Some((first, rest)) = self.0.split_first() else {
                return Ok(0);
            };
            out[0] = *first;
            self.0 = rest;
            Ok(1)
        }
    }

    #[test]
    fn elements_end_where_json_says() {
        for text in ["\"a\\\"]\"", "{\"a\":[1,{\"b\":\"}\"}]}", "-1.5e3", "null", "[]"] {
            let whole = format!("  {text} ,");
            for drip in [false, true] {
                let (out, length) = if drip {
                    Scanner::new(Drip(whole.as_bytes()), 0, Encoding::Utf8).element(1000).unwrap()
                } else {
                    Scanner::new(whole.as_bytes(), 0, Encoding::Utf8).element(1000).unwrap()
                };
                assert_eq!(length, text.len() as u64);
                assert_eq!(String::from_utf8(out).unwrap(), text);
            }
        }
    }

    #[test]
    fn long_elements_are_passed_over_and_counted() {
        let text = format!("[\"{}\"] ", "x".repeat(200_000));
        let mut s = Scanner::new(text.as_bytes(), 7, Encoding::Utf8);
        let (out, length) = s.element(100).unwrap();
        assert_eq!((out.len(), length), (100, 200_004));
        assert_eq!(s.offset, 7 + 200_004);
    }

    #[test]
    fn what_is_not_json_is_named_with_its_place() {
        let mut s = Scanner::new(&b"   <html>"[..], 0, Encoding::Utf8);
        let e = s.expect(b'{', "'{'").unwrap_err();
        assert_eq!(e.to_string(), "at byte 3: expected '{', found '<'");
        let mut s = Scanner::new(&b"[1, 2"[..], 0, Encoding::Utf8);
        let e = s.element(10).unwrap_err();
        assert!(matches!(e, ScanError::End { offset: 5 }), "{e}");
    }

    proptest! {
        #[test]
        fn no_input_makes_it_panic_or_go_on_for_ever(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            let mut s = Scanner::new(&bytes[..], 0, Encoding::Utf8);
            for _ in 0..1000 {
                let before = s.offset;
                if s.element(64).is_err() && s.expect(b',', "','").is_err() {
                    return Ok(());
                }
                prop_assert!(s.offset > before);
            }
            prop_assert!(bytes.len() > 500, "made no end");
        }
    }
}
