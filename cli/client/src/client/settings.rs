//! Drafts, contacts and devices' names: messages in the account's chat of the kind `settings`.
//!
//! No message there is edited. A device appends the new value, and then deletes the values that it
//! has read, so it never destroys what another device wrote meanwhile. Devices that race can each
//! create such a chat, so readers merge all of them.

use super::{Client, ClientError, Inbox, NewChat};
use crate::idempotency_key;
use quorate_authz::chain::ChainId;
use quorate_authz::deletion::DeletionScope;
use quorate_authz::membership::ChatKind;
use quorate_authz::names::{self, NameSubject, SignedName};
use quorate_core::types::{AccountId, ChatId, DeviceId};
use quorate_protocol::api::{
    Content, DRAFT_KEY_PREFIX, DeletionTarget, Message, NewMessage, Written,
};
use quorate_protocol::code::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// A person in the account's address book.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// The person's account. The address book has one contact for each.
    pub account: AccountId,
    /// The name that the user has chosen.
    pub name: String,
    /// A phone number, which nobody has verified.
    pub phone: Option<String>,
}

/// A message that has not been sent yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Draft {
    /// The chat that it is meant for.
    pub chat: ChatId,
    /// The content of the message.
    pub content: Content,
    /// Unix milliseconds.
    pub saved_ms: u64,
    #[serde(skip)]
    stored: Location,
}

/// A settings chat, and a message in it.
type Location = (ChatId, u64);

/// The account's drafts, contacts and devices' names, as [`Client::settings`] has read them.
pub struct Settings {
    client: Client,
    /// The chat that gets new values.
    target: Option<ChatId>,
    /// Oldest first, with the time of saving and the stored JSON.
    contacts: Vec<(u64, Location, serde_json::Value, Contact)>,
    drafts: Vec<Draft>,
    /// Oldest first, with the time of saving.
    devices: Vec<(u64, Location, SignedName)>,
}

impl Client {
    /// Reads the drafts and contacts. This needs no key if the account never saved one.
    pub async fn settings(&self, inbox: &Inbox) -> Result<Settings, ClientError> {
        let (client, mut contacts, mut drafts) = (self.collector(), Vec::new(), Vec::new());
        let mut devices = Vec::new();
        for row in inbox.settings_rows() {
            let keep = |message: Message| {
                let (stored, saved_ms) = ((row.chat, message.id), message.sent_ms);
                // Apps may keep other settings here, so unknown messages are skipped.
                contacts.extend(message.content.get("contact").and_then(|json| {
                    Some((saved_ms, stored, json.clone(), Contact::deserialize(json).ok()?))
                }));
                drafts.extend(message.content.get("draft").and_then(|draft| {
                    let chat = draft["chat"].as_str()?.parse().ok()?;
                    let content = draft["content"].as_object()?.clone();
                    Some(Draft { chat, content, saved_ms, stored })
                }));
                devices.extend(message.content.get("device").and_then(|json| {
                    let id: DeviceId = json["id"].as_str()?.parse().ok()?;
                    let (fields, deployment) = (json.as_object()?, self.signer()?.deployment());
                    let signed = names::verify(fields, NameSubject::Device(id), deployment)?;
                    // Otherwise a thief could pass the owner's device off as the stolen one.
                    (signed.device == id).then_some((saved_ms, stored, signed))
                }));
                Ok(())
            };
            client.each_message(&row.chat.to_string(), 1..=u64::MAX, keep).await?;
        }
        contacts.sort_by_key(|(saved_ms, stored, ..)| (*saved_ms, *stored));
        drafts.sort_by_key(|draft| (draft.saved_ms, draft.stored));
        devices.sort_by_key(|(saved_ms, stored, _)| (*saved_ms, *stored));
        let target = inbox.settings_rows().next().map(|row| row.chat);
        Ok(Settings { client: self.clone(), target, contacts, drafts, devices })
    }

    async fn append_one(&self, chat: ChatId, message: NewMessage) -> Result<Written, ClientError> {
        let written = self.append(&chat.to_string(), vec![message]).await?.messages.pop();
        written.ok_or_else(|| ClientError::malformed("/v1/chats", "it names no message"))
    }
}

impl Settings {
    /// Returns the contacts in order of name.
    pub fn contacts(&self) -> Vec<Contact> {
        let newest = BTreeMap::from_iter(self.contacts.iter().map(|(.., c)| (c.account, c)));
        let mut all = Vec::from_iter(newest.into_values().cloned());
        all.sort_by_cached_key(|contact| contact.name.to_lowercase());
        all
    }

    /// Returns a contact's name with the device that signed it, if any did.
    pub fn signed_name(&self, account: AccountId) -> Option<SignedName> {
        let (.., json, _) = self.contacts.iter().rfind(|(.., c)| c.account == account)?;
        let deployment = self.client.signer()?.deployment();
        names::verify(json.as_object()?, ChainId::Account(account), deployment)
    }

    /// Returns the name that each device has given itself.
    ///
    /// A thief's device can take any name, so show the device's id beside it.
    pub fn device_names(&self) -> BTreeMap<DeviceId, String> {
        let named = self.devices.iter().map(|(.., signed)| signed);
        named.map(|signed| (signed.device, crate::names::clean(&signed.name))).collect()
    }

    /// Names this device, and deletes its former names. No device can name another.
    pub async fn name_device(&mut self, name: &str) -> Result<(), ClientError> {
        let signer = self.client.signer().ok_or(ClientError::NoKeystore)?;
        let (device, mut fields) = (signer.device(), Content::new());
        fields.insert("id".into(), json!(device));
        fields.insert("name".into(), json!(name));
        signer.sign_name(&mut fields, NameSubject::Device(device));
        let (stored, saved_ms) = self.append("device", fields.into()).await?;
        while let Some(at) = self.devices.iter().position(|(.., old)| old.device == device) {
            self.delete(self.devices[at].1).await?;
            self.devices.remove(at);
        }
        self.devices.push((saved_ms, stored, SignedName { name: name.to_owned(), device }));
        Ok(())
    }

    /// Returns the drafts, oldest first. A chat has several if devices saved at the same time.
    pub fn drafts(&self) -> &[Draft] {
        &self.drafts
    }

    /// Adds a contact, or replaces the one with this account.
    pub async fn save_contact(&mut self, contact: Contact) -> Result<(), ClientError> {
        let mut json = json!(contact);
        if let (Some(signer), Some(fields)) = (self.client.signer(), json.as_object_mut()) {
            signer.sign_name(fields, ChainId::Account(contact.account));
        }
        let (stored, saved_ms) = self.append("contact", json.clone()).await?;
        let deleted = self.delete_contact(contact.account).await;
        self.contacts.push((saved_ms, stored, json, contact));
        deleted.map(drop)
    }

    /// Deletes a contact. Returns whether it existed.
    pub async fn delete_contact(&mut self, account: AccountId) -> Result<bool, ClientError> {
        let count = self.contacts.len();
        // Oldest first, so that a failure cannot bring a former name back.
        while let Some(at) = self.contacts.iter().position(|(.., c)| c.account == account) {
            self.delete(self.contacts[at].1).await?;
            self.contacts.remove(at);
        }
        Ok(self.contacts.len() < count)
    }

    /// Saves a draft, and deletes the chat's other [`Self::drafts`].
    ///
    /// Call it when the user leaves the chat's screen: each deletion makes custodians replace a key.
    pub async fn save_draft(
        &mut self,
        chat: ChatId,
        content: Content,
    ) -> Result<Draft, ClientError> {
        let (stored, saved_ms) =
            self.append("draft", json!({"chat": chat, "content": content})).await?;
        let deleted = self.delete_drafts(chat).await;
        let draft = Draft { chat, content, saved_ms, stored };
        self.drafts.push(draft.clone());
        deleted.map(|_| draft)
    }

    /// Deletes the chat's [`Self::drafts`]. Returns whether it had one.
    pub async fn delete_drafts(&mut self, chat: ChatId) -> Result<bool, ClientError> {
        let count = self.drafts.len();
        while let Some(at) = self.drafts.iter().position(|draft| draft.chat == chat) {
            self.delete(self.drafts[at].stored).await?;
            self.drafts.remove(at);
        }
        Ok(self.drafts.len() < count)
    }

    /// Sends a draft and deletes it, so that its text does not outlive the message.
    ///
    /// `to` is the client of the chat's home. The message is stored only once, also if you call it
    /// again after a failure, or if another device sends the draft, too.
    pub async fn send_draft(&mut self, draft: &Draft, to: &Client) -> Result<Written, ClientError> {
        let Draft { stored: (chat, id), saved_ms, .. } = draft;
        // For a key with this prefix, the home treats all devices of the account as one.
        let idempotency_key = format!("{DRAFT_KEY_PREFIX}{saved_ms}-{id}-{:.8}", chat.to_string());
        let message = NewMessage { idempotency_key, content: draft.content.clone().into() };
        let written = to.append_one(draft.chat, message).await?;
        self.delete(draft.stored).await?;
        self.drafts.retain(|other| other.stored != draft.stored);
        Ok(written)
    }

    /// Appends `{kind: value}`. Returns where and when it was stored.
    async fn append(
        &mut self,
        kind: &str,
        value: serde_json::Value,
    ) -> Result<(Location, u64), ClientError> {
        let chat = match self.target {
            Some(chat) => chat,
            None => {
                let new = NewChat::new(idempotency_key(), Content::new());
                let new = NewChat { kind: ChatKind::Settings, ..new };
                let id = self.client.create_chat(&new).await?.id.parse::<ChatId>();
                *self.target.insert(id.map_err(|e| ClientError::malformed("/v1/chats", e))?)
            }
        };
        let content = Content::from_iter([(kind.to_owned(), value)]);
        let message = NewMessage { idempotency_key: idempotency_key(), content: content.into() };
        let written = self.client.append_one(chat, message).await?;
        Ok(((chat, written.id), written.at_ms))
    }

    async fn delete(&self, (chat, id): Location) -> Result<(), ClientError> {
        let target = DeletionTarget::new(DeletionScope::Own, &[id]);
        match self.client.delete(chat, &target, false).await {
            // Another device has deleted it.
            Err(ClientError::Problem(p)) if p.code == ErrorCode::NotFound => Ok(()),
            other => other.map(drop),
        }
    }
}
