//! Checks that a chat belongs to the home that shows it, and that this version understands it.
//!
//! A chat's id is the hash of its genesis, so no home can claim another home's chat. A home can
//! invent a chat of its own. Only the custodians' signatures show that its creator signed it.

use super::{Client, ClientError};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatGenesis, ChatKind, ChatPayload, chat_id};
use quorate_core::types::{AccountId, ChatId, HomeId, PublicKey};
use quorate_protocol::api::sync::InboxRow;
use quorate_protocol::api::{GetChatTip, TipQuery};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// What this version can read of a genesis.
pub(super) struct Founding {
    pub(super) creator: AccountId,
    /// `None` for a kind of a later version.
    pub(super) kind: Option<ChatKind>,
    /// `None` if this version must sign nothing for the chat.
    understood: Option<ChatGenesis>,
}

/// Reads those fields of a genesis that `T` has.
fn read_fields<T: Serialize + DeserializeOwned>(envelope: &Envelope) -> Option<T> {
    #[derive(Serialize, Deserialize)]
    struct Payload<T> {
        genesis: T,
    }
    envelope.read_known::<Payload<T>>("genesis").ok().map(|payload| payload.genesis)
}

/// Parses the `payload` of a genesis, if it has the id `chat` and names `home`.
pub(super) fn verify(
    chat: ChatId,
    payload: Option<&str>,
    home: Option<&HomeId>,
) -> Option<Founding> {
    #[derive(Serialize, Deserialize)]
    struct Origin {
        home: HomeId,
        creator: AccountId,
    }
    #[derive(Serialize, Deserialize)]
    struct Kind {
        kind: ChatKind,
    }
    let envelope = Envelope::unsigned(payload?.to_owned());
    // The strict reader is the faster one, and reads nearly every genesis.
    let read = envelope.read_unsigned("genesis").or_else(|_| envelope.read_known("genesis"));
    let (named, founding) = match read {
        Ok(ChatPayload::Genesis(g)) => (
            g.home.clone(),
            Founding { creator: g.creator, kind: Some(g.kind), understood: Some(g) },
        ),
        Err(quorate_authz::envelope::EnvelopeError::NotUnderstood(_)) => {
            let Origin { home, creator } = read_fields(&envelope)?;
            let kind = read_fields(&envelope).map(|Kind { kind }| kind);
            (home, Founding { creator, kind, understood: None })
        }
        _ => return None,
    };
    (chat_id(&envelope) == chat && home.is_none_or(|home| *home == named)).then_some(founding)
}

/// Whether a chat of the inbox needs a later version of this SDK. Sign nothing for such a chat.
pub fn needs_update(row: &InboxRow) -> bool {
    verify(row.chat, row.genesis.as_deref(), None).is_some_and(|found| found.understood.is_none())
}

impl Client {
    /// Gets a chat's genesis, and checks that it names this home. The grant names no chat.
    ///
    /// The account must be a member, or have an `invite`, unless the chat is public.
    /// It fails with [`ClientError::UpdateNeeded`] if this version must sign nothing for the chat.
    pub async fn genesis(
        &self,
        chat: ChatId,
        invite: Option<PublicKey>,
    ) -> Result<ChatGenesis, ClientError> {
        let query = TipQuery { invite, signed: false };
        let tip = self.with_small_replies().call(&GetChatTip { chat, query }).await?;
        let understood = self.require_own(chat, tip.genesis.as_deref())?.understood;
        understood.ok_or_else(|| ClientError::UpdateNeeded(format!("chat {chat}")))
    }

    pub(super) fn require_own(
        &self,
        chat: ChatId,
        payload: Option<&str>,
    ) -> Result<Founding, ClientError> {
        verify(chat, payload, self.home()).ok_or_else(|| {
            let why = format!("chat {chat} does not fit its genesis, or belongs to another home");
            ClientError::malformed("/v1/chats", why)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn a_genesis_is_used_refused_or_needs_an_update_as_the_vectors_say() {
        let file = include_str!("../../../../docs/api/vectors/spelling.json");
        let vectors: Value = serde_json::from_str(file).unwrap();
        for case in vectors["chats"].as_array().unwrap() {
            let payload = case["payload"].as_str().unwrap();
            let chat = chat_id(&Envelope::unsigned(payload.into()));
            let verdict = match verify(chat, Some(payload), Some(&"ae".parse().unwrap())) {
                Some(Founding { understood: Some(_), .. }) => "use",
                Some(_) => "update",
                None => "refuse",
            };
            assert_eq!(verdict, case["client"], "{}", case["name"]);
        }
    }
}
