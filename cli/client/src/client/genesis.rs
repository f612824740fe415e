//! Checks that a chat belongs to the home that shows it.
//!
//! A chat's id is the hash of its genesis, so no home can claim another home's chat. A home can
//! invent a chat of its own. Only the custodians' signatures show that its creator signed it.

use super::{Client, ClientError};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatGenesis, ChatPayload, chat_id};
use quorate_core::types::{ChatId, HomeId, PublicKey};
use quorate_protocol::api::{GetChatTip, TipQuery};

/// Parses the `payload` of a genesis, if it has the id `chat` and names `home`.
pub(super) fn verify(
    chat: ChatId,
    payload: Option<&str>,
    home: Option<&HomeId>,
) -> Option<ChatGenesis> {
    let envelope = Envelope { payload: payload?.to_owned(), signatures: Vec::new() };
    let ChatPayload::Genesis(genesis) = serde_json::from_str(&envelope.payload).ok()? else {
        return None;
    };
    (chat_id(&envelope) == chat && home.is_none_or(|home| *home == genesis.home)).then_some(genesis)
}

impl Client {
    /// Gets a chat's genesis, and checks that it names this home. The grant names no chat.
    ///
    /// The account must be a member, or have an `invite`, unless the chat is public.
    pub async fn genesis(
        &self,
        chat: ChatId,
        invite: Option<PublicKey>,
    ) -> Result<ChatGenesis, ClientError> {
        let query = TipQuery { invite, signed: false };
        let tip = self.with_small_replies().call(&GetChatTip { chat, query }).await?;
        self.require_own(chat, tip.genesis.as_deref())
    }

    pub(super) fn require_own(
        &self,
        chat: ChatId,
        payload: Option<&str>,
    ) -> Result<ChatGenesis, ClientError> {
        verify(chat, payload, self.home()).ok_or_else(|| {
            let why = format!("chat {chat} does not fit its genesis, or belongs to another home");
            ClientError::malformed("/v1/chats", why)
        })
    }
}
