//! Deletions, edits and timers: the calls that destroy content, and so need a signed statement.

use super::{Client, ClientError};
use crate::accounts::Tip;
use quorate_authz::deletion::{DeletionScope, Mandate, MandateRefusal};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatChange;
use quorate_core::types::{BlobId, ChatId, StatementHash};
use quorate_protocol::api::timers::{
    GetChatTimer, MarkSeen, RemovedSetting, SeenTimer, SetRemovedSetting,
};
use quorate_protocol::api::{
    CancelDeletion, Content, Deletion, DeletionTarget, DeletionsQuery, Edit, EditMessage,
    ListDeletions, ListPendingDeletions, PendingDeletion, PlanDeletion, PostDeletion,
    PostStatement, RetryDeletion, StatementAcks, SubmitDeletion, Written,
};
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_protocol::operation::{PAGE_ITEMS_MAX, PageLimit};

/// How often a statement is signed again because its plan changed before it arrived.
///
/// Each replacement of a key changes the plan, and a burst of deletions with `now` causes eight.
const RACES_MAX: usize = 32;
/// The highest id that every JSON parser reads exactly.
const MESSAGE_ID_MAX: u64 = (1 << 53) - 1;

/// New content for a message.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// The message; 0 is the chat's profile.
    pub id: u64,
    /// The revision that is replaced.
    pub revision: u32,
    /// 1 to 64 printable characters.
    pub idempotency_key: String,
    /// The whole new content. Sign a title that the user has given with
    /// [`Signer::sign_name`](crate::accounts::Signer::sign_name).
    pub content: Content,
    /// Replace the key of the former content at once.
    pub now: bool,
}

fn plan_changed<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Problem(p)) if matches!(p.code, ErrorCode::Statement(StatementCode::Epochs | StatementCode::Pending)))
}

impl Client {
    /// Asks the home for the epochs of `target`, and signs a statement that names them.
    ///
    /// For a member who is not an admin, `anyone` becomes `own`. The statement is pending if the home
    /// requires that. Fails with [`ClientError::Closed`] if it needs dates that are not open.
    pub async fn sign_deletion(
        &self,
        chat: ChatId,
        target: &DeletionTarget,
    ) -> Result<Envelope, ClientError> {
        self.sign_planned(chat, target, true).await
    }

    async fn sign_planned(
        &self,
        chat: ChatId,
        target: &DeletionTarget,
        may_be_pending: bool,
    ) -> Result<Envelope, ClientError> {
        let mut request = PlanDeletion { chat, body: target.clone() };
        let signer = self.signer().ok_or(ClientError::NoKeystore)?;
        let malformed = |why: MandateRefusal| ClientError::Statement(why.to_string());
        let plan = self.call(&request).await?;
        if target.hide_only {
            let no_epochs = (Vec::new(), plan.restores);
            return signer.deletion(chat, target, no_epochs, None).map_err(malformed);
        }
        if target.what != DeletionScope::Rekey || plan.epochs.is_empty() {
            self.unless_closed(&plan.needs_ms)?;
        }
        if target.what == DeletionScope::Anyone && !plan.is_admin {
            request.body.what = DeletionScope::Own;
        } else {
            request.body.pending = plan.pending && may_be_pending;
        }
        let planned = (plan.epochs, plan.restores);
        signer.deletion(chat, &request.body, planned, self.old_for(&[chat])).map_err(malformed)
    }

    /// Deletes `target`, which is hidden when this returns.
    ///
    /// Files that were uploaded for its messages go with them, unless it has `keep_files`.
    /// [`Self::delete_messages`] also finds their other files, and names all in the statement.
    /// With `now`, the home does not wait for further deletions before it replaces the keys.
    pub async fn delete(
        &self,
        chat: ChatId,
        target: &DeletionTarget,
        now: bool,
    ) -> Result<Deletion, ClientError> {
        let mut races = 0..RACES_MAX;
        loop {
            let statement = self.sign_deletion(chat, target).await?;
            let body =
                PostDeletion { statement: (&statement).into(), now, keep_files: target.keep_files };
            let result = self.call(&SubmitDeletion { chat, body }).await;
            if !plan_changed(&result) || races.next().is_none() {
                // Proofs are checked against this id, so it must not come from the home.
                return Ok(Deletion { id: StatementHash(statement.hash()), ..result? });
            }
        }
    }

    /// Hides all of this account's messages and files for everybody, also after it has left.
    ///
    /// This opens no key. A member's [`Self::finish_deletions`] or [`Self::rekey`] destroys them.
    /// Repeat it after a failure.
    pub async fn hide_own(&self, chat: ChatId) -> Result<Vec<Deletion>, ClientError> {
        let own = |ids: &[u64]| DeletionTarget {
            hide_only: true,
            ..DeletionTarget::new(DeletionScope::Own, ids)
        };
        let mut next = Some(DeletionTarget { range: Some((1, MESSAGE_ID_MAX)), ..own(&[]) });
        let (client, mut all) = (self.collector(), Vec::new());
        while let Some(body) = next {
            let plan = client.call(&PlanDeletion { chat, body }).await?;
            if !plan.messages.is_empty() || !plan.objects.is_empty() {
                let target = own(&plan.messages).with_objects(&plan.objects);
                all.push(client.delete(chat, &target, false).await?);
            }
            next = plan.next;
        }
        Ok(all)
    }

    /// Lets the home replace the keys for which a deletion has no mandate. It deletes nothing more.
    ///
    /// Every member who may write can, except a bot. Returns `None` if the home knows no such key.
    pub async fn rekey(&self, chat: ChatId) -> Result<Option<Deletion>, ClientError> {
        match self.delete(chat, &DeletionTarget::new(DeletionScope::Rekey, &[]), true).await {
            Err(ClientError::Problem(p)) if p.code == ErrorCode::NotFound => Ok(None),
            other => other.map(Some),
        }
    }

    /// Counts the waiting epochs that `rekey` left out. Closed dates give [`ClientError::Closed`].
    pub async fn left_by_rekey(
        &self,
        chat: ChatId,
        rekey: &Deletion,
    ) -> Result<usize, ClientError> {
        let body = DeletionTarget::new(DeletionScope::Rekey, &[]);
        let plan = match self.call(&PlanDeletion { chat, body }).await {
            Err(ClientError::Problem(p)) if p.code == ErrorCode::NotFound => return Ok(0),
            other => other?,
        };
        self.unless_closed(&plan.needs_ms)?;
        let is_named = |epoch| rekey.keys.iter().any(|key| key.epoch.content() == Some(epoch));
        Ok(plan.epochs.iter().filter(|(epoch, _)| !is_named(*epoch)).count())
    }

    /// Signs one of this account's deletions again, after a custodian cancelled or refused it.
    ///
    /// The statement permits the same destruction as `original`. A home can invent a statement,
    /// so have the user confirm what it deletes first.
    pub async fn retry_deletion(&self, original: &Mandate) -> Result<Deletion, ClientError> {
        let (d, target) = (original.deletion(), Deletion::new(original, 0).target);
        let signer = self.signer().ok_or(ClientError::NoKeystore)?;
        let signed = signer.retry(d, &target);
        let signed = signed.map_err(|why| ClientError::Statement(why.to_string()))?;
        let body = PostStatement { statement: (&signed).into() };
        self.call(&RetryDeletion { chat: d.chat, deletion: original.id(), body }).await
    }

    /// Edits a message. Also returns the id of the deletion of its former content.
    ///
    /// If an earlier call with this idempotency key made the edit, the home does not know that id.
    /// A file that was uploaded for the message, and that `new` does not name, is hidden at once and
    /// expires after a day. [`Self::edit_message`] deletes all such files.
    pub async fn replace(
        &self,
        chat: ChatId,
        new: &Replacement,
    ) -> Result<(Written, StatementHash), ClientError> {
        self.submit_edit(chat, new, false).await
    }

    /// Like [`Self::replace`], but the files that `new` does not name stay, without a message.
    pub async fn replace_keeping_files(
        &self,
        chat: ChatId,
        new: &Replacement,
    ) -> Result<(Written, StatementHash), ClientError> {
        self.submit_edit(chat, new, true).await
    }

    async fn submit_edit(
        &self,
        chat: ChatId,
        new: &Replacement,
        keep_files: bool,
    ) -> Result<(Written, StatementHash), ClientError> {
        let target = DeletionTarget::new(DeletionScope::Former, &[new.id]);
        let mut races = 0..RACES_MAX;
        loop {
            let former = self.sign_deletion(chat, &target).await?;
            let Replacement { id, revision, idempotency_key, content, now } = new.clone();
            let body = Edit {
                idempotency_key,
                content: content.into(),
                former: (&former).into(),
                now,
                keep_files,
            };
            let result = self.call(&EditMessage { chat, id, revision, body }).await;
            if !plan_changed(&result) || races.next().is_none() {
                return Ok((result?, StatementHash(former.hash())));
            }
        }
    }

    /// Signs and submits how long a chat keeps new messages and objects. `None` ends the timer.
    ///
    /// Returns the statement's tip and the custodians' answers, for
    /// [`TrustedCustodians::judge`](crate::accounts::TrustedCustodians::judge).
    pub async fn set_timer(
        &self,
        chat: ChatId,
        ttl_s: Option<u32>,
    ) -> Result<(Tip, StatementAcks), ClientError> {
        let mut races = 0..RACES_MAX;
        loop {
            let from_epoch = self.call(&GetChatTimer { chat }).await?.next_epoch;
            let change = ChatChange::SetTimer { ttl_s, from_epoch };
            let result = self.change_chat(chat, &change, None).await;
            if !plan_changed(&result) || races.next().is_none() {
                return result;
            }
        }
    }

    /// Sets whether admins can read a text for 48 hours after its author has deleted or edited it.
    ///
    /// Only an admin of a group or channel may. All members see it as `keeps_removed` of the chat.
    pub async fn set_keeps_removed(
        &self,
        chat: ChatId,
        keeps_removed: bool,
    ) -> Result<(), ClientError> {
        let body = RemovedSetting { keeps_removed };
        self.call(&SetRemovedSetting { chat, body }).await.map(drop)
    }

    /// Starts the timer of an object with `seen_ttl_s`. Returns `None` if this account sent it.
    pub async fn mark_seen(
        &self,
        chat: ChatId,
        object: BlobId,
    ) -> Result<Option<SeenTimer>, ClientError> {
        let target = DeletionTarget::new(DeletionScope::Anyone, &[]).with_objects(&[object]);
        // The sender has set this timer, so the daily limit for deletions does not apply.
        let statement = self.sign_planned(chat, &target, false).await?;
        let body = PostStatement { statement: (&statement).into() };
        match self.call(&MarkSeen { chat, body }).await {
            Err(ClientError::Problem(p))
                if p.code == ErrorCode::Statement(StatementCode::Sender) =>
            {
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Lists a chat's pending and cancelled deletions, whoever signed them, oldest first.
    pub async fn pending_deletions(
        &self,
        chat: ChatId,
    ) -> Result<Vec<PendingDeletion>, ClientError> {
        let (client, mut all, mut after) = (self.collector(), Vec::new(), None);
        loop {
            let query = DeletionsQuery { after, limit: PageLimit(PAGE_ITEMS_MAX) };
            let page = client.call(&ListPendingDeletions { chat, query }).await?;
            all.extend(page.deletions);
            if page.next <= after {
                all.sort_by_key(|deletion| deletion.signed_ms);
                return Ok(all);
            }
            after = page.next;
        }
    }

    /// Whether the deletion of the chat itself is pending, so that nobody can write there.
    pub async fn is_being_deleted(&self, chat: ChatId) -> Result<bool, ClientError> {
        let all = self.pending_deletions(chat).await?;
        Ok(all.iter().any(|d| d.until_ms.is_some() && d.target.what == DeletionScope::Chat))
    }

    /// Cancels a pending deletion, so that members see its content again. Only admins may.
    pub async fn cancel_deletion(
        &self,
        chat: ChatId,
        deletion: &PendingDeletion,
    ) -> Result<PendingDeletion, ClientError> {
        let signer = self.signer().ok_or(ClientError::NoKeystore)?;
        let body = PostStatement { statement: (&signer.cancellation(chat, deletion)).into() };
        self.call(&CancelDeletion { chat, deletion: deletion.id, body }).await
    }

    /// Lists all deletions that this account signed in a chat, oldest first.
    pub async fn deletions(&self, chat: ChatId) -> Result<Vec<Deletion>, ClientError> {
        let (client, mut all, mut after) = (self.collector(), Vec::new(), None);
        loop {
            let query = DeletionsQuery { after, limit: PageLimit(PAGE_ITEMS_MAX) };
            let page = client.call(&ListDeletions { chat, query }).await?;
            all.extend(page.deletions);
            if page.next <= after {
                all.sort_by_key(|deletion| deletion.recorded_ms);
                return Ok(all);
            }
            after = page.next;
        }
    }
}
