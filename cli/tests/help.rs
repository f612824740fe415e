//! Checks the groups of `quorate --help`, with or without the feature `embedded`.

#![allow(clippy::unwrap_used)]

use clap::CommandFactory;
use quorate_cli::commands::Cli;

const HEADINGS: [&str; 5] = ["Chatting", "Operating", "Officers", "Auditing", "Trying it out"];
const GLOBAL: &str = "Global options:";

fn quorate(args: &[&str]) -> String {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    let out = command.args(args).env("NO_COLOR", "1").output().unwrap();
    assert!(out.status.success(), "{args:?}");
    String::from_utf8(out.stdout).unwrap()
}

/// Returns each command that `help` lists, with the heading above it.
fn listed(help: &str) -> Vec<(&str, &str)> {
    let (mut heading, mut found) = ("", Vec::new());
    for line in help.lines().take_while(|line| !["Options:", GLOBAL].contains(line)) {
        match line.strip_prefix("  ").map(|rest| rest.split(' ').next().unwrap()) {
            None => heading = line.trim_end_matches(':'),
            // A description continues on this line.
            Some("") => {}
            Some(name) => found.push((heading, name)),
        }
    }
    found
}

/// Returns the lines between `heading` and the next heading.
fn section(help: &str, heading: &str) -> String {
    let rest = help.lines().skip_while(|line| *line != heading).skip(1);
    Vec::from_iter(rest.take_while(|line| line.is_empty() || line.starts_with(' '))).join("\n")
}

fn all_commands() -> Vec<String> {
    Cli::command().get_subcommands().map(|command| command.get_name().to_owned()).collect()
}

#[test]
fn help_lists_every_command_once_under_the_people_who_use_it() {
    for flag in ["-h", "--help"] {
        let help = quorate(&[flag]);
        assert!(help.starts_with("Cloud chats whose keys"), "{help}");
        assert!(section(&help, GLOBAL).contains("--deployment <DIR>"), "{help}");
        let found = listed(&help);
        let (mut headings, names): (Vec<_>, Vec<_>) = found.iter().copied().unzip();
        headings.dedup();
        assert_eq!(headings, HEADINGS, "{help}");
        assert_eq!(names, all_commands(), "{help}");
        for example in HEADINGS.into_iter().zip(["message", "cluster", "approve", "log", "demo"]) {
            assert!(found.contains(&example), "{example:?} is missing in {help}");
        }
    }
}

#[test]
fn the_help_of_a_command_lists_its_own_subcommands() {
    let help = quorate(&["chat", "--help"]);
    assert!(listed(&help).contains(&("Commands", "create")), "{help}");
    assert!(!help.contains("Chatting:"), "{help}");
}

#[test]
fn global_options_stand_apart_from_those_of_a_command() {
    let help = quorate(&["setup", "status", "-h"]);
    let (own, global) = (section(&help, "Options:"), section(&help, GLOBAL));
    assert!(own.contains("--wait") && !global.contains("--wait"), "{help}");
    for option in ["--deployment <DIR>", "--json"] {
        assert!(global.contains(option) && !own.contains(option), "{help}");
    }
}

#[test]
fn completions_offer_the_commands_of_every_group() {
    let script = quorate(&["completions", "bash"]);
    for name in all_commands() {
        assert!(script.contains(&format!("quorate,{name})")), "{name}");
    }
}
