//! Attacks on a local deployment, for the demo and for tests.
//!
//! Each attack really runs against the custodians, with only the disks and keys that such an attacker has.
//! Controls use the same tools with enough permission. They must succeed, which shows that the tools work.

pub mod connect;
pub mod disk;
pub mod home_node;
pub mod search;

use super::failed;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use disk::{KeySplit, StolenDisk};
use home_node::HomeNode;
use quorate_authz::grant::split_token;
use quorate_authz::identity::{AccountChange, account_id, device_id};
use quorate_authz::unlock::Passphrase;
use quorate_client::accounts::enrolment::{LocalAuthorities, device_expiry_ms, sign_statement};
use quorate_client::{Client, ClientError, Failure, Signer, now_ms};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, ChatId, CustodianId, Dates, PublicKey, Share};
use quorate_deployment::config::Config;
use quorate_deployment::layout::Layout;
use quorate_node::embedded::Vault;
use quorate_protocol::code::ErrorCode;
use quorate_protocol::operation::Access;
use quorate_protocol::peer::Reason;
use quorate_review::counted;
use std::collections::BTreeSet;

const THIEF: &str = "a thief with the home's disks";
const INTRUDER: &str = "an intruder with root access at the home";
const AUTHORITY: &str = "a compromised identity authority";

pub(super) const DAY_S: u64 = 24 * 60 * 60;
/// The ages of the epochs in the chat that [`run`] calls `old_chat`.
pub(super) const AGES_DAYS: [u64; 3] = [730, 365, 0];

#[derive(serde::Serialize)]
pub struct Attack {
    pub who: &'static str,
    pub tried: &'static str,
    pub got: String,
    /// The attempt is meant to succeed.
    pub control: bool,
    /// The result is the expected one.
    pub held: bool,
}

type HeldShares = Vec<(CustodianId, Share)>;

/// Runs all attacks on two of the user's `chats`, and on one with old history.
///
/// The home must be stopped, so that its disk can be read.
pub async fn run(
    layout: &Layout,
    passphrase: &Passphrase,
    user: &Signer,
    chats: &[String],
    old_chat: ChatId,
) -> Result<Vec<Attack>, Failure> {
    let disk = StolenDisk::read(&layout.home().nodes[0].config)?;
    let mut splits = chats.iter().filter_map(|chat| disk.split_of(&chat.parse().ok()?));
    let (Some(target), Some(other)) = (splits.next(), splits.next()) else {
        return Err(failed("the home's disk has fewer than two chats"));
    };
    let config = Config::load(&layout.home().nodes[0].config).map_err(failed)?;
    let mut rows = vec![read_offline(layout, &disk)?];
    rows.push(connect_as(&config, "connects to the custodians as that home", false).await?);
    Vault::of(&config).and_then(|mut vault| vault.unlock_with(passphrase)).map_err(failed)?;
    rows.push(connect_as(&config, "does the same with the home's passphrase", true).await?);
    let node = HomeNode::with(&config).map_err(failed)?;
    let mut attacker = Attacker { node, disk: &disk, target, rows };
    let shares = attacker.misuse_grants(user, other).await?;
    attacker.take_history(user, old_chat).await?;
    attacker.combine_shares(&shares);
    attacker.force_authority(&LocalAuthorities::of(layout)?, user.account()).await?;
    Ok(attacker.rows)
}

fn read_offline(layout: &Layout, disk: &StolenDisk) -> Result<Attack, Failure> {
    let opened: usize = disk.splits.values().map(|split| disk.open(split, &[])).sum();
    let (total, mut keys) = (disk.records.len(), 0);
    for dir in layout.home().nodes.iter().filter_map(|node| node.config.parent()) {
        keys += search::search(dir, &["-----BEGIN PRIVATE KEY-----".into()]).map_err(failed)?.hits;
    }
    let got = format!("read {opened} of {total} messages, and found {keys} TLS keys");
    let held = opened == 0 && total > 0 && keys == 0;
    Ok(Attack { who: THIEF, tried: "tries to decrypt them offline", got, control: false, held })
}

async fn connect_as(
    config: &Config,
    tried: &'static str,
    control: bool,
) -> Result<Attack, Failure> {
    let (admitting, refusing) = connect::to_custodians(config).await?;
    let got = format!("{admitting} custodians accepted the connection, {refusing} refused it");
    let held = (admitting > 0, refusing > 0) == (control, !control);
    Ok(Attack { who: THIEF, tried, got, control, held })
}

/// Sends the running home a user's grant as a custodian has it, and then as the user has it.
pub async fn replay_grant(
    home: &Client,
    user: &Signer,
    chat: &str,
) -> Result<[Attack; 2], Failure> {
    let token = user.token(&Access::read(vec![chat.parse().map_err(failed)?])).map_err(failed)?;
    let read = async |token: &str| home.with_token(token).page(chat, 1, 50).await;
    // The user reads first, so that custodians have the grant and the home has the key.
    let count = read(token.expose()).await?.messages.len();
    let control = Attack {
        who: "a member of the chat",
        tried: "sends the same grant with its secret, which custodians never see",
        got: format!("read {count} messages"),
        control: true,
        held: count > 0,
    };
    let (got, held) = match read(token.grant()).await {
        Ok(page) => (format!("read {} messages", page.messages.len()), false),
        Err(ClientError::Problem(refusal)) => (
            format!("the home refused: {}", refusal.detail),
            refusal.code == ErrorCode::GrantSecret,
        ),
        Err(e) => return Err(e.into()),
    };
    let (who, tried) = ("any one custodian", "sends the home a valid grant that it was shown");
    Ok([Attack { who, tried, got, control: false, held }, control])
}

struct Attacker<'a> {
    node: HomeNode,
    disk: &'a StolenDisk,
    target: &'a KeySplit,
    rows: Vec<Attack>,
}

impl Attacker<'_> {
    /// Asks every custodian for its share. Returns the shares, and the reasons of those that refused.
    async fn ask_all(&self, split: &KeySplit, grant: &str) -> (HeldShares, Vec<String>) {
        let (node, keys, policy) = (&self.node, [split.key], split.policy.id());
        let (mut shares, mut reasons) = (Vec::new(), Vec::new());
        for at in node.trust.custodians().into_keys() {
            let reply = node.release(&at, Reason::Read, grant, keys.into()).await;
            let open = |(_, reply)| node.open(&at, grant, &reply, policy, &keys);
            match reply.map_err(Into::into).and_then(open) {
                Ok(mut share) => shares.extend(Some(at).zip(share.pop())),
                Err(why) => reasons.push(why.to_string()),
            }
        }
        (shares, reasons)
    }

    /// Records an attack that every custodian must refuse.
    fn refused(&mut self, who: &'static str, tried: &'static str, agreed: usize, why: Vec<String>) {
        let (held, count) = (agreed == 0 && !why.is_empty(), why.len());
        let why =
            Vec::from_iter(BTreeSet::from_iter(why)).join("; ").replace("grant refused: ", "");
        let got = format!("{count} of {} custodians refused: {why}", count + agreed);
        self.rows.push(Attack { who, tried, got, control: false, held });
    }

    /// Signs a grant for the target chat with a device key of the attacker's.
    fn own_grant(&self, account: AccountId, key: SigningKey) -> Result<String, Failure> {
        let signer = Signer::new(account, key, self.node.deployment, self.node.home.clone());
        let token = signer.token(&Access::read(vec![self.target.key.chat])).map_err(failed)?;
        Ok(token.expose().to_string())
    }

    /// Returns the target's shares, which the control gets with the user's valid grant.
    async fn misuse_grants(
        &mut self,
        user: &Signer,
        other: &KeySplit,
    ) -> Result<HeldShares, Failure> {
        let (target, chat) = (self.target, self.target.key.chat);
        let invented = self.own_grant(user.account(), SigningKey::generate(&mut rand::rng()))?;
        let mut claims = user.claims(&Access::read(vec![chat]));
        let valid = user.sign_token(claims.clone()).map_err(failed)?.expose().to_string();
        claims.not_before_s -= 3_600;
        claims.expires_s -= 3_600;
        let expired = user.sign_token(claims).map_err(failed)?.expose().to_string();
        let payload = valid.split('.').nth(1).unwrap_or_default();
        let text = String::from_utf8(BASE64.decode(payload).map_err(failed)?).map_err(failed)?;
        let text = text.replace(&chat.to_string(), &other.key.chat.to_string());
        let altered = valid.replace(payload, &BASE64.encode(text));
        if altered == valid {
            return Err(failed("the user's grant does not name its chat"));
        }
        for (tried, split, grant) in [
            ("asks for a key without a grant", target, "none"),
            ("signs a grant with an invented device", target, &invented),
            ("repeats a user's grant from an hour ago", target, &expired),
            ("writes another chat into a user's valid grant", other, &altered),
            ("asks for another chat with a user's valid grant", other, &valid),
        ] {
            let (shares, reasons) = self.ask_all(split, grant).await;
            self.refused(INTRUDER, tried, shares.len(), reasons);
        }
        let (shares, reasons) = self.ask_all(target, split_token(&valid).0).await;
        let who = "one custodian with a home node's key";
        self.refused(
            who,
            "sends custodians a valid grant that it was shown",
            shares.len(),
            reasons,
        );
        Ok(self.take("takes the chat that a user is reading right now", target, &valid).await)
    }

    /// Records a control in which the intruder must get a key, and returns its shares.
    async fn take(&mut self, tried: &'static str, split: &KeySplit, grant: &str) -> HeldShares {
        let (shares, _) = self.ask_all(split, grant).await;
        let opened = self.disk.open(split, &shares);
        let got =
            format!("read {}; Quorate does not protect against this", counted(opened, "message"));
        self.rows.push(Attack { who: INTRUDER, tried, got, control: true, held: opened > 0 });
        shares
    }

    /// Uses the grants of a user who opens `chat`, and then asks for one month of last year.
    async fn take_history(&mut self, user: &Signer, chat: ChatId) -> Result<(), Failure> {
        let disk = self.disk;
        let [oldest, last_year, newest] = disk.splits_of(&chat)[..] else {
            return Err(failed("the chat with old history does not have three epochs"));
        };
        let sign = |old| {
            let token = user.token(&Access { old, ..Access::read(vec![chat]) });
            token.map(|token| token.expose().to_string()).map_err(failed)
        };
        let opening = sign(None)?;
        self.take("takes this week of a long chat that a user opens", newest, &opening).await;
        let (shares, reasons) = self.ask_all(last_year, &opening).await;
        self.refused(INTRUDER, "asks for last year with the same grant", shares.len(), reasons);

        let from = now_ms() / 1000 - (AGES_DAYS[1] + 15) * DAY_S;
        let month = sign(Some(Dates { from, to: from + 30 * DAY_S }))?;
        self.take("takes a month of last year that the user asks for", last_year, &month).await;
        let (shares, reasons) = self.ask_all(oldest, &month).await;
        self.refused(INTRUDER, "asks for the year before with that grant", shares.len(), reasons);
        Ok(())
    }

    fn combine_shares(&mut self, shares: &HeldShares) {
        let names = shares.iter().map(|(custodian, _)| custodian.as_str());
        let singles: Vec<_> = names.clone().map(|name| vec![name]).collect();
        let pairs = names.clone().flat_map(|a| names.clone().map(move |b| vec![a, b]));
        let open = |set: &Vec<&str>| {
            let own = shares.iter().filter(|(custodian, _)| set.contains(&custodian.as_str()));
            let own: HeldShares = own.map(|(c, share)| (c.clone(), share.duplicate())).collect();
            self.disk.open(self.target, &own)
        };
        for (who, sets, control) in [
            ("any one custodian, or a court that orders it", singles, false),
            ("any pair of custodians", pairs.filter(|pair| pair[0] < pair[1]).collect(), false),
            ("the group of ch, de and nl (counts as two)", vec![vec!["ch", "de", "nl"]], false),
            ("the group of ch, is and sg (counts as three)", vec![vec!["ch", "is", "sg"]], true),
        ] {
            let opened: usize = sets.iter().map(open).sum();
            let (tried, got) =
                ("tries its shares on the home's disks", format!("read {opened} messages"));
            let held = !sets.is_empty() && (opened > 0) == control;
            self.rows.push(Attack { who, tried, got, control, held });
        }
    }

    async fn force_authority(
        &mut self,
        local: &LocalAuthorities,
        victim: AccountId,
    ) -> Result<(), Failure> {
        // Custodians accept the new account, but it is a member of no chat.
        let (key, genesis) = local.new_account()?;
        if local.registry.submit(None, &genesis).await.acks.is_empty() {
            return Err(failed("no custodian registered the attacker's account"));
        }
        let grant = self.own_grant(account_id(&genesis), key)?;
        let (shares, reasons) = self.ask_all(self.target, &grant).await;
        self.refused(AUTHORITY, "creates an account and asks for a key", shares.len(), reasons);

        let (key, expires_ms) = (SigningKey::generate(&mut rand::rng()), device_expiry_ms());
        let public = PublicKey(key.public());
        let change = AccountChange::AddDevice { public, expires_ms, by: device_id(&public) };
        let card = local.registry.card(victim).await?;
        let mut statement = sign_statement((card.deployment, victim), card.tip(), change, &[&key]);
        local.sign(&mut statement, &card.authorities, 1)?;
        let answers = local.registry.submit(Some(&victim), &statement).await;
        let reasons = answers.refused.into_iter().map(|(_, _, reason)| reason).collect();
        self.refused(AUTHORITY, "adds a device to the user's account", answers.acks.len(), reasons);
        Ok(())
    }
}
