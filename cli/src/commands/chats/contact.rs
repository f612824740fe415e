//! `quorate contact`: the address book that all devices of an account share.

use crate::commands::Context;
use crate::commands::accounts::online::logins;
use crate::commands::names::AccountArg;
use quorate_client::Contact;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::names::{NameBook, clean, fold};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::table;
use serde_json::json;

const NAME_CHARS_MAX: usize = 64;
/// ITU-T E.164 allows no longer number.
const PHONE_DIGITS_MAX: usize = 15;

#[derive(Debug, clap::Subcommand)]
pub enum ContactCommand {
    /// Add a contact, or replace its name and phone number
    Add {
        /// The person's account
        account: AccountArg,
        /// The name that commands show and accept for this account
        #[arg(value_parser = parse_name)]
        name: String,
        /// Phone number, such as "+41 44 555 01 23"
        #[arg(long, value_name = "NUMBER", value_parser = parse_phone)]
        phone: Option<String>,
    },
    /// Find the account behind a username, and remember it on this device
    Find {
        /// The exact username, such as @anna
        username: String,
        /// Accept that the username now belongs to another account
        #[arg(long)]
        accept: bool,
    },
    /// List your contacts in order of name
    List,
    /// Delete a contact on all your devices
    Delete {
        /// The contact's name or account
        account: AccountArg,
    },
}

fn parse_name(text: &str) -> Result<String, String> {
    let name = text.trim();
    let fits = name.chars().count() <= NAME_CHARS_MAX && !fold(name).is_empty();
    match fits && !name.contains(char::is_control) {
        true => Ok(name.to_owned()),
        false => Err(format!("write 1 to {NAME_CHARS_MAX} printable characters")),
    }
}

/// Removes spaces, brackets, hyphens and invisible characters, and converts digits to ASCII.
fn parse_phone(text: &str) -> Result<String, String> {
    let phone = fold(text).replace([' ', '(', ')', '-', '\u{2010}'], "");
    let digits = phone.strip_prefix('+').unwrap_or(&phone);
    let fits = (1..=PHONE_DIGITS_MAX).contains(&digits.len());
    match fits && digits.bytes().all(|byte| byte.is_ascii_digit()) {
        true => Ok(phone),
        false => Err(format!("write up to {PHONE_DIGITS_MAX} digits, with or without a leading +")),
    }
}

pub async fn run(command: ContactCommand, context: &Context) -> CommandResult {
    let homes = context.homes()?;
    let read_settings = async || homes.settings().await;
    match command {
        ContactCommand::Find { username, accept } => {
            logins::show_found(&username, accept, context).await
        }
        ContactCommand::Add { account, name, phone } => {
            let mut settings = read_settings().await?;
            // Otherwise this device would sign the account of a forged contact.
            let account = context.verified_account(&account).await?;
            let contact = Contact { account, name, phone };
            let has_name =
                |c: &Contact| c.account != contact.account && fold(&c.name) == fold(&contact.name);
            if let Some(other) = settings.contacts().into_iter().find(has_name) {
                let what = format!(
                    "{} is already your name for account {}",
                    clean(&other.name),
                    other.account
                );
                let next = "choose another name, or delete that contact";
                return Err(Failure::new(Exit::Conflict, "name_ambiguous", what, next));
            }
            settings.save_contact(contact.clone()).await?;
            let Contact { account, name, .. } = &contact;
            context.done(&contact, || format!("Saved account {account} as {name}"))
        }
        ContactCommand::List => {
            let contacts = read_settings().await?.contacts();
            context.done(&json!({"contacts": contacts}), || {
                let row = |c: Contact| [c.name, c.phone.unwrap_or_default(), c.account.to_string()];
                table(["name", "phone", "account"], contacts.iter().cloned().map(row))
            })
        }
        ContactCommand::Delete { account } => {
            let mut settings = read_settings().await?;
            let account = context.account(&account).await?;
            let Some(contact) = settings.contacts().into_iter().find(|c| c.account == account)
            else {
                let what = format!("account {account} is not one of your contacts");
                let next = "see `quorate contact list`";
                return Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next));
            };
            settings.delete_contact(account).await?;
            // This removes the name from the device's cache. After a failure, the next command does.
            let _ = NameBook::open(&homes).await;
            context.done(&contact, || format!("Deleted contact {} ({account})", contact.name))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_numbers_are_accepted_and_invisible_names_are_not() {
        assert_eq!(parse_phone("\u{2068}+41\u{a0}\u{664}\u{664}-5\u{2069}").unwrap(), "+41445");
        assert!(parse_name("\u{200b}\u{200d}").is_err());
        assert!(parse_name("🐽").is_ok());
    }
}
