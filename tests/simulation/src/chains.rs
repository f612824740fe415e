//! Compares the custodians' chains with each other, and with what users were told.

use crate::deployment::{MINUTE_MS, SECOND_MS};
use crate::machine::now_ms;
use crate::model::UserNo;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use crate::world::nemesis::RECOVERY_MS;
use quorate_authz::chain::ChainId;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId};
use quorate_custody::ChainTip;

pub fn is_removed(kv: &dyn KvRead, chat: ChatId, account: AccountId) -> bool {
    quorate_custody::member(kv, &chat, &account).unwrap().first_epoch().is_none()
}

impl World {
    /// Lists the custodians of the newest policy.
    pub fn holders(&self) -> Vec<&'static str> {
        let named = self.model.charters.newest().policy().policy.custodians();
        let is_named = |at: &&str| named.iter().any(|id| id.as_str() == *at);
        self.custodians().into_iter().filter(is_named).collect()
    }

    pub fn tip_at(&self, custodian: &str, chain: ChainId) -> Option<ChainTip> {
        self.custodian_state(custodian, |kv| quorate_custody::chain_tip(kv, &chain).unwrap())?
    }

    /// Checks that a confirmed change is in force everywhere. At 2 of 3, no custodian may lack it.
    pub fn check_confirmed(&mut self, reply: &Reply, is_in_force: &dyn Fn(&dyn KvRead) -> bool) {
        // After a fault, the nodes that can be read may be behind the one that signed.
        let is_calm = self.calm_ms() >= Some(now_ms() - reply.began_ms + RECOVERY_MS);
        let lacks_it = |at: &&str| self.custodian_state(at, is_in_force) == Some(false);
        let lacking = self.holders().into_iter().find(lacks_it);
        if let Some(at) = lacking.filter(|_| is_calm && reply.json()["assurance"] == "confirmed") {
            let what = format!("{at} lacks a confirmed change: {}", reply.last_line());
            self.violate(Invariant::Confirmation, None, what);
        }
    }

    pub fn check_removal(&mut self, reply: &Reply, chat: ChatId, account: AccountId) {
        self.check_confirmed(reply, &|kv| is_removed(kv, chat, account));
    }

    /// Waits for all holders to have the same statements and no fork, and returns their tip.
    pub fn agreed_tip(&mut self, chain: ChainId, wait_ms: u64) -> Option<ChainTip> {
        let agreed = |w: &Self| {
            let mut tips = w.holders().into_iter().map(|at| w.tip_at(at, chain));
            let first = tips.next()?.filter(|tip| !tip.forked)?;
            let is_same = |tip: ChainTip| tip.digest == first.digest && !tip.forked;
            tips.all(|tip| tip.is_some_and(is_same)).then_some(first)
        };
        let end_ms = self.uptime_ms() + wait_ms;
        while agreed(self).is_none()
            && (self.uptime_ms() < end_ms || self.calm_ms() < Some(wait_ms))
        {
            self.run_for(SECOND_MS);
            self.wait_for_calm(0);
        }
        agreed(self)
    }

    fn require_agreement(&mut self, chain: ChainId, name: &str) -> Option<ChainTip> {
        let agreed = self.agreed_tip(chain, 2 * MINUTE_MS);
        if agreed.is_none() {
            let describe = |at: &str| match self.tip_at(at, chain) {
                Some(tip) if tip.forked => format!("{at} has a fork"),
                Some(tip) => format!("{at} is at {} ({})", tip.number, tip.hash),
                None => format!("{at} has nothing"),
            };
            let tips = Vec::from_iter(self.holders().into_iter().map(describe)).join(", ");
            self.violate(Invariant::Convergence, None, format!("{name} stays split: {tips}"));
        }
        agreed
    }

    /// Checks that the custodians agree on a group, at the latest after two statements of `admin`.
    ///
    /// A custodian gives up a statement that the home has lost only for a rival with a successor.
    pub fn check_converges(&mut self, chat: ChatId, admin: UserNo) -> Option<ChainTip> {
        for _ in 0..2 {
            if self.agreed_tip(ChainId::Chat(chat), RECOVERY_MS).is_none() {
                let reply = self.insist(|w| w.as_user(admin, format!("chat invite {chat}")));
                self.tell_result("an admin changes a chat on which custodians differ", &reply);
            }
        }
        self.require_agreement(ChainId::Chat(chat), &format!("chat {chat}"))
    }

    /// Checks that the custodians agree on all accounts and groups in use.
    pub fn check_chains(&mut self) {
        let active = self.model.users.iter().filter(|user| user.is_active);
        for account in Vec::from_iter(active.map(|user| user.account.clone())) {
            let chain = ChainId::Account(account.parse().unwrap());
            self.require_agreement(chain, &format!("account {account}"));
        }
        for chat in self.live_chats() {
            let of_chat = &self.model.chats[chat];
            if of_chat.is_group && !of_chat.is_forfeit {
                let (id, creator) = (of_chat.id.parse().unwrap(), of_chat.creator);
                self.check_converges(id, creator);
            }
        }
    }
}
