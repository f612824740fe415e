//! Prints a Telegram export of five chats. Usage: `generate_export MESSAGES`.

use anyhow::Context;

fn main() -> anyhow::Result<()> {
    let messages = std::env::args().nth(1).context("usage: generate_export MESSAGES")?;
    print!("{}", quorate_tests::exports::synthetic(5, messages.parse()?));
    Ok(())
}
