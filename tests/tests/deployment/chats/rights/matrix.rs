//! Tries every operation, in every role, in every kind of chat.
//!
//! The operations come from the running home's OpenAPI document, the kinds and membership changes
//! from their enums. A new one fails the test until it has a rule here.

use super::person::{OK, Person, outcome};
use crate::world::{World, allow_invented_members, content, message, topology};
use bytes::Bytes;
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_authz::membership::{ChatChange, ChatKind, Invite};
use quorate_authz::standing::Role;
use quorate_client::accounts::service::ServiceFile;
use quorate_client::{NewChat, idempotency_key, now_ms};
use quorate_core::types::{AccountId, BlobId, ChatId, PublicKey, StatementHash};
use quorate_protocol::api::events::Event;
use quorate_protocol::api::objects::{AbandonUpload, BeginUpload, GetUpload, ListObjects};
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::sync::DeleteMark;
use quorate_protocol::api::timers::{
    GetChatTimer, ListRemovedTexts, MarkSeen, RemovedSetting, SetRemovedSetting,
};
use quorate_protocol::api::{
    DeletionTarget, Edit, EditMessage, GetChatTip, GetDeletion, GetDeletionProof, ListInvites,
    ListUnfinishedDeletions, PlanDeletion, PostDeletion, PostStatement, RetryDeletion,
    SearchMessages, SearchRequest, SubmitDeletion,
};
use serde_json::Value;
use std::path::Path;
use strum::VariantNames;

/// Operations that name no existing chat. `planes.txt` says who can reach them.
const NOT_ABOUT_A_CHAT: &[&str] = &[
    "account_chain",
    "account_statement",
    "block",
    "blocks",
    "create_chat",
    "deployment",
    "device_changes",
    "key_releases",
    "open_session",
    "openapi",
    "renew",
    "status",
    "trust_news",
    "unblock",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rank {
    Stranger,
    /// An admin who was removed.
    Removed,
    /// An admin who was demoted, and so has messages and uploads even in a channel.
    Member,
    /// In a dialogue, the second person.
    Admin,
    Creator,
}

/// The rules, written independently of the code that enforces them.
fn expected(case: &str, actor: &Actor, kind: &str) -> &'static str {
    let is_admin = matches!(actor.rank, Rank::Admin | Rank::Creator);
    let is_creator = actor.rank == Rank::Creator;
    let is_member = is_admin || actor.rank == Rank::Member;
    let only_if = |allowed, refusal| if allowed { OK } else { refusal };
    let kind = if matches!(kind, "settings" | "archive") { "own" } else { kind };
    let is_change = ChatChange::VARIANTS.contains(&case);
    match case {
        _ if actor.is_service && case != "append" => "service_credential",
        _ if actor.is_service && !is_member => "service_not_member",
        _ if is_change && !is_member && case != "join" => "statement_not_a_member",
        "join" if !is_member => "statement_not_public",
        "set_timer" => only_if(is_admin, "statement_role"),
        // The creator leaves last, on the day of a removal.
        "leave" if is_creator && matches!(kind, "group" | "channel") => "statement_last_member",
        "leave" if kind != "own" => OK,
        _ if is_change && matches!(kind, "own" | "dialogue") => "statement_fixed_members",
        "join" => "statement_not_public",
        "allow_subscribers" if is_admin => "statement_not_public",
        "add" | "add_many" | "remove" | "set_role" | "invite" | "revoke_invite" | "set_public"
        | "allow_subscribers" => only_if(is_admin, "statement_role"),
        "add_bot" => only_if(is_admin, "statement_role"),
        "head" | "list_chats" => only_if(is_member, "not_found"),
        "sync" | "set_mark" => only_if(is_member, "not_found"),
        "delete_mark" => OK,
        // These ask for a deletion that the creator signed.
        "deletions" | "deletion" | "deletion_proof" | "retry_deletion" => {
            only_if(is_creator, "not_found")
        }
        // Former admins may cancel, too, but this deletion was never pending.
        "cancel_deletion" if actor.rank != Rank::Stranger => "statement_not_pending",
        _ if !is_member => "not_member",
        "plan_deletion" | "delete for me" | "pending_deletions" | "unfinished_deletions" => OK,
        "delete chat" => only_if(is_creator || kind == "dialogue", "statement_role_missing"),
        "show_chat" | "members" | "page" | "message" | "events" | "drill" => OK,
        "objects" | "object" | "content" | "upload" | "abandon" | "delete own" => OK,
        "append" | "edit own" | "begin" | "put_chunk" | "complete" => {
            only_if(is_admin || kind != "channel", "read_only")
        }
        "edit profile" | "invites" => only_if(is_admin, "not_admin"),
        "ban" | "keep_removed" if is_admin => {
            only_if(matches!(kind, "group" | "channel"), "statement_fixed_members")
        }
        "ban" | "unban" | "bans" => only_if(is_admin, "not_admin"),
        "chat_events" | "chat_statements" | "ttl" | "epochs" => OK,
        "search" => OK,
        "removed" | "keep_removed" => only_if(is_admin, "not_admin"),
        "seen" => "statement_no_timer",
        "edit another's" => "not_author",
        "delete another's" | "clear" => only_if(is_admin, "statement_role_missing"),
        "delete another's as own" => "statement_role_missing",
        _ => panic!("decide who may do {case}"),
    }
}

/// Lists the operations of an OpenAPI document, split where the rule depends on the request.
fn cases(document: &Value) -> Vec<&str> {
    let mut cases = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for operation in methods.as_object().unwrap().values() {
            match operation["operationId"].as_str().unwrap() {
                "edit" => cases.extend(["edit own", "edit another's", "edit profile"]),
                "delete" => {
                    cases.extend(["delete own", "delete another's", "delete another's as own"]);
                    cases.extend(["delete for me", "clear", "delete chat"]);
                }
                "chat_statement" => cases.extend(ChatChange::VARIANTS),
                id if NOT_ABOUT_A_CHAT.contains(&id) => assert!(!path.contains("{chat}"), "{id}"),
                id => cases.push(id),
            }
        }
    }
    // These use up what other cases need.
    let order = ["complete", "delete own", "clear", "delete chat", "leave"];
    cases.sort_by_key(|case| order.iter().position(|last| last == case));
    cases
}

#[derive(Clone)]
struct Actor {
    rank: Rank,
    /// Uses a service credential for the person's account instead of a grant.
    is_service: bool,
    person: Person,
    /// The person's message and uploads. A stranger tries the creator's.
    message: u64,
    upload: BlobId,
    spare_upload: BlobId,
}

fn one_byte_upload() -> BeginUpload {
    let idempotency_key = idempotency_key();
    BeginUpload {
        idempotency_key,
        length: 1,
        chunk_bytes: None,
        name: None,
        media_type: None,
        seen_ttl_s: None,
        for_message: false,
    }
}

fn add(account: AccountId, role: Role) -> ChatChange {
    ChatChange::Add { account, role, from_epoch: 0, history: true }
}

async fn send(person: &Person, chat: &str) -> u64 {
    person.client.append(chat, vec![message("mine")]).await.unwrap().messages[0].id
}

impl Actor {
    async fn new(rank: Rank, person: &Person, chat: &str) -> Self {
        let client = &person.client;
        let message = send(person, chat).await;
        let begin = async || client.begin_upload(chat, &one_byte_upload()).await.unwrap().id;
        let (upload, spare_upload) =
            (begin().await.parse().unwrap(), begin().await.parse().unwrap());
        Self { rank, is_service: false, person: person.clone(), message, upload, spare_upload }
    }
}

/// A chat with an actor in each role that its kind has.
struct Scene {
    chat: ChatId,
    kind: ChatKind,
    creator: Person,
    /// The creator is last, so that it can read the tip until everybody has left.
    actors: Vec<Actor>,
    object: String,
    deletion: StatementHash,
    /// A member and an invite for statements to act on. They are replaced when one succeeds.
    guest: Option<AccountId>,
    invite: Option<PublicKey>,
}

impl Scene {
    async fn new(kind: &str, people: &[Person; 5], credential: &Path) -> Self {
        let [creator, admin, member, removed, stranger] = people;
        let all = [(Rank::Admin, admin), (Rank::Member, member), (Rank::Removed, removed)];
        let (kind, others) = match kind {
            "own" => (ChatKind::Own, &all[..0]),
            "settings" => (ChatKind::Settings, &all[..0]),
            "archive" => (ChatKind::Archive, &all[..0]),
            "dialogue" => (ChatKind::Dialogue { with: admin.account }, &all[..1]),
            "group" => (ChatKind::Group, &all[..]),
            "channel" => (ChatKind::Channel, &all[..]),
            _ => panic!("decide which roles a chat of the kind {kind} has"),
        };
        let (client, new) = (&creator.client, NewChat::new(idempotency_key(), content("title")));
        let id = client.create_chat(&NewChat { kind, ..new }).await.unwrap().id;
        let chat = id.parse().unwrap();
        let mut actors = vec![Actor::new(Rank::Creator, creator, &id).await];
        for &(rank, person) in others {
            let account = person.account;
            if !kind.has_fixed_members() {
                creator.change(chat, add(account, Role::Admin)).await;
            }
            actors.push(Actor::new(rank, person, &id).await);
            let change = match rank {
                Rank::Member => ChatChange::SetRole { account, role: Role::Member },
                Rank::Removed => ChatChange::Remove { account },
                _ => continue,
            };
            creator.change(chat, change).await;
        }
        actors.push(Actor { rank: Rank::Stranger, person: stranger.clone(), ..actors[0].clone() });
        for mut actor in actors.clone() {
            let service = ServiceFile::load(credential).unwrap().for_account(actor.person.account);
            actor.person.client = client.with_token(&service.token(&[chat]).unwrap());
            actors.push(Actor { is_service: true, ..actor });
        }
        actors.reverse();
        let object = client.begin_upload(&id, &one_byte_upload()).await.unwrap().id;
        client.put_chunk(&id, &object, 0, Bytes::from("x")).await.unwrap();
        client.complete_upload(&id, &object).await.unwrap();
        let target = DeletionTarget::new(DeletionScope::Anyone, &[send(creator, &id).await]);
        let deletion = client.delete(chat, &target, false).await.unwrap().id;
        Self {
            chat,
            kind,
            creator: creator.clone(),
            actors,
            object,
            deletion,
            guest: None,
            invite: None,
        }
    }

    async fn attempt(&mut self, case: &str, actor: &Actor) -> String {
        let (chat, id, client) = (self.chat, &self.chat.to_string(), &actor.person.client);
        let (upload, deletion) = (&actor.upload.to_string(), self.deletion);
        let another = if actor.message == 1 { 2 } else { 1 };
        match case {
            "list_chats" => match client.list_chats(None, 9, false).await {
                Ok(list) if list.chats.iter().all(|c| c.id != *id) => "not_found".into(),
                other => outcome(other),
            },
            "events" => match client.watch(vec![chat]).next().await {
                Ok(Event::End { code, .. }) => code.to_string(),
                other => outcome(other),
            },
            "sync" => match client.inbox().await {
                Ok(inbox) if inbox.row(&chat).is_none() => "not_found".into(),
                other => outcome(other),
            },
            "set_mark" => outcome(client.mark_read(chat, 1).await),
            "delete_mark" => outcome(client.call(&DeleteMark { chat }).await),
            "chat_events" => outcome(client.chat_events(chat, "0.0.0.00000000").await),
            "show_chat" => outcome(client.chat(id, true).await),
            "head" => outcome(client.call(&GetChatTip { chat, query: Default::default() }).await),
            "members" => outcome(client.members(id, None, 9).await),
            "chat_statements" => outcome(client.chat_statements(chat, None, 9).await),
            "invites" => outcome(client.call(&ListInvites { chat }).await),
            "bans" => outcome(client.bans(chat).await),
            "ban" => outcome(client.ban(chat, AccountId([7; 32])).await),
            "unban" => outcome(client.unban(chat, AccountId([7; 32])).await),
            "ttl" => outcome(client.call(&GetChatTimer { chat }).await),
            "removed" => {
                outcome(client.call(&ListRemovedTexts { chat, query: Default::default() }).await)
            }
            "keep_removed" => {
                let body = RemovedSetting { keeps_removed: true };
                outcome(client.call(&SetRemovedSetting { chat, body }).await)
            }
            "seen" => {
                let target = DeletionTarget::new(DeletionScope::Anyone, &[])
                    .with_objects(&[self.object.parse().unwrap()]);
                let statement = (&actor
                    .person
                    .signer
                    .deletion(chat, &target, (vec![(0, 1)], Default::default()), None)
                    .unwrap())
                    .into();
                outcome(client.call(&MarkSeen { chat, body: PostStatement { statement } }).await)
            }
            "page" => outcome(client.page(id, 1, 9).await),
            "message" => outcome(client.message(id, 1).await),
            "search" => {
                let body = SearchRequest { words: "mine".into(), ..SearchRequest::default() };
                outcome(client.call(&SearchMessages { chat, body }).await)
            }
            "drill" => outcome(client.drill(id, &Default::default()).await),
            "append" => outcome(client.append(id, vec![message("more")]).await),
            "edit own" => self.edit(actor, actor.message).await,
            "edit another's" => self.edit(actor, another).await,
            "edit profile" => self.edit(actor, 0).await,
            "delete own" => self.delete(actor, DeletionScope::Own, &[actor.message]).await,
            "delete another's" => self.delete_foreign(actor, DeletionScope::Anyone).await,
            "delete another's as own" => self.delete_foreign(actor, DeletionScope::Own).await,
            "delete for me" => {
                self.delete(actor, DeletionScope::Me, &[send(&self.creator, id).await]).await
            }
            "clear" => {
                send(&self.creator, id).await;
                self.delete(actor, DeletionScope::Clear, &[]).await
            }
            "delete chat" => self.delete(actor, DeletionScope::Chat, &[]).await,
            "plan_deletion" => {
                let body = DeletionTarget::new(DeletionScope::Own, &[actor.message]);
                outcome(client.call(&PlanDeletion { chat, body }).await)
            }
            "deletions" => match client.deletions(chat).await {
                Ok(list) if list.iter().all(|d| d.id != deletion) => "not_found".into(),
                other => outcome(other),
            },
            "deletion" => outcome(client.call(&GetDeletion { chat, deletion }).await),
            "deletion_proof" => outcome(client.call(&GetDeletionProof { chat, deletion }).await),
            "pending_deletions" => outcome(client.pending_deletions(chat).await),
            "unfinished_deletions" => outcome(client.call(&ListUnfinishedDeletions { chat }).await),
            "cancel_deletion" => {
                let named = quorate_protocol::api::PendingDeletion {
                    id: deletion,
                    account: self.creator.account,
                    device: quorate_core::types::DeviceId([0; 32]),
                    target: DeletionTarget::new(DeletionScope::Chat, &[]),
                    signed_ms: 0,
                    until_ms: None,
                    cancelled: None,
                };
                let statement = (&actor.person.signer.cancellation(chat, &named)).into();
                let body = PostStatement { statement };
                let request = quorate_protocol::api::CancelDeletion { chat, deletion, body };
                outcome(client.call(&request).await)
            }
            "retry_deletion" => {
                let proof = self.creator.client.call(&GetDeletionProof { chat, deletion }).await;
                let old = Mandate::read(&(&proof.unwrap().statement).into()).unwrap();
                let target = quorate_protocol::api::Deletion::new(&old, 0).target;
                let new = actor.person.signer.retry(old.deletion(), &target);
                let body = PostStatement { statement: (&new.unwrap()).into() };
                outcome(client.call(&RetryDeletion { chat, deletion, body }).await)
            }
            "begin" => outcome(client.begin_upload(id, &one_byte_upload()).await),
            "upload" => outcome(client.call(&GetUpload { chat, object: actor.upload }).await),
            "put_chunk" => outcome(client.put_chunk(id, upload, 0, Bytes::from("x")).await),
            "complete" => outcome(client.complete_upload(id, upload).await),
            "abandon" => {
                outcome(client.call(&AbandonUpload { chat, object: actor.spare_upload }).await)
            }
            "objects" => {
                outcome(client.call(&ListObjects { chat, query: Default::default() }).await)
            }
            "epochs" => {
                let list = quorate_protocol::api::ListEpochs { chat, query: Default::default() };
                outcome(client.call(&list).await)
            }
            "object" => outcome(client.object(id, &self.object).await),
            "content" => outcome(client.object_bytes(id, &self.object, (0, 1)).await),
            _ => self.change_members(case, &actor.person).await,
        }
    }

    async fn edit(&self, actor: &Actor, id: u64) -> String {
        let (chat, client) = (&self.chat.to_string(), &actor.person.client);
        let read = async || self.creator.client.message(chat, id).await.unwrap();
        let before = read().await;
        let former = self.sign(actor, DeletionScope::Former, &[id]).await;
        let body = Edit {
            idempotency_key: idempotency_key(),
            content: content("new").into(),
            former,
            now: false,
            keep_files: false,
        };
        let result = client
            .call(&EditMessage { chat: self.chat, id, revision: before.revision, body })
            .await;
        let wanted = match result {
            Ok(_) => (before.revision + 1, actor.person.account),
            Err(_) => (before.revision, before.account),
        };
        let after = read().await;
        assert_eq!((after.revision, after.account), wanted);
        outcome(result)
    }

    /// Signs a correct statement, also for an actor whom the home would not tell the epochs.
    async fn sign(&self, actor: &Actor, what: DeletionScope, ids: &[u64]) -> Statement {
        let request = PlanDeletion { chat: self.chat, body: DeletionTarget::new(what, ids) };
        let plan = self.creator.client.call(&request).await.unwrap();
        let target = DeletionTarget { pending: plan.pending, ..request.body };
        (&actor
            .person
            .signer
            .deletion(self.chat, &target, (plan.epochs, plan.restores), None)
            .unwrap())
            .into()
    }

    async fn delete_foreign(&self, actor: &Actor, what: DeletionScope) -> String {
        let rank = if actor.rank == Rank::Creator { Rank::Admin } else { Rank::Creator };
        let author = &self.actors.iter().find(|a| a.rank == rank && !a.is_service).unwrap().person;
        let chat = &self.chat.to_string();
        let id = send(author, chat).await;
        let result = self.delete(actor, what, &[id]).await;
        let wanted = if result == OK { "not_found" } else { OK };
        assert_eq!(outcome(author.client.message(chat, id).await), wanted);
        result
    }

    async fn delete(&self, actor: &Actor, what: DeletionScope, ids: &[u64]) -> String {
        let (chat, person) = (self.chat, &actor.person);
        let body = PostDeletion {
            statement: self.sign(actor, what, ids).await,
            now: false,
            keep_files: false,
        };
        outcome(person.client.call(&SubmitDeletion { chat, body }).await)
    }

    async fn change_members(&mut self, case: &str, person: &Person) -> String {
        let (chat, creator) = (self.chat, &self.creator);
        let (new_account, new_key) = (AccountId(rand::random()), PublicKey(rand::random()));
        let invite =
            Invite { from_epoch: 0, history: true, expires_ms: now_ms() + 3_600_000, uses: 1 };
        let (added, invited) = (
            ChatChange::AddMany { accounts: vec![new_account], from_epoch: 0, history: true },
            ChatChange::Invite { key: new_key, invite },
        );
        match case {
            _ if self.kind.has_fixed_members() => {}
            "remove" | "set_role" if self.guest.is_none() => {
                creator.change(chat, added.clone()).await;
                self.guest = Some(new_account);
            }
            "revoke_invite" if self.invite.is_none() => {
                creator.change(chat, invited.clone()).await;
                self.invite = Some(new_key);
            }
            _ => {}
        }
        let account = self.guest.or(self.kind.partner()).unwrap_or(creator.account);
        // A single addition needs an account that exists.
        let removed = self.actors.iter().find(|actor| actor.rank == Rank::Removed);
        let outsider = removed.map_or(new_account, |actor| actor.person.account);
        let change = match case {
            "add" => add(outsider, Role::Member),
            "add_bot" => ChatChange::AddBot { account: outsider, from_epoch: 0 },
            "add_many" => added,
            "allow_subscribers" => ChatChange::AllowSubscribers,
            "remove" => ChatChange::Remove { account },
            "set_role" => ChatChange::SetRole { account, role: Role::Admin },
            "leave" => ChatChange::Leave,
            "invite" => invited,
            "revoke_invite" => ChatChange::RevokeInvite { key: self.invite.unwrap_or(new_key) },
            "join" => ChatChange::Join { invite: None, from_epoch: 0 },
            "set_public" => ChatChange::SetPublic { public: true },
            "set_timer" => {
                let timer = creator.client.call(&GetChatTimer { chat }).await.unwrap();
                ChatChange::SetTimer { ttl_s: None, from_epoch: timer.next_epoch }
            }
            _ => panic!("add {case} to `attempt` and `expected`, or to NOT_ABOUT_A_CHAT"),
        };
        let statement = person.signer.chat_statement(chat, creator.tip(chat).await, change, None);
        let result = person.submit(chat, &statement).await;
        match (case, &*result) {
            ("remove" | "set_role", OK) => self.guest = None,
            ("add" | "add_bot", OK) => {
                creator.change(chat, ChatChange::Remove { account: outsider }).await
            }
            ("revoke_invite", OK) => self.invite = None,
            ("set_public", OK) => {
                creator.change(chat, ChatChange::SetPublic { public: false }).await
            }
            _ => {}
        }
        result
    }
}

#[test]
#[ignore = "slow"]
fn every_operation_follows_the_rule_for_each_role_and_chat_kind() {
    let Some(world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    allow_invented_members();
    let people =
        ["creator", "admin", "member", "removed", "stranger"].map(|n| Person::log_in(&world, n));
    let credential = world.scratch().join("service.json");
    let accounts = people.each_ref().map(|person| format!("--account={}", person.account));
    let mut issue = vec!["home", "service-credential", "issue", "--name", "bot"];
    issue.extend(["--out", credential.to_str().unwrap()]);
    issue.extend(accounts.iter().map(String::as_str));
    world.quorate_ok(&issue);
    let document: Value = world.wait(world.client().get("/v1/openapi.json")).unwrap();

    let (mut cells, mut wrong) = (0, Vec::new());
    for &kind in ChatKind::VARIANTS {
        let mut scene = world.wait(Scene::new(kind, &people, &credential));
        let exists = |case: &&str| {
            !matches!(kind, "own" | "settings" | "archive") || !case.contains("another's")
        };
        for case in cases(&document).into_iter().filter(exists) {
            for actor in scene.actors.clone() {
                // Except when it appends, a service is refused before its account is looked at.
                if actor.is_service && case != "append" && actor.rank != Rank::Creator {
                    continue;
                }
                let got = world.wait(scene.attempt(case, &actor));
                let (wanted, rank) = (expected(case, &actor, kind), actor.rank);
                cells += 1;
                if case == "delete chat" && got == OK {
                    scene = world.wait(Scene::new(kind, &people, &credential));
                }
                if got != wanted {
                    let service = if actor.is_service { "'s service" } else { "" };
                    wrong.push(format!("{kind}, {case}, {rank:?}{service}: {got}, not {wanted}"));
                }
            }
        }
    }
    println!("{cells} cells");
    assert!(cells > 600 && wrong.is_empty(), "of {cells} cells:\n{}", wrong.join("\n"));
}
