//! Checks that the programs accept every command in the documentation.

#![allow(clippy::unwrap_used)]

#[path = "docs/commands.rs"]
mod commands;
#[allow(dead_code)]
#[path = "../../node/server/src/arguments.rs"]
mod node;

use clap::CommandFactory;
use quorate_cli::commands::Cli;
use std::collections::BTreeMap;

#[test]
fn quorate_and_its_node_accept_the_commands_of_every_page() {
    commands::assert_accepted(&Cli::command(), 550);
    commands::assert_accepted(&node::Cli::command(), 30);
}

#[test]
fn a_wrong_command_is_found_out() {
    let parser = Cli::command();
    let accepted = |page: &str| -> Vec<bool> {
        commands::results(&parser, page).iter().map(Result::is_ok).collect()
    };
    for (command, in_a_sentence, in_a_block) in [
        ("quorate policy lint FILE", true, true),
        ("quorate policy polish FILE", false, false),
        ("quorate policy lint FILE --gently", false, false),
        ("quorate policy lint", true, false),
        ("quorate custodian status|melt", false, false),
        ("quorate --identity anna frobnicate", false, false),
        ("quorate bench --time 2   # --gently", true, true),
        ("quorate bench --time SECONDS", true, true),
        ("quorate bench --time long", true, false),
        ("A=$(quorate chat create \"Night shift\" | cat)", true, true),
        ("$ cargo run -- chat create Night shift", false, false),
    ] {
        assert_eq!(accepted(&format!("Run `{command}`.")), [in_a_sentence], "{command}");
        assert_eq!(accepted(&format!("```sh\n{command}\n```")), [in_a_block], "{command}");
    }
    assert_eq!(accepted("```sh\nquorate status \\\n    --gently\n```"), [false]);
    assert!(accepted("`quorate-node dump`, `apt purge quorate now`").is_empty());
}

#[test]
fn every_page_is_in_the_contents() {
    let pages = BTreeMap::from_iter(commands::pages());
    let links = pages.keys().filter_map(|name| name.strip_prefix("docs/"));
    for link in links.filter(|link| *link != "README.md") {
        assert!(pages["docs/README.md"].contains(&format!("({link})")), "the contents lack {link}");
    }
}
