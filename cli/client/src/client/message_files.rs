//! Deletes a message's files with it.
//!
//! The home knows the message of a file that was uploaded for one, and deletes both together. The
//! statement still names the file, so that its proof covers it. Of any other file, only the
//! encrypted content tells the message. Each client uploads an object for one message only. Counting
//! the messages that name an object would mean opening the whole history for each deletion.
//!
//! A message's files are the objects that it names, that its sender uploaded, and that belong to no
//! other message. So nobody can have another member's object deleted. If the client cannot read the
//! message and the chat has files without a message, it deletes nothing, because only the message
//! says which of those are its own.

use super::{Client, ClientError, Replacement};
use quorate_authz::deletion::{DELETION_MESSAGES_MAX, DELETION_OBJECTS_MAX, DeletionScope};
use quorate_core::types::content::ContentView;
use quorate_core::types::{AccountId, BlobId, ChatId};
use quorate_protocol::api::objects::{
    ListObjects, OBJECTS_PER_PAGE_MAX, Object, ObjectList, ObjectsQuery,
};
use quorate_protocol::api::{Content, Deletion, DeletionTarget, Message, PlanDeletion, Written};
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_protocol::operation::PageLimit;
use std::collections::{BTreeMap, BTreeSet};

/// Pages of objects that are searched for one without a message.
const OBJECT_PAGES_MAX: usize = 16;

/// The files that some messages name.
#[derive(Debug, Default)]
pub struct MessageFiles {
    /// For each object, the sender and id of each message that names it.
    named: BTreeMap<BlobId, BTreeSet<(AccountId, u64)>>,
    /// By message: the files that its sender uploaded.
    own: BTreeMap<u64, Vec<BlobId>>,
    /// Files that stay: they are another account's or message's, or older than the membership.
    pub kept: Vec<BlobId>,
}

impl MessageFiles {
    /// Notes the objects that `message` names. Pass a [`Client::collector`] to limit the memory.
    pub fn add(&mut self, collector: &Client, message: &Message) -> Result<(), ClientError> {
        for (_, id) in ContentView::new(&message.content).files() {
            collector.count_kept(size_of::<[(AccountId, u64); 12]>())?;
            self.named.entry(id).or_default().insert((message.account, message.id));
        }
        Ok(())
    }

    /// Finds out which of the noted objects belong to their messages.
    ///
    /// A spammer can name anybody's file, and thousands that do not exist. So this uses the list
    /// of objects, which needs no key and shows the gaps.
    pub async fn look_up(&mut self, client: &Client, chat: ChatId) -> Result<(), ClientError> {
        let mut reached = BlobId::default();
        for (id, messages) in std::mem::take(&mut self.named) {
            if id < reached {
                continue;
            }
            let after = BlobId(u128::from_be_bytes(id.0).saturating_sub(1).to_be_bytes());
            let page = client.objects_after(chat, Some(after), 1).await?;
            let Some(object) = page.objects.first().filter(|o| o.id == id.to_string()) else {
                let Some(next) = page.next else { break };
                reached = next.parse().map_err(|e| ClientError::malformed("/objects", e))?;
                continue;
            };
            match owner(object, &messages) {
                Some(owner) if object.opened || !client.is_before_membership(chat, id).await => {
                    self.own.entry(owner).or_default().push(id);
                }
                _ => self.kept.push(id),
            }
        }
        Ok(())
    }

    /// Drops the files of each message that others still see after a deletion for oneself.
    pub async fn retain_destroyed(
        &mut self,
        client: &Client,
        chat: ChatId,
    ) -> Result<(), ClientError> {
        for (id, files) in std::mem::take(&mut self.own) {
            if client.destroys(chat, &DeletionTarget::new(DeletionScope::Me, &[id])).await? {
                self.own.insert(id, files);
            }
        }
        Ok(())
    }

    /// Returns the targets that delete all files that were found, and `messages`, for everyone.
    ///
    /// Submit them in order. No message goes before its files, so a repetition finds the rest.
    pub fn targets(&self, messages: &BTreeSet<u64>) -> Vec<DeletionTarget> {
        let empty = || DeletionTarget::new(DeletionScope::Anyone, &[]);
        let (mut all, mut open) = (Vec::new(), empty());
        for id in BTreeSet::from_iter(messages.iter().chain(self.own.keys())) {
            let files = self.own.get(id).map_or(&[][..], Vec::as_slice);
            let is_full = open.messages.len() == DELETION_MESSAGES_MAX
                || open.objects.len() + files.len() > DELETION_OBJECTS_MAX;
            if is_full {
                all.push(std::mem::replace(&mut open, empty()));
            }
            let mut chunks = files.chunks(DELETION_OBJECTS_MAX);
            open.objects.extend(chunks.next().unwrap_or_default());
            open.objects.sort_unstable();
            all.extend(chunks.map(|more| empty().with_objects(more)));
            open.messages.extend(messages.get(id));
        }
        all.push(open);
        all.retain(|target| !target.messages.is_empty() || !target.objects.is_empty());
        all
    }
}

/// Returns the first of the `messages` that name `object` to which it can belong.
fn owner(object: &Object, messages: &BTreeSet<(AccountId, u64)>) -> Option<u64> {
    let uploader: AccountId = object.account.parse().ok()?;
    let mut ids = messages.range((uploader, 0)..=(uploader, u64::MAX)).map(|(_, id)| *id);
    ids.find(|id| object.message.is_none_or(|message| message == *id))
}

impl Client {
    /// Deletes messages and their files for everyone. `now` is as in [`Self::delete`].
    pub async fn delete_messages(
        &self,
        chat: ChatId,
        messages: &[Message],
        now: bool,
    ) -> Result<Vec<Deletion>, ClientError> {
        let mut files = MessageFiles::default();
        messages.iter().try_for_each(|message| files.add(self, message))?;
        files.look_up(self, chat).await?;
        let mut deletions = Vec::new();
        for target in files.targets(&messages.iter().map(|message| message.id).collect()) {
            deletions.push(self.delete(chat, &target, now).await?);
        }
        Ok(deletions)
    }

    /// Replaces the content of `former`, and then deletes the files that `content` no longer names.
    pub async fn edit_message(
        &self,
        chat: ChatId,
        former: &Message,
        idempotency_key: String,
        content: Content,
    ) -> Result<Written, ClientError> {
        let dropped = self.dropped_files(chat, former, &content).await?;
        let (id, revision) = (former.id, former.revision);
        let new = Replacement { id, revision, idempotency_key, content, now: false };
        let (written, _) = self.replace(chat, &new).await?;
        for target in &dropped {
            self.delete(chat, target, false).await?;
        }
        Ok(written)
    }

    /// Returns the targets that delete the files of `former` which `new` does not name.
    pub async fn dropped_files(
        &self,
        chat: ChatId,
        former: &Message,
        new: &Content,
    ) -> Result<Vec<DeletionTarget>, ClientError> {
        let mut files = MessageFiles::default();
        files.add(self, former)?;
        ContentView::new(new).files().for_each(|(_, id)| drop(files.named.remove(&id)));
        files.look_up(self, chat).await?;
        Ok(files.targets(&BTreeSet::new()))
    }

    /// Whether a deletion for oneself may destroy a message, because nobody else sees it.
    pub async fn destroys(
        &self,
        chat: ChatId,
        target: &DeletionTarget,
    ) -> Result<bool, ClientError> {
        match self.call(&PlanDeletion { chat, body: target.clone() }).await {
            Err(ClientError::Problem(p)) if p.code == ErrorCode::NotFound => Ok(false),
            Err(ClientError::Problem(p))
                if p.code == ErrorCode::Statement(StatementCode::TooLarge) =>
            {
                Ok(true)
            }
            plan => Ok(!plan?.epochs.is_empty()),
        }
    }

    /// Whether the chat may have an object whose message the home does not know.
    ///
    /// This also works while the chat's keys are unavailable.
    pub async fn has_objects_without_message(&self, chat: ChatId) -> Result<bool, ClientError> {
        let mut after = None;
        for _ in 0..OBJECT_PAGES_MAX {
            let page = self.objects_after(chat, after, OBJECTS_PER_PAGE_MAX).await?;
            if page.objects.iter().any(|object| object.message.is_none()) {
                return Ok(true);
            }
            let Some(next) = page.next else { return Ok(false) };
            after = Some(next.parse().map_err(|e| ClientError::malformed("/objects", e))?);
        }
        Ok(true)
    }

    async fn objects_after(
        &self,
        chat: ChatId,
        after: Option<BlobId>,
        limit: usize,
    ) -> Result<ObjectList, ClientError> {
        let query = ObjectsQuery { after, limit: PageLimit(limit) };
        self.call(&ListObjects { chat, query }).await
    }

    async fn is_before_membership(&self, chat: ChatId, id: BlobId) -> bool {
        let object = self.object(&chat.to_string(), &id.to_string()).await;
        matches!(object, Err(ClientError::Problem(p)) if p.code == ErrorCode::EpochBeforeMembership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::operation::RequestBody;

    #[test]
    fn a_file_goes_only_with_its_own_message() {
        let (anna, boris) = (AccountId([1; 32]), AccountId([2; 32]));
        let messages = BTreeSet::from([(boris, 2), (anna, 3), (anna, 5)]);
        let object = |message| Object {
            id: String::new(),
            length: 0,
            chunk_bytes: 0,
            account: anna.to_string(),
            device: String::new(),
            epoch: 0,
            key_ms: None,
            at_ms: 0,
            opened: true,
            name: None,
            media_type: None,
            seen_ttl_s: None,
            message,
        };
        let owners = [None, Some(5), Some(4), Some(2)].map(|id| owner(&object(id), &messages));
        assert_eq!(owners, [Some(3), Some(5), None, None]);
    }

    #[test]
    fn each_message_shares_a_statement_with_its_files_and_never_goes_before_them() {
        let mut ids = (0_u128..).map(|n| BlobId(n.reverse_bits().to_be_bytes()));
        let counts = [(1, 1), (2, 31), (3, 1), (4, 70), (600, 32), (601, 33)];
        let own = counts.map(|(id, count)| (id, Vec::from_iter(ids.by_ref().take(count))));
        let files = MessageFiles { own: own.into(), ..Default::default() };
        let targets = files.targets(&(1..=1_200).collect());
        assert!(targets.iter().all(|t| t.check().is_ok() && t.objects.is_sorted()));
        assert!(targets.iter().flat_map(|t| t.messages.clone()).eq(1..=1_200));
        for (id, own) in &files.own {
            let at = targets.iter().position(|t| t.messages.contains(id)).unwrap();
            let earliest = if own.len() > DELETION_OBJECTS_MAX { 0 } else { at };
            let is_named = |file| targets[earliest..=at].iter().any(|t| t.objects.contains(file));
            assert!(own.iter().all(is_named), "message {id}");
        }
    }
}
