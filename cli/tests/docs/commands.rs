//! Finds a program's commands in the documentation, and gives them to its argument parser.
//!
//! The tests of `quorate-jepsen` compile this file, too, because its parser is private.

use clap::Command;
use clap::builder::ValueParser;
use clap::error::ErrorKind;
use std::path::{Path, PathBuf};

/// A program's name begins a command at the start of a line, and after one of these.
const BEFORE_COMMAND: [&str; 8] = ["$", "$(", "|", "&&", "sudo", "--", "--rm", "\"$HOST\""];
/// Texts that stand for a program, a subcommand or options. `a|b` names both.
const MEANINGS: [(&str, &str); 6] = [
    ("cargo run -- ", "quorate "),
    ("target/debug/", ""),
    ("target/package/", ""),
    ("\"$ROLE\"", "home|custodian"),
    ("\"$@\"", "thaw"),
    ("$SIGNATURES", "--signature LINE"),
];
/// File headers also begin with the project's name.
const HEADERS: [&str; 3] = ["share 1", "bundle 1", "data directory"];

/// Returns every page of the site, with its path below the root of the checkout.
pub fn pages() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut folders = vec![PathBuf::new()];
    let mut pages = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in root.join(&folder).read_dir().unwrap() {
            let path = folder.join(entry.unwrap().file_name());
            if path.extension().is_some_and(|e| e == "md") {
                let text = std::fs::read_to_string(root.join(&path)).unwrap();
                pages.push((path.display().to_string(), text));
            } else if path.starts_with("docs") && root.join(&path).is_dir() {
                folders.push(path);
            }
        }
    }
    pages
}

/// Splits `text` like a shell, up to the end of its first command or a remark in brackets.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for c in text.chars() {
        match c {
            _ if quote == Some(c) => quote = None,
            _ if quote.is_some() => word.get_or_insert_default().push(c),
            '"' | '\'' => (quote, word) = (Some(c), Some(word.unwrap_or_default())),
            ' ' => words.extend(word.take()),
            '(' | ')' | ';' => break,
            '#' | '|' | '&' | '<' | '>' if word.is_none() => break,
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Returns the arguments of each command of `program`, and whether it stands in a code block.
fn calls(program: &str, page: &str) -> Vec<(Vec<String>, bool)> {
    let page = page.replace("\\\n", "");
    let page = MEANINGS.iter().fold(page, |page, (text, meaning)| page.replace(text, meaning));
    let (name, mut is_block, mut calls) = (format!("{program} "), false, Vec::new());
    for line in page.lines() {
        is_block ^= line.trim_start().starts_with("```");
        let texts: Vec<&str> =
            if is_block { vec![line] } else { line.split('`').skip(1).step_by(2).collect() };
        for text in texts {
            for (at, _) in text.match_indices(&name) {
                let (before, rest) = (text[..at].trim_end(), &text[at + name.len()..]);
                if (before.is_empty() || BEFORE_COMMAND.iter().any(|end| before.ends_with(end)))
                    && rest.starts_with(|c: char| c.is_ascii_lowercase() || c == '-')
                    && !HEADERS.contains(&rest)
                {
                    calls.push((words(rest), is_block));
                }
            }
        }
    }
    calls
}

/// Whether a word stands for a value, like `CHAT`, `$NAME` or `3f2a…`.
fn is_placeholder(word: &str) -> bool {
    word.contains(['$', '…'])
        || word.as_bytes().windows(2).any(|pair| pair.iter().all(u8::is_ascii_uppercase))
}

/// Lets each argument that takes a value accept any text.
fn with_any_values(parser: Command) -> Command {
    let parser = parser.mut_args(|arg| match arg.get_action().takes_values() {
        true => arg.value_parser(ValueParser::string()),
        false => arg,
    });
    parser.mut_subcommands(with_any_values)
}

/// Parses one command. Values count only in a code block, and only if none is a placeholder.
fn parse(parser: &Command, words: &[String], is_block: bool) -> Result<(), String> {
    if let Some(at) = words.iter().position(|word| word.contains('|')) {
        return words[at].split('|').try_for_each(|choice| {
            let mut chosen = words.to_vec();
            choice.clone_into(&mut chosen[at]);
            parse(parser, &chosen, is_block)
        });
    }
    let has_real_values = is_block && !words.iter().any(|word| is_placeholder(word));
    let parser = if has_real_values { parser.clone() } else { with_any_values(parser.clone()) };
    let Err(error) = parser.no_binary_name(true).try_get_matches_from(words) else { return Ok(()) };
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(()),
        // A sentence may name only the start of a command. `InvalidValue` is a missing one here.
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::MissingSubcommand
        | ErrorKind::MissingRequiredArgument
        | ErrorKind::InvalidValue
            if !is_block =>
        {
            Ok(())
        }
        _ => Err(format!("{}: {error}", words.join(" "))),
    }
}

/// Returns what `parser` says to each of its commands in `page`.
pub fn results(parser: &Command, page: &str) -> Vec<Result<(), String>> {
    let calls = calls(parser.get_name(), page);
    calls.iter().map(|(words, is_block)| parse(parser, words, *is_block)).collect()
}

/// Asserts that the site has at least `count_min` commands of `parser`, and that it accepts all.
#[track_caller]
pub fn assert_accepted(parser: &Command, count_min: usize) {
    let (mut count, mut refused) = (0, Vec::new());
    for (name, page) in pages() {
        for result in results(parser, &page) {
            count += 1;
            refused.extend(result.err().map(|why| format!("{name}: {why}")));
        }
    }
    assert!(refused.is_empty(), "{}", refused.join("\n"));
    assert!(count >= count_min, "found only {count} commands");
}
