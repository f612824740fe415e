//! The first weeks of the smallest deployment in `docs/operations/plan.md`, with default budgets.
//!
//! All users do the rare acts. A sample does the frequent ones, and pays shared budgets for all.
//! To cover another budget, spend it in [`Deployment::act`].

use super::*;
use crate::state::epochs;
use crate::state::erasure::budget::{Affordable, Charge, Payer};
use crate::state::erasure::charges::HomeErasures;
use crate::tests::officers::DAY;
use quorate_authz::budget::{
    Budget, HOME_NODE_BUDGET, KEPT_DELETION_BUDGET, LOGGED_DELETION_BUDGET, OVERALL_BUDGET, QUOTA,
    ReleaseBudget, STATEMENT_BUDGET, Spender,
};
use quorate_authz::officers::ErasureBudget;
use quorate_authz::orders::StoredEpoch;
use rand::RngExt;

const USERS: u64 = 10_000;
const SAMPLE: u64 = 50;
/// Old keys exist from day 30 on, and the home's budget begins to grow on day 45.
const DAYS: u64 = 45;
/// Everything happens in a third of the day, so peaks are three times the average.
const BUSY_HOURS: u64 = 8;
const WEEK: u64 = 7 * DAY;
const KEYS_PER_USER_AND_WEEK: u64 = 5;
// What one act pays, with its deposit, rounded up.
const MESSAGE_BYTES: u64 = 16 << 10;
const FILE_BYTES: u64 = 10 << 20;
const STATEMENT_BYTES: u64 = 16 << 10;

#[derive(Clone, Copy, Debug)]
enum Act {
    Send,
    SendFile,
    /// A chat statement, such as one that adds a member.
    ChangeChat,
    Read,
    Search,
    /// An edit or a deletion of a new message.
    Edit,
    /// Sending, replacing or deleting a saved draft.
    EndDraft,
    DeleteAnyMessage,
    DeleteChat,
    /// The last member leaves a chat, or closes the account.
    EndChat,
}

/// Each act, how often the average user does it in a day, and how many users are simulated.
const ACTS: [(Act, f64, u64); 10] = [
    (Act::Send, 50.0, SAMPLE),
    (Act::SendFile, 2.0, SAMPLE),
    (Act::ChangeChat, 1.0, SAMPLE),
    (Act::Read, 20.0, SAMPLE),
    (Act::Search, 1.0 / 7.0, SAMPLE),
    (Act::Edit, 2.0, SAMPLE),
    (Act::EndDraft, 5.0, SAMPLE),
    (Act::DeleteAnyMessage, 6.0 / 365.0, USERS),
    (Act::DeleteChat, 2.0 / 365.0, USERS),
    (Act::EndChat, 1.0 / 365.0, USERS),
];

/// The error names the budget that refused or delayed an act.
type Served = Result<(), String>;

/// One custodian of five, of which three are needed. Every chat has an epoch for each week.
struct Deployment {
    kv: MemKv,
    rng: ChaCha20Rng,
    policy: PolicyId,
    now_ms: WallMs,
    /// Who acts, and for how many users.
    account: AccountId,
    weight: u64,
}

impl Deployment {
    fn act(&mut self, act: Act) -> Served {
        let (chat, week) = (ChatId(self.rng.random()), (self.now_ms - T0) / WEEK);
        let any_week = self.rng.random_range(0..=week);
        let d = Deletion { account: self.account, at_ms: self.now_ms, ..good() };
        // The worst case: the device's clock is slow, so that the key looks newer than the statement.
        let signer = Payer::signer(&d, false, (self.now_ms + 1, self.now_ms));
        let creator = Payer::creator(self.account);
        let account = Spender::Account(self.account);
        if matches!(act, Act::Edit | Act::EndDraft | Act::DeleteAnyMessage | Act::DeleteChat) {
            self.spend(QUOTA, account.clone(), MESSAGE_BYTES)?;
            self.spend(LOGGED_DELETION_BUDGET, account.clone(), STATEMENT_BYTES)?;
            let of_all = STATEMENT_BYTES * self.weight;
            self.spend(KEPT_DELETION_BUDGET, Spender::Home(home("ae")), of_all)?;
        }
        match act {
            Act::Send => self.spend(QUOTA, account, MESSAGE_BYTES),
            Act::SendFile => self.spend(QUOTA, account, FILE_BYTES),
            Act::ChangeChat => self.spend(STATEMENT_BUDGET, account, STATEMENT_BYTES),
            Act::Read => self.release(1, KeyAge::Recent),
            Act::Search => self.release(KEYS_PER_USER_AND_WEEK * (week + 1), KeyAge::Old),
            Act::Edit => self.replace_key(chat, week, signer),
            Act::EndDraft => self.replace_key(ChatId(self.account.0), week, signer),
            Act::DeleteAnyMessage => self.replace_key(chat, any_week, signer),
            Act::DeleteChat => (0..=week).try_for_each(|week| self.erase(chat, week, signer)),
            Act::EndChat => (0..=week).try_for_each(|week| self.erase(chat, week, creator)),
        }
    }

    fn spend(&mut self, budget: Budget, spender: Spender, tokens: u64) -> Served {
        let spent = budget.spend_for(&mut self.kv, &spender, self.now_ms, tokens).unwrap();
        spent.map_err(|_| budget.name.into())
    }

    fn release(&mut self, keys: u64, age: KeyAge) -> Served {
        let mut budget =
            ReleaseBudget::open(&self.kv, self.now_ms, &self.account, &home("ae"), 1).unwrap();
        (0..keys).try_for_each(|_| budget.take(age)).map_err(|spent| spent.of.name)?;
        budget.save(&mut self.kv).unwrap();
        let of_others = keys * (self.weight - 1);
        self.spend(HOME_NODE_BUDGET, Spender::HomeNode(home("ae"), 1), of_others)?;
        self.spend(OVERALL_BUDGET, Spender::Home(home("ae")), of_others)
    }

    /// The home fetches the old key, and the next reader the new one.
    fn replace_key(&mut self, chat: ChatId, week: u64, payer: Payer) -> Served {
        self.release(2, KeyAge::Recent)?;
        self.erase(chat, week, payer)
    }

    fn erase(&mut self, chat: ChatId, week: u64, payer: Payer) -> Served {
        let (epoch, stored_ms) = (KeyEpoch::Content(week as EpochNo), T0 + week * WEEK);
        let first = StoredEpoch { epoch, stored_ms, key: key(0xff) };
        epochs::insert(&mut self.kv, &home("ae"), &[(chat, first)]).unwrap();
        let share = ShareRow {
            home: home("ae"),
            chat,
            epoch,
            policy: self.policy,
            commitment: [0; 32],
            version: 1,
            wrapped: Wrapped(Vec::new()),
            stored_ms,
            epoch_ms: stored_ms,
            expires_ms: None,
            released: true,
            origin: [0; 16],
            generation: 0,
            transcript: None,
            newer: Vec::new(),
            dealt_into: [].into(),
            terms: TERMS,
        };
        match Charge::check(&self.kv, &share, payer, (self.now_ms, self.now_ms)).unwrap() {
            Affordable::Yes(None) => {}
            Affordable::Yes(Some(charge)) => charge.pay(&mut self.kv, self.now_ms).unwrap(),
            Affordable::No { .. } => return Err("erasures".into()),
        }
        Ok(())
    }

    fn used_by_home(&self) -> u64 {
        erasure_budgets(&self.kv, self.now_ms).unwrap()[0].used
    }

    fn run_hour(&mut self) -> Served {
        let (now_ms, new_keys) = (self.now_ms, USERS * KEYS_PER_USER_AND_WEEK / 7 / BUSY_HOURS);
        let count_keys = |row: &mut HomeErasures| row.count_keys(new_keys as i64, now_ms);
        HomeErasures::update(&mut self.kv, &home("ae"), count_keys).unwrap();
        for (act, per_day, users) in ACTS {
            let count = per_day * users as f64 / BUSY_HOURS as f64 + self.rng.random::<f64>();
            let used_before = self.used_by_home();
            self.weight = USERS / users;
            for _ in 0..count as u64 {
                // The busiest 2 % do seven times as much as the average user.
                let user = (self.rng.random::<f64>().powi(2) * users as f64) as u64;
                self.account.0[..8].copy_from_slice(&user.to_be_bytes());
                self.act(act).map_err(|budget| format!("{act:?} waits for {budget}"))?;
            }
            // One erasure of the sample stands for a third of that budget.
            if users < USERS && self.used_by_home() > used_before {
                return Err(format!("{act:?} uses the home's budget for erasures"));
            }
        }
        Ok(())
    }
}

fn run(erasures: ErasureBudget) -> Served {
    let names = ["br", "ch", "is", "jp", "sg"].map(custodian);
    let children = names.clone().map(Structure::Leaf).into();
    let identities = names.into_iter().zip((1..=5).map(|n| [n; 32])).collect();
    let policy = Policy::new(Structure::Gate { threshold: 3, children }, identities).unwrap();
    let Bench { mut kv, rng, .. } = Bench::empty();
    let approved = rows::PolicyRow { entry: 0, canonical: policy.canonical() };
    tables::POLICY.put(&mut kv, policy.id(), &approved).unwrap();
    HomeErasures::update(&mut kv, &home("ae"), |row| row.set(erasures)).unwrap();
    let mut d =
        Deployment { kv, rng, policy: policy.id(), now_ms: T0, account: person(), weight: 1 };
    (0..DAYS * 24).filter(|hour| hour % 24 < BUSY_HOURS).try_for_each(|hour| {
        d.now_ms = T0 + hour * HOUR;
        d.run_hour().map_err(|what| format!("day {}: {what}", hour / 24))
    })
}

#[test]
#[ignore = "slow"]
fn no_budget_delays_ten_thousand_honest_users_in_their_first_month() {
    let default = ErasureBudget::default();
    assert_eq!(run(default), Ok(()));
    // Controls: the simulation notices budgets that are too small.
    let without_own = run(ErasureBudget { recent: 0, ..default });
    assert_eq!(without_own.unwrap_err(), "day 0: Edit uses the home's budget for erasures");
    let tiny = run(ErasureBudget { keys: 10.try_into().unwrap(), ..default });
    assert_eq!(tiny.unwrap_err(), "day 0: EndChat waits for erasures");
}
