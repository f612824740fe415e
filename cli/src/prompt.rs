//! Asks the person at the terminal. Without a terminal, nothing is asked.

use quorate_client::exit::Failure;
use quorate_terminal::output::remark;
use std::fmt::Display;
use std::io::IsTerminal;

/// Returns the answer, or `None` if it is empty or there is no terminal.
pub(crate) fn ask(question: impl Display) -> Option<String> {
    let (input, mut answer) = (std::io::stdin(), String::new());
    // A simulation's commands share the terminal of the test that runs them.
    if !input.is_terminal() || quorate_platform::simulator().is_some() {
        return None;
    }
    remark(question);
    input.read_line(&mut answer).ok()?;
    Some(answer.trim().to_owned()).filter(|answer| !answer.is_empty())
}

/// Returns whether the person answered `yes`.
pub(crate) fn confirm(question: impl Display) -> bool {
    let mut answers = std::iter::from_fn(|| ask(format!("{question} [yes/no]")));
    answers.find(|answer| answer == "yes" || answer.starts_with('n')).is_some_and(|a| a == "yes")
}

/// Stops a dangerous step, unless `--yes` was given or the person agrees.
pub(crate) fn require_consent(yes: bool, risk: &str) -> Result<(), Failure> {
    if yes || confirm(format!("Warning: {risk}. Continue?")) {
        return Ok(());
    }
    Err(Failure::usage(format!("stopped, because {risk}"), "if you are sure, repeat with --yes"))
}

/// An option that a command needs, and asks for if it is missing.
pub(crate) struct Required<T> {
    pub flag: &'static str,
    /// Completes the sentence "Enter …".
    pub what: &'static str,
    pub parse: fn(&str) -> Result<T, String>,
}

/// Parses an answer of any type that has a text form.
pub(crate) fn parsed<T: std::str::FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|e: T::Err| e.to_string())
}

/// Repeats the question until the answer is valid or empty.
fn ask_valid<T>(question: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
    loop {
        match parse(&ask(question)?) {
            Ok(value) => return Some(value),
            Err(why) => remark(format!("That is not valid: {why}")),
        }
    }
}

impl<T> Required<T> {
    fn missing(&self) -> Failure {
        let Self { flag, what, .. } = self;
        Failure::usage(format!("{flag} is missing"), format!("add {flag} with {what}"))
    }

    pub fn one(&self, given: Option<T>) -> Result<T, Failure> {
        let question = format!("Enter {}:", self.what);
        given.or_else(|| ask_valid(&question, self.parse)).ok_or_else(|| self.missing())
    }

    /// Returns at least one value.
    pub fn many(&self, mut given: Vec<T>) -> Result<Vec<T>, Failure> {
        if given.is_empty() {
            let mut question = format!("Enter {}:", self.what);
            let parse =
                |line: &str| line.split(',').map(|item| (self.parse)(item.trim())).collect();
            while let Some(values) = ask_valid::<Vec<T>>(&question, parse) {
                given.extend(values);
                question =
                    format!("{} so far. Enter the next, or an empty line to end:", given.len());
            }
        }
        if given.is_empty() { Err(self.missing()) } else { Ok(given) }
    }
}
