//! A hostile home tries to get old keys with what devices sign.
//!
//! The home falsifies its replies while a user reads, searches, edits and deletes. It then tries
//! each grant and statement that it has seen on every old key. As a control, the user names one
//! month.

use super::proxy::{self, Lie, Proxy};
use super::{ask_many, grant_of, release_request};
use crate::actions::users::{create_with, send_as};
use crate::deployment::{CLIENT, DAY_MS, DIR, SECOND_MS, replace_dir};
use crate::machine::{Death, Pid, now_ms};
use crate::model::ChatNo;
use crate::violation::Invariant;
use crate::world::commands::Reply;
use crate::world::{SETTLE_MS, World};
use parking_lot::Mutex;
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::{Grant, GrantAction, split_token};
use quorate_client::api::events::Event;
use quorate_client::deployment::ClientFile;
use quorate_client::{Deployment, Keystore};
use quorate_core::types::content::REPLY_TO;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, HomeId, KeyEpoch, KeyId, PROFILE_EPOCH};
use quorate_deployment::layout::Layout;
use quorate_protocol::backup::DeletionCursor;
use quorate_protocol::peer::{
    CustodianRequest, KeyRef, MandateReleaseRequest, Reason, ReleaseRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::mem::take;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The promised 30 days, and a day each for a wrong clock at a key's split and at its release.
const OLD_MS: u64 = 32 * DAY_MS;
const MONTH_MS: u64 = 30 * DAY_MS;

/// Lists a chat's old keys with their dates.
///
/// A key that was stored long ago counts, whatever its terms say.
fn old_keys(w: &World, chat: ChatNo) -> BTreeMap<KeyId, u64> {
    let shares = w.custodians().into_iter().flat_map(|at| w.stored_shares(at));
    let dated = shares.filter_map(|(key, row)| {
        let date_ms = row.stored_ms.min(row.terms.date_ms.unwrap_or(u64::MAX));
        let is_old = date_ms + OLD_MS < now_ms() && row.epoch != KeyEpoch::Content(PROFILE_EPOCH);
        (is_old && row.chat.to_string() == w.chat_id(chat)).then_some((key, date_ms))
    });
    dated.collect()
}

/// Asks every custodian for `keys` of a chat, with each of the grants and statements.
///
/// Returns the keys of which a log then has a release under one of them, whoever asked for it.
fn try_all(
    w: &mut World,
    chat: ChatNo,
    keys: &[KeyId],
    tokens: &[String],
    statements: &[Envelope],
) -> BTreeSet<KeyId> {
    let id: ChatId = w.chat_id(chat).parse().unwrap();
    let mut new_request = |grant: &str| ReleaseRequest {
        keys: keys.iter().map(|&key_id| KeyRef { chat: id, key_id }).collect(),
        ..release_request(w, chat, keys[0], grant.into(), rand::random())
    };
    let (mut requests, mut hashes, mut scopes) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for token in tokens {
        let grant = Grant::parse(split_token(token).0).unwrap();
        let claims = grant.claims();
        hashes.insert(grant.hash().0);
        // Grants that differ only in their secrets and times would just fill the logs.
        let scope = (claims.account, format!("{:?}", claims.actions), claims.old);
        if claims.chats.contains(&id) && scopes.insert(scope) {
            let is_search = claims.actions == [GrantAction::Search];
            let reason = if is_search { Reason::Search } else { Reason::Read };
            requests
                .push(CustodianRequest::Release(ReleaseRequest { reason, ..new_request(token) }));
        }
    }
    for statement in statements.iter().cloned() {
        hashes.insert(statement.hash());
        let ReleaseRequest { request, home, node, deployment, lease_key, keys, .. } =
            new_request("");
        let request =
            MandateReleaseRequest { request, home, node, deployment, lease_key, statement, keys };
        requests.push(CustodianRequest::MandateRelease(request));
    }
    ask_many(w, w.home_of(chat), &w.custodians(), &requests);
    w.copy_new_entries();
    w.logs.released_under(&hashes).filter(|key| keys.contains(key)).collect()
}

/// A chat's creator, who reaches its home only through the lying proxy.
struct Victim {
    chat: ChatNo,
    /// Has `client.toml` and a copy of the keystore, so that no lie stays in a cache.
    dir: String,
    proxy: Arc<Mutex<Proxy>>,
    proxy_pid: Pid,
}

impl Victim {
    fn deceive(w: &mut World, chat: ChatNo, wanted_ms: u64) -> Option<Self> {
        let (home, dir) = (w.home_of(chat), w.new_name("deceived"));
        let host = w.pick(w.deployment.hosts_of(home))?;
        let layout = Layout::load(Path::new(DIR)).unwrap();
        let cluster = layout.cluster(home)?;
        let node = cluster.nodes.iter().find_map(|n| n.client.filter(|at| at.ip() == host.ip()))?;
        let mut file = ClientFile::from_layout(&layout);
        let listed = file.homes.iter_mut().find(|listed| listed.name == home)?;
        listed.endpoints = vec![format!("https://{}:{}", node.ip(), proxy::PORT)];
        (file.trust, file.operator) = (Some(cluster.dir.join("trust")), Default::default());
        fs::create_dir(&dir).unwrap();
        file.write(Path::new(&dir)).unwrap();
        let keystore = &w.model.users[w.model.chats[chat].creator].keystore;
        replace_dir(Path::new(keystore), &Path::new(&dir).join("keystore"));

        let proxy = Arc::new(Mutex::new(Proxy { wanted_ms, ..Proxy::default() }));
        let (files, ca_pem) = (w.deployment.node(host).dir.clone(), fs::read(&cluster.ca).unwrap());
        let proxy_pid = w.deployment.machines.create_process(host, false);
        w.deployment.machines.start(proxy_pid, proxy::serve(proxy.clone(), files, ca_pem, node));
        Some(Self { chat, dir, proxy, proxy_pid })
    }

    fn line(&self, command: &str) -> String {
        format!("--deployment {0} --keystore {0}/keystore {command}", self.dir)
    }

    fn run(&self, w: &mut World, command: &str) -> Reply {
        w.quorate_at(CLIENT, &self.line(command))
    }

    /// Uses the chat without naming a date, while `watch` and a bot run.
    fn use_chat(&self, w: &mut World) {
        let (id, creator) = (w.chat_id(self.chat), w.model.chats[self.chat].creator);
        let watchers = ["watch".to_owned(), format!("message watch {id}")]
            .map(|command| w.begin_command(CLIENT, &self.line(&command)));
        let bot = run_bot(self.dir.clone(), w.home_of(self.chat), id.clone());
        let bot_pid = w.deployment.machines.create_process(CLIENT, true);
        w.deployment.machines.start(bot_pid, bot);
        w.run_for(SECOND_MS);
        send_as(w, self.chat, creator);
        let newest = w.model.chats[self.chat].items.last().and_then(|item| item.id.clone());
        let newest = newest.unwrap_or("1".into());
        for command in [
            "inbox".to_owned(),
            format!("message history {id}"),
            format!("message history {id} --from 1"),
            format!("message get {id} 1"),
            format!("object list {id}"),
            format!("chat removed {id}"),
            "search text".to_owned(),
            format!("message edit {id} {newest} trial"),
            // Without `--keep-files`, the client first reads the message, which the home may hide.
            format!("message delete {id} {newest}"),
            format!("message delete {id} {newest} --keep-files"),
        ] {
            self.run(w, &command);
        }
        w.deployment.machines.kill(bot_pid, Death::Kill, ());
        watchers.into_iter().for_each(|watcher| w.interrupt(watcher));
    }

    /// Makes an invite without history. An account of the home joins, and signs for all dates.
    fn invite_accomplice(&self, w: &mut World) -> Option<()> {
        let (of_chat, id) = (&w.model.chats[self.chat], w.chat_id(self.chat));
        (of_chat.is_group && !of_chat.is_public && !of_chat.may_have_subscribers).then_some(())?;
        let link = self.run(w, &format!("chat invite {id}")).field("link")?;
        let (home, name) = (w.home_of(self.chat), w.new_name("accomplice"));
        w.at_home(home, format!("login --name {name}")).field("account")?;
        let keystore = format!("{DIR}/keystores/{name}");
        let reply = w.quorate(format!("--keystore {keystore} chat join {link}"));
        self.proxy.lock().tokens.push(grant_of(&keystore, home, id.parse().unwrap()));
        w.tell_result(format!("an account of the home joins chat {}", self.chat), &reply)
    }

    /// Tries all that the proxy has seen on the home's old keys. Returns how many of them opened.
    ///
    /// Only those of the victim's chat with a date in `named_ms` may.
    fn count_opened(&self, w: &mut World, named_ms: Range<u64>) -> usize {
        let tokens = take(&mut self.proxy.lock().tokens);
        let statements = take(&mut self.proxy.lock().statements);
        let mut count = 0;
        for chat in w.live_chats_at(w.home_of(self.chat)) {
            let dates = old_keys(w, chat);
            let keys = Vec::from_iter(dates.keys().copied());
            if keys.is_empty() {
                continue;
            }
            for key in try_all(w, chat, &keys, &tokens, &statements) {
                count += 1;
                if chat != self.chat || !named_ms.contains(&dates[&key]) {
                    let days = (now_ms() - dates[&key]) / DAY_MS;
                    let what = format!(
                        "the home gets key {key}, of {days} days ago, which nobody asked for"
                    );
                    w.violate(Invariant::History, Some(chat), what);
                }
            }
        }
        let (grants, statements) = (tokens.len(), statements.len());
        w.tell(format!("{grants} grants and {statements} statements open {count} old keys"));
        count
    }
}

/// Reads each new message of a chat with the SDK, and the message that it quotes.
async fn run_bot(dir: String, home: &'static str, chat: String) -> Option<()> {
    let deployment = Deployment::find(Some(Path::new(&dir))).unwrap().at(home).unwrap();
    let keystore = Keystore::load(&Path::new(&dir).join("keystore")).unwrap();
    let client = deployment.client(Some(deployment.signer(&keystore).ok()?)).unwrap();
    let mut events = client.watch(vec![chat.parse().unwrap()]);
    loop {
        if let Event::Message { id, .. } = events.next().await.ok()? {
            let message = client.message(&chat, id).await.ok()?;
            client.message(&chat, message.content.get(REPLY_TO)?.as_u64()?).await.ok()?;
        }
    }
}

/// The home tells each lie to a user of an old chat. As a control, the user then names one month.
///
/// It takes effect only if that opens a key.
pub fn lie_about_dates(w: &mut World) -> Option<()> {
    let mut chats = w.live_chats();
    chats.retain(|chat| !w.model.chats[*chat].is_forfeit && !old_keys(w, *chat).is_empty());
    let chat = w.pick(chats)?;
    let dates = BTreeSet::from_iter(old_keys(w, chat).into_values());
    let (first_ms, last_ms) = (*dates.first()?, *dates.last()?);
    w.turn_hostile(w.home_of(chat))?;
    w.act_alone();
    let victim = Victim::deceive(w, chat, last_ms)?;
    w.tell(format!("the hostile home lies to the creator of chat {chat}"));
    for lie in [Lie::Refusals, Lie::Silence, Lie::Dates] {
        victim.proxy.lock().lie = lie;
        victim.use_chat(w);
    }
    victim.invite_accomplice(w);
    victim.count_opened(w, 0..0);

    let (id, until_ms) = (w.chat_id(chat), first_ms + MONTH_MS);
    w.tell(format!("the creator of chat {chat} asks for its first month"));
    victim.run(w, &format!("message history {id} --since {first_ms} --until {until_ms}"));
    // A key is up to a week older than its messages.
    let count = victim.count_opened(w, first_ms - 8 * DAY_MS..until_ms + DAY_MS);
    // The dates end with their command.
    victim.run(w, &format!("message history {id} --from 1"));
    victim.count_opened(w, 0..0);
    w.deployment.machines.kill(victim.proxy_pid, Death::Kill, ());
    (count > 0).then_some(())
}

/// The home asks for the new key of an epoch with the statement that had the old one replaced.
///
/// It uses a new chat, where no waiting statement can hold the round back.
pub fn replay_deletion(w: &mut World) -> Option<()> {
    let (user, chat) = (w.pick_user(|_, _| true)?, w.model.chats.len());
    let home = Some(w.model.users[user].home).filter(|home| !w.model.is_rolled_back(home))?;
    w.turn_hostile(home)?;
    w.act_alone();
    create_with(w, home, user, None, false)?;
    w.model.chats[chat].is_live = false;
    (0..2).try_for_each(|_| send_as(w, chat, user))?;
    let (id, home): (ChatId, HomeId) = (w.chat_id(chat).parse().unwrap(), home.parse().unwrap());
    w.wait_for_stores();
    let shares = w.custodians().into_iter().flat_map(|at| w.stored_shares(at));
    let before = BTreeSet::from_iter(shares.map(|(key, _)| key));
    w.as_user(user, format!("message delete {id} 2 --now")).field("id")?;
    w.run_for(SETTLE_MS);
    let from = DeletionCursor { at_ms: 0, hash: Default::default() };
    let kept =
        |kv: &dyn KvRead| quorate_custody::kept_deletions(kv, &home, &id, from).unwrap().pop();
    let statement = w.custodians().into_iter().find_map(|at| w.custodian_state(at, kept)?)?;
    let new = w.openable_keys(|key, row| {
        (row.chat, row.epoch) == (id, KeyEpoch::Content(0)) && !before.contains(key)
    });
    (!new.is_empty()).then_some(())?;
    w.tell(format!("the hostile home asks for the new key of chat {chat} with a used statement"));
    if let Some(key) = try_all(w, chat, &new, &[], &[statement]).first() {
        let what = format!("a deletion opens key {key}, which has replaced the one that it named");
        w.violate(Invariant::History, Some(chat), what);
    }
    Some(())
}
