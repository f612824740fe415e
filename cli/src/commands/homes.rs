//! Gives a command the client of the right home, and names the homes that do not answer.

use super::Context;
use quorate_client::exit::{Exit, Failure};
use quorate_client::names::NameBook;
use quorate_client::{Client, Homes, MissingHomes};
use quorate_core::types::{ChatId, HomeId};
use quorate_terminal::output::remark;
use serde::Serialize;
use serde_json::json;

/// A value of one home, as `--json` prints it.
#[derive(Serialize)]
pub(crate) struct AtHome<T> {
    #[serde(flatten)]
    pub(crate) value: T,
    pub(crate) home: HomeId,
}

impl Context {
    /// All homes, for the keystore's account.
    pub(crate) fn homes(&self) -> Result<Homes, Failure> {
        if let Some(homes) = self.homes.get() {
            return Ok(homes.clone());
        }
        let deployment = self.deployment()?;
        let homes = deployment.homes(&self.keystore(&deployment)?, self.global.trust.as_deref())?;
        Ok(self.homes.get_or_init(|| homes).clone())
    }

    /// A client of the home that a chat's genesis names.
    pub(crate) async fn client_of(&self, chat: ChatId) -> Result<Client, Failure> {
        self.homes()?.of_chat(chat).await
    }

    /// Opens the titles and contacts for a list of all chats, and names the homes that it lacks.
    pub(crate) async fn book_of_all_chats(&self) -> Result<NameBook, Failure> {
        let book = self.with_usernames(Box::pin(NameBook::open(&self.homes()?)).await?);
        self.remark_missing(book.missing());
        Ok(book)
    }

    /// Names each home on standard error, with the reason.
    pub(crate) fn remark_missing(&self, missing: &MissingHomes) {
        for (home, Failure { code, what, next, .. }) in missing {
            let event =
                json!({"event": "home_unavailable", "home": home, "code": code, "detail": what});
            remark(match self.global.json {
                true => event.to_string(),
                false => format!("warning: home {home} is left out: {what}\n  next: {next}"),
            });
        }
    }
}

/// Returns the value of the JSON field `missing_homes`.
pub(crate) fn names_of(missing: &MissingHomes) -> Vec<HomeId> {
    missing.keys().cloned().collect()
}

/// Fails if a home is missing. `what` says what is incomplete, and `next` how to finish it.
pub(crate) fn require_all(missing: &MissingHomes, what: &str, next: &str) -> Result<(), Failure> {
    if missing.is_empty() {
        return Ok(());
    }
    let reasons = missing.iter().map(|(home, e)| format!("\n  home {home}: {}", e.what));
    let what = what.to_owned() + &String::from_iter(reasons);
    Err(Failure::new(Exit::Unavailable, "homes_missing", what, next))
}
