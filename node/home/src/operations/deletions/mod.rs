//! Planning, recording and showing deletions. [`crate::deletion`] destroys their keys.

mod pending;
mod timers;
mod unfinished;

use crate::access::directory::is_announced;
use crate::access::{self, AuthorizedCaller};
use crate::context::Context;
use crate::data_keys::DataKeys;
use crate::deletion::{attest_chat, renew_attestations};
use crate::error::{OperationError, Result, invalid, not_done, not_found, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::shard::blocking;
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::GrantAction;
use quorate_authz::standing::Role;
use quorate_core::types::{AccountId, ChatId, StatementHash};
use quorate_home::command::{DeletionStep, RecordDeletion, Reply};
use quorate_home::deletion::own::list_own;
use quorate_home::deletion::pending::{must_announce, must_wait, pending_deletion};
use quorate_home::deletion::plan::{PlanError, Selection, plan};
use quorate_home::deletion::read::{deletion_for, deletions, rekey, replaced_epochs};
use quorate_home::deletion::rows::DeletionRow;
use quorate_home::deletion::status::KeyReport;
use quorate_home::rows::{has_level_4, table};
use quorate_home::view::View;
use quorate_home::{Command, read};
use quorate_http::home_api::HomeError;
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::{
    Deletion, DeletionList, DeletionPlan, DeletionProof, DeletionTarget, GetDeletion,
    GetDeletionProof, KeyStage, ListDeletions, PlanDeletion, ReportSignature, RetryDeletion,
    ShareStatus, SubmitDeletion,
};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{KeyRef, Reason};
use std::sync::Arc;

impl LeaderOperation for PlanDeletion {
    type Reply = DeletionPlan;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    fn below_level_4(mut self) -> Self {
        self.body.keep_files = false;
        self
    }

    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, target, shard) = (self.chat, self.body, leader.shard.clone());
        let who = deleter(leader, chat, target.hide_only).await?;
        let (account, old) = (who.account(), who.grant.claims().old);
        if target.hide_only && target.range.is_some() {
            let list = move || shard.view(|kv| list_own(kv, (chat, account), &target));
            return Ok((leader.index, blocking(list).await??));
        }
        let DeletionTarget { what, messages, range, objects, hide_only, keep_files, .. } = target;
        let restores = match messages.is_empty() && range.is_none() {
            true => Default::default(),
            false => shard.view(|kv| read::restores(kv, &chat))?,
        };
        // The shard checks the authors when it gets the statement.
        if hide_only {
            let plan = DeletionPlan { restores, messages, objects, ..Default::default() };
            return Ok((leader.index, plan));
        }
        // Whether the partner has hidden it too must not decide the answer.
        if let (DeletionScope::Former, &[id]) = (what, &messages[..])
            && shard.view(|kv| View::of(kv, &chat, &account)?.header(id))?.is_none()
        {
            return Err(nothing_to_delete(&chat, what));
        }
        let ranges = messages.into_iter().map(|id| (id, id)).chain(range).collect();
        let now_ms = leader.cx.clock.wall().max(shard.view(read::meta)?.time_ms);
        let selection = Selection {
            chat,
            account,
            what,
            ranges,
            objects,
            hide_only,
            keep_files,
            old,
            now_ms,
            signed_epochs: None,
        };
        let work = move || {
            shard.view(|kv| {
                let plan = plan(kv, &selection)?;
                let pending =
                    plan.as_ref().map_or(Ok(false), |p| must_wait(kv, &selection, p, now_ms))?;
                let is_guarded = plan
                    .as_ref()
                    .map_or(Ok(false), |p| must_announce(kv, &selection, p, now_ms))?;
                Ok((plan, pending, is_guarded, read::member(kv, &chat, &account)?))
            })
        };
        let (plan, pending, is_guarded, member) = blocking(work).await??;
        let plan = match plan {
            Ok(plan) => plan,
            Err(PlanError::NotFound) => return Err(nothing_to_delete(&chat, what)),
            Err(why @ PlanError::TooLarge) => return Err(refused(StatementCode::TooLarge, why)),
        };
        let is_admin = member.is_some_and(|m| m.role >= Role::Admin) && !plan.needs_own;
        let needs_announcement =
            is_guarded && !is_announced(&leader.cx, (account, who.device()), chat).await?;
        let (epochs, needs_ms) = (plan.rounds, plan.needs_ms);
        Ok((
            leader.index,
            DeletionPlan {
                epochs,
                restores,
                needs_ms,
                is_admin,
                pending,
                needs_announcement,
                ..Default::default()
            },
        ))
    }
}

/// Admits a member. With `hide_only`, it also admits an account that has left by itself.
async fn deleter(leader: &Leader, chat: ChatId, hide_only: bool) -> Result<AuthorizedCaller> {
    if hide_only {
        let who = access::admit(&leader.access, &leader.caller, GrantAction::Write, None).await?;
        access::require_chat(&who.grant, &chat)?;
        if leader.shard.view(|kv| table::LEFT.contains(kv, (chat, who.account())))? {
            return Ok(who);
        }
    }
    leader.despite_takedown(GrantAction::Write, chat).await
}

impl LeaderOperation for SubmitDeletion {
    type Reply = Deletion;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    fn below_level_4(mut self) -> Self {
        self.body.keep_files = false;
        self
    }

    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, now) = (self.chat, self.body.now);
        let named = Mandate::read(&Envelope::from(&self.body.statement));
        let hide_only = named.is_ok_and(|mandate| mandate.deletion().only_hides());
        let who = deleter(leader, chat, hide_only).await?;
        let (mandate, command) = command(&leader.cx, &who, chat, &self.body.statement, now)?;
        let record = match self.body.keep_files && leader.shard.view(has_level_4)? {
            true => DeletionStep::RecordKeepingFiles,
            false => DeletionStep::Record,
        };
        let mut step = Command::Deletion(record(command.clone()));
        let mut refusal = leader.shard.refusal(&step).await?;
        if refusal.as_ref().is_some_and(Reply::is_unannounced)
            && is_announced(&leader.cx, (who.account(), who.device()), chat).await?
        {
            step = Command::Deletion(record(RecordDeletion { is_announced: true, ..command }));
            refusal = leader.shard.refusal(&step).await?;
        }
        let outcome = match refusal {
            Some(refusal) => (0, refusal),
            None => {
                let _edits = leader.data_keys.deleters.chats.get(chat).lock_owned().await;
                leader.shard.propose(step).await?
            }
        };
        let (index, repeated) = match outcome {
            (index, Reply::DeletionRecorded { repeated, .. }) => (index, repeated),
            (_, Reply::NotFound) => return Err(nothing_to_delete(&chat, mandate.deletion().what)),
            (_, other) => return Err(rejected("deletion", other)),
        };
        follow_up(&leader.data_keys, &who, &mandate, now, repeated);
        // The deletion is committed, so a failure here must not be reported as "not done".
        let shown = show(&leader.cx, chat, who.account(), mandate.id()).await;
        let shown = shown.map_err(|e| OperationError::Unknown(e.to_string()))?;
        Ok((index, Deletion { repeated, ..shown.deletion }))
    }
}

impl LeaderOperation for RetryDeletion {
    type Reply = Deletion;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, hash) = (self.chat, self.deletion);
        // The chat may have ended, so this cannot ask for a membership.
        let who = access::admit(&leader.access, &leader.caller, GrantAction::Write, None).await?;
        access::require_chat(&who.grant, &chat)?;
        let shown = show(&leader.cx, chat, who.account(), hash).await?;
        let (_, command) = command(&leader.cx, &who, chat, &self.body.statement, false)?;
        match leader.shard.propose(Command::Deletion(DeletionStep::Retry(hash, command))).await? {
            (index, Reply::Done) => Ok((index, shown.deletion)),
            (_, other) => Err(rejected("deletion", other)),
        }
    }
}

/// Checks that a statement is the caller's and about `chat`, and builds its command.
pub fn command(
    cx: &Context,
    who: &AuthorizedCaller,
    chat: ChatId,
    statement: &Statement,
    now: bool,
) -> Result<(Mandate, RecordDeletion)> {
    let statement = cx.admit_statement(statement)?;
    let mandate = parse(&statement)?;
    let (d, account) = (mandate.deletion(), who.account());
    if d.chat != chat {
        return Err(invalid(format!("the statement is about chat {}", d.chat)));
    }
    if (d.account, d.device) != (account, *who.grant.device()) {
        return Err(invalid("the statement and the grant are signed by different devices"));
    }
    let (deployment, home) = (cx.config.deployment, cx.config.home.clone());
    let (device, is_announced) = (who.public, false);
    Ok((
        mandate,
        RecordDeletion { deployment, home, statement, account, device, now, is_announced },
    ))
}

/// Starts the work for a recorded deletion.
///
/// Before a collection window, it fetches the old keys with the caller's grant: a removal or a
/// revocation during the window would end the mandate.
pub fn follow_up(
    data_keys: &DataKeys,
    who: &AuthorizedCaller,
    mandate: &Mandate,
    now: bool,
    repeated: bool,
) {
    quorate_net::failpoint!("home::deletion_recorded");
    let (d, chat) = (mandate.deletion(), mandate.deletion().chat);
    metrics::counter!("quorate_home_deletions_total", "what" => d.what.name())
        .increment(u64::from(!repeated));
    if now {
        return data_keys.deleters.urgent.raise();
    }
    let to_replace = data_keys.cx.shard(&chat).view(|kv| {
        let mut keys = Vec::new();
        for (epoch, _) in replaced_epochs(d) {
            if rekey(kv, &chat, epoch)?.pending.is_some() {
                keys.extend(read::current_key(kv, &chat, epoch)?.map(|key_id| (key_id, epoch)));
            }
        }
        Ok(keys)
    });
    for (key_id, epoch) in to_replace.unwrap_or_default() {
        data_keys.prefetch(&who.held_grant(), KeyRef { chat, key_id }, epoch, Reason::Write);
    }
}

impl LeaderOperation for ListDeletions {
    type Reply = DeletionList;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, after, limit) = (self.chat, self.query.after, self.query.limit.0);
        let (account, cx) = (signer(leader, &chat).await?, leader.cx.clone());
        let list = move || {
            cx.shard(&chat).view(|kv| deletions(kv, &chat, &account, after.as_ref(), limit))
        };
        let mut deletions = Vec::new();
        for row in blocking(list).await?? {
            let whole = report(&leader.cx, &chat, &row).await?.deletion;
            deletions.push(Deletion { keys: Vec::new(), ..whole });
        }
        let next = deletions.get(limit - 1).map(|last| last.id);
        Ok((leader.index, DeletionList { deletions, next }))
    }
}

impl LeaderOperation for GetDeletion {
    type Reply = Deletion;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let account = signer(leader, &self.chat).await?;
        Ok((leader.index, show(&leader.cx, self.chat, account, self.deletion).await?.deletion))
    }
}

impl LeaderOperation for GetDeletionProof {
    type Reply = DeletionProof;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let account = signer(leader, &self.chat).await?;
        let mut proof = show(&leader.cx, self.chat, account, self.deletion).await?;
        proof.attestations = renew_attestations(&leader.cx, self.chat, proof.attestations).await?;
        proof.chat_attestations = attest_chat(&leader.cx, self.chat, &proof.deletion).await;
        proof.home_signature.at_ms = leader.cx.clock.wall();
        let bytes = proof.report_bytes(&leader.cx.config.deployment);
        let signed = leader.cx.transport.attest(&bytes).map_err(not_done)?;
        proof.home_signature.certificate = hex::encode(signed.certificate);
        proof.home_signature.signature = hex::encode(signed.signature);
        Ok((leader.index, proof))
    }
}

/// Admits a caller who need not be a member any more.
async fn signer(leader: &Leader, chat: &ChatId) -> Result<AccountId> {
    let who = access::admit(&leader.access, &leader.caller, GrantAction::Read, None).await?;
    access::require_chat(&who.grant, chat).map(|()| who.account())
}

async fn show(
    cx: &Arc<Context>,
    chat: ChatId,
    account: AccountId,
    hash: StatementHash,
) -> Result<DeletionProof> {
    let row = cx.shard(&chat).view(|kv| deletion_for(kv, &chat, account, hash))?;
    let row = row.ok_or_else(|| not_found(format!("deletion {hash} of chat {chat}")))?;
    report(cx, &chat, &row).await
}

/// Completes a report in steps, so that a huge chat occupies no thread after the request has ended.
async fn find_keys(cx: &Arc<Context>, chat: ChatId, mut found: KeyReport) -> Result<KeyReport> {
    let mut is_complete = false;
    while !is_complete {
        let cx = cx.clone();
        let step = move || {
            let outcome = cx.shard(&chat).view(|kv| found.step(kv, cx.clock.wall()));
            outcome.map(|is_complete| (found, is_complete))
        };
        (found, is_complete) = blocking(step).await??;
    }
    Ok(found)
}

async fn report(cx: &Arc<Context>, chat: &ChatId, row: &DeletionRow) -> Result<DeletionProof> {
    let mandate = parse(&row.statement)?;
    let KeyReport { content_keys, admin_keys, admins_until_ms, .. } =
        find_keys(cx, *chat, KeyReport::new(mandate.deletion(), row)).await?;
    let (mut keys, attestations): (Vec<_>, Vec<_>) =
        content_keys.into_iter().chain(admin_keys).unzip();
    let (mut trusted, active) = (cx.transport.custodians(), cx.active_policy());
    trusted.retain(|custodian, _| !active.lost.contains(custodian));
    // A freeze stops a deletion before any custodian is asked to destroy the key.
    for key in keys.iter_mut().filter(|key| key.stage == KeyStage::Opening) {
        let frozen = key.policy.custodians().into_iter().filter(|c| cx.leases.frozen(c, chat));
        key.shares.extend(frozen.map(|custodian| (custodian, ShareStatus::Frozen)));
    }
    for (custodian, status) in keys.iter_mut().flat_map(|key| &mut key.shares) {
        // Operators declare a custodian lost in a move, or by removing its descriptor.
        if status.destroyed_ms().is_none() && !trusted.contains_key(custodian) {
            *status = ShareStatus::Lost;
        }
    }
    let (pending, meta) = cx
        .shard(chat)
        .view(|kv| Ok((pending_deletion(kv, chat, mandate.id())?, read::meta(kv)?)))?;
    let d = mandate.deletion();
    let leaves_annotations =
        !row.covers_annotations && d.what != DeletionScope::Former && d.ranges().next().is_some();
    let annotations = "annotations, such as reactions, that go after their message; their keys may wait for a later deletion";
    let facts = Deletion {
        not_covered: Vec::from_iter(leaves_annotations.then(|| annotations.to_owned())),
        pending_until_ms: pending.as_ref().and_then(|(_, row)| row.until_ms(&meta)),
        cancelled_ms: pending.and_then(|(_, row)| row.cancellation).map(|(at_ms, _)| at_ms),
        kept_by_others: row.kept_by_others,
        admins_until_ms,
        ..Deletion::new(&mandate, row.at_ms)
    };
    let (statement, attestations) = (Statement::from(&row.statement), attestations.concat());
    let (deletion, home_signature) = (facts.with_keys(keys), ReportSignature::default());
    let chat_attestations = Vec::new();
    Ok(DeletionProof { statement, deletion, attestations, chat_attestations, home_signature })
}

fn parse(statement: &Envelope) -> Result<Mandate> {
    Mandate::read(statement).map_err(|why| refused(why.code().into(), why))
}

fn refused(code: StatementCode, why: impl ToString) -> OperationError {
    HomeError::Statement { code, reason: why.to_string() }.into()
}

fn nothing_to_delete(chat: &ChatId, what: DeletionScope) -> OperationError {
    not_found(match what {
        DeletionScope::Rekey => format!("a deletion to retry in chat {chat}"),
        _ => format!("a message or object to delete in chat {chat}"),
    })
}
