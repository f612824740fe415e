//! Telegram exports for tests: generated ones, and real ones if the environment names them.
//!
//! The tests of `cli` include this file too, so it uses only the standard library.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// Returns the files in `QUORATE_TEST_EXPORT`, which are separated by colons.
///
/// # Panics
/// If one of them is missing.
pub fn named() -> Vec<PathBuf> {
    let list = std::env::var_os("QUORATE_TEST_EXPORT").filter(|list| !list.is_empty());
    let files = Vec::from_iter(list.iter().flat_map(std::env::split_paths));
    for file in &files {
        let path = file.display();
        assert!(file.is_file(), "{path} is missing; QUORATE_TEST_EXPORT needs absolute paths");
    }
    files
}

/// Returns the first named export, or else generates one in `dir`.
pub fn full(dir: &Path) -> PathBuf {
    named().into_iter().next().unwrap_or_else(|| {
        let file = dir.join("generated.json");
        std::fs::write(&file, synthetic(2, 10_000)).expect("the directory is writable");
        file
    })
}

/// A full export of `messages` messages in `chats` chats, about 430 bytes each.
pub fn synthetic(chats: usize, messages: usize) -> String {
    let mut out =
        String::from("{\n \"about\": \"made\",\n \"chats\": {\n  \"about\": \"\",\n  \"list\": [");
    for chat in 0..chats {
        let _ = write!(
            out,
            "{}\n   {{\n    \"name\": \"chat {chat}\",\n    \"type\": \"private_supergroup\",\n    \"id\": {},\n    \"messages\": [",
            if chat > 0 { "," } else { "" },
            9_000_000 + chat
        );
        for m in 0..messages / chats {
            let text =
                format!("message {m} of chat {chat}: the quick brown fox jumps over the lazy dog");
            let _ = write!(
                out,
                "{}\n     {{\n      \"id\": {m},\n      \"type\": \"message\",\n      \"date\": \"2004-11-15T12:18:00\",\n      \"date_unixtime\": \"1100521080\",\n      \"from\": \"somebody {}\",\n      \"from_id\": \"user{}\",\n      \"text\": \"{text}\",\n      \"text_entities\": [\n       {{\n        \"type\": \"plain\",\n        \"text\": \"{text}\"\n       }}\n      ]\n     }}",
                if m > 0 { "," } else { "" },
                m % 97,
                1000 + m % 97
            );
        }
        out.push_str("\n    ]\n   }");
    }
    out.push_str("\n  ]\n }\n}\n");
    out
}
