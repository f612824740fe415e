//! The state of one run, and the helpers that its actions share.

pub mod commands;
mod logs;
pub mod nemesis;

use crate::deployment::{DAY_MS, Deployment, FIRST_CUSTODIANS, SECOND_MS, SPARE};
use crate::known::KnownFailure;
use crate::machine::{Host, START_MS, now_ms};
use crate::model::{ChatNo, Home, Model, MoveStage, UserNo};
use crate::violation::{Invariant, Violation};
use commands::{Commands, Reply};
use logs::Logs;
use nemesis::{Nemesis, RECOVERY_MS};
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::fmt::Display;

/// How often an action stays with the chat or user of the one before. Many faults need such a row.
const CHANCE_TO_STAY: f64 = 0.6;

/// How many commands can run at once.
const ACTORS_MAX: usize = 3;
/// After this time without a fault, the custodians have heard of every deletion.
pub const SETTLE_MS: u64 = 15 * SECOND_MS;

/// The actions that can run in the middle of another one.
pub struct Interludes {
    /// What other users and operators do while a command runs.
    pub meanwhile: &'static [fn(&mut World) -> Option<()>],
    /// What an operator does before everybody waits for a log whose time is ahead.
    pub before_waiting: fn(&mut World) -> Option<()>,
}

pub struct World {
    interludes: Interludes,
    pub deployment: Deployment,
    pub nemesis: Nemesis,
    pub commands: Commands,
    pub logs: Logs,
    pub model: Model,
    /// The ids of the items that the present step has picked. Nobody else changes them meanwhile.
    pub picked_items: Vec<String>,
    /// How many more people may begin to act while a command runs.
    idle_actors: usize,
    /// What the present step has done, in words.
    pub story: Vec<String>,
    pub tolerated: Vec<KnownFailure>,
    /// The names of the tolerated failures that occurred.
    pub known: BTreeSet<String>,
    pub failure: Option<Violation>,
    /// Makes the present step's choices, so that they survive the removal of other steps.
    choices: ChaCha8Rng,
    last_chat: Option<ChatNo>,
    last_user: Option<UserNo>,
    names: u32,
}

impl World {
    pub fn new(
        deployment: Deployment,
        homes: &[&'static str],
        tolerated: Vec<KnownFailure>,
        interludes: Interludes,
    ) -> Self {
        let homes = homes.iter().map(|home| (*home, Home::default())).collect();
        Self {
            interludes,
            deployment,
            nemesis: Nemesis::new(),
            commands: Commands::default(),
            logs: Logs::default(),
            model: Model { homes, ..Model::default() },
            picked_items: Vec::new(),
            idle_actors: 0,
            story: Vec::new(),
            tolerated,
            known: BTreeSet::new(),
            failure: None,
            choices: ChaCha8Rng::seed_from_u64(0),
            last_chat: None,
            last_user: None,
            names: 0,
        }
    }

    pub fn begin_step(&mut self, choice: u32) {
        self.choices = ChaCha8Rng::seed_from_u64(choice.into());
        self.nemesis.rng = ChaCha8Rng::seed_from_u64(!u64::from(choice));
        self.picked_items.clear();
        self.idle_actors = ACTORS_MAX - 1;
    }

    /// Keeps others from acting for the rest of this step, whose outcome would depend on their order.
    pub fn act_alone(&mut self) {
        self.idle_actors = 0;
    }

    /// Sometimes carries out another action, while the command that has just begun goes on.
    pub fn let_others_act(&mut self) {
        if self.idle_actors == 0 || !self.nemesis.rng.random_bool(self.nemesis.rates.overlap_chance)
        {
            return;
        }
        let delay_ms = self.nemesis.draw_ms(1, 200);
        if self.run_until(delay_ms, |w| w.commands.running().is_empty()) {
            return;
        }
        let choices = ChaCha8Rng::from_rng(&mut self.nemesis.rng);
        let own = (std::mem::replace(&mut self.choices, choices), self.last_chat, self.last_user);
        self.idle_actors -= 1;
        self.pick(self.interludes.meanwhile).unwrap()(self);
        self.idle_actors += 1;
        (self.choices, self.last_chat, self.last_user) = own;
    }

    /// Returns how long the machines have run, which leaves the jumps of the clocks out.
    pub fn uptime_ms(&self) -> u64 {
        self.deployment.machines.uptime_ms()
    }

    /// Lets time pass until `is_reached`, for at most `ms_max`. Returns whether it was reached.
    pub fn run_until(&mut self, ms_max: u64, is_reached: impl Fn(&Self) -> bool) -> bool {
        let end_ms = now_ms() + ms_max;
        while !is_reached(self) {
            if now_ms() >= end_ms {
                return false;
            }
            self.deployment.step();
            self.follow_logs();
            self.follow_faults();
            if self.calm_ms() >= Some(SETTLE_MS) && self.model.hostile.is_none() {
                self.model.settled_ms = now_ms() - 2 * SECOND_MS;
            }
        }
        true
    }

    pub fn run_for(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    /// Waits until there has been no fault for `calm_ms`. The next command can bring a new one.
    pub fn wait_for_calm(&mut self, calm_ms: u64) {
        while self.calm_ms() < Some(calm_ms) {
            self.run_for(100);
            if self.logs.ahead_ms() > 0 && self.faultless_ms() >= Some(RECOVERY_MS) {
                // A restart without witnesses can gain two minutes, which everybody waits out.
                if self.logs.ahead_ms() > 120 * SECOND_MS {
                    let what = "one company's clocks have moved a log's time ahead".to_owned();
                    self.violate(Invariant::VisibleFailure, None, what);
                }
                (self.interludes.before_waiting)(self);
                self.tell(format!(
                    "everybody waits {} s for the time of a log",
                    self.logs.ahead_ms() / 1000
                ));
                self.jump(self.logs.ahead_ms());
            }
        }
    }

    /// Moves all clocks, and lets the nodes notice that their connections and leaders are stale.
    pub fn jump(&mut self, ms: u64) {
        self.copy_new_entries();
        self.deployment.machines.jump(ms);
        self.note_disruption(self.all_hosts(), self.uptime_ms());
        self.risk_fault(self.nemesis.rates.fault_chance);
        self.run_for(5 * SECOND_MS);
    }

    pub fn all_hosts(&self) -> Vec<Host> {
        self.deployment.nodes.iter().map(|node| node.host).collect()
    }

    pub fn pick<T>(&mut self, options: impl IntoIterator<Item = T>) -> Option<T> {
        Vec::from_iter(options).into_iter().choose(&mut self.choices)
    }

    pub fn chance(&mut self, probability: f64) -> bool {
        self.choices.random_bool(probability)
    }

    fn pick_or_stay(&mut self, options: Vec<usize>, last: Option<usize>) -> Option<usize> {
        let stays = self.chance(CHANCE_TO_STAY);
        last.filter(|last| stays && options.contains(last)).or_else(|| self.pick(options))
    }

    pub fn pick_chat(&mut self) -> Option<ChatNo> {
        self.last_chat = self.pick_or_stay(self.live_chats(), self.last_chat);
        self.last_chat
    }

    pub fn pick_group(&mut self) -> Option<ChatNo> {
        self.pick_chat().filter(|chat| self.model.chats[*chat].is_group)
    }

    /// Picks an active user for whom `fits` holds.
    pub fn pick_user(&mut self, fits: impl Fn(&Model, UserNo) -> bool) -> Option<UserNo> {
        let users = 0..self.model.users.len();
        let users =
            users.filter(|user| self.model.users[*user].is_active && fits(&self.model, *user));
        let user = self.pick_or_stay(users.collect(), self.last_user)?;
        self.last_user = Some(user);
        Some(user)
    }

    /// Picks a member other than the creator.
    pub fn pick_member(&mut self, chat: ChatNo) -> Option<UserNo> {
        self.pick_user(|model, user| model.chats[chat].members.contains(&user))
    }

    pub fn pick_member_or_creator(&mut self, chat: ChatNo) -> Option<UserNo> {
        self.pick_user(|m, user| {
            m.chats[chat].creator == user || m.chats[chat].members.contains(&user)
        })
    }

    pub fn pick_custodian(&mut self) -> Option<&'static str> {
        self.pick(self.custodians())
    }

    /// Picks a home for which `fits` holds. A single candidate uses up no choice.
    pub fn pick_home(&mut self, fits: impl Fn(&Home) -> bool) -> Option<&'static str> {
        let mut homes = self.homes();
        homes.retain(|home| fits(&self.model.homes[home]));
        if homes.len() > 1 { self.pick(homes) } else { homes.pop() }
    }

    pub fn pick_any_home(&mut self) -> &'static str {
        self.pick_home(|_| true).unwrap()
    }

    pub fn pick_host(&mut self) -> Option<Host> {
        let cluster = if self.chance(0.5) { self.pick_any_home() } else { self.pick_custodian()? };
        self.pick(self.deployment.hosts_of(cluster))
    }

    pub fn live_chats(&self) -> Vec<ChatNo> {
        (0..self.model.chats.len()).filter(|chat| self.model.chats[*chat].is_live).collect()
    }

    pub fn live_chats_at(&self, home: &str) -> Vec<ChatNo> {
        self.live_chats().into_iter().filter(|chat| self.home_of(*chat) == home).collect()
    }

    pub fn homes(&self) -> Vec<&'static str> {
        self.model.homes.keys().copied().collect()
    }

    /// Returns a home other than `home`, if the deployment has several.
    pub fn other_home(&self, home: &str) -> Option<&'static str> {
        self.homes().into_iter().find(|other| *other != home)
    }

    pub fn home_of(&self, chat: ChatNo) -> &'static str {
        self.model.chats[chat].home
    }

    /// Lists the custodians that have neither left nor been lost.
    pub fn custodians(&self) -> Vec<&'static str> {
        let all = FIRST_CUSTODIANS.into_iter().chain([SPARE]);
        all.filter(|name| !self.deployment.hosts_of(name).is_empty()).collect()
    }

    pub fn move_stage(&self) -> Option<MoveStage> {
        self.model.replacement.as_ref().map(|replacement| replacement.stage)
    }

    /// Makes `party` hostile, unless another party already is.
    pub fn turn_hostile(&mut self, party: &'static str) -> Option<()> {
        (*self.model.hostile.get_or_insert(party) == party).then_some(())
    }

    /// Returns a name that is new in this run, and is not a part of any other.
    pub fn new_name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}-{:04}", self.names)
    }

    pub fn name(&self, user: UserNo) -> String {
        self.model.users[user].name.clone()
    }

    pub fn chat_id(&self, chat: ChatNo) -> String {
        self.model.chats[chat].id.clone()
    }

    /// Adds a sentence to the story of the run.
    pub fn tell(&mut self, what: impl Display) {
        let (day, second) = ((now_ms() - START_MS) / DAY_MS, now_ms() % DAY_MS / 1000);
        let time = format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60);
        let line = format!("day {day:3} {time}  {what}");
        self.deployment.note(&line);
        self.deployment.machines.trace(line.as_bytes());
        self.story.push(line);
    }

    /// Tells what was tried and whether it failed. Returns `Some` if it succeeded.
    pub fn tell_result(&mut self, what: impl Display, reply: &Reply) -> Option<()> {
        match reply.is_done {
            true => self.tell(what),
            false => self.tell(format!("{what}, which fails: {:.100}", reply.last_line())),
        }
        reply.is_done.then_some(())
    }

    /// Reports `failure` as a lack of progress, unless the command succeeded.
    pub fn require_done(&mut self, failure: impl Display, reply: &Reply) -> Option<()> {
        if !reply.is_done {
            self.violate(Invariant::Progress, None, format!("{failure}: {}", reply.last_line()));
        }
        reply.is_done.then_some(())
    }

    /// Records a violation, with the unusual events of the chat or else of the whole deployment.
    ///
    /// It ends the run, unless the violation is a known failure after which the run can go on.
    pub fn violate(&mut self, invariant: Invariant, chat: Option<ChatNo>, what: impl Display) {
        let mut incidents =
            chat.map_or(&self.model.incidents, |chat| &self.model.chats[chat].incidents).clone();
        if self.nemesis.rotten.is_some() {
            incidents.insert("a node's data rotted");
        }
        let mut what = what.to_string();
        if !incidents.is_empty() {
            what +=
                &format!(" [earlier: {}]", Vec::from_iter(incidents.iter().copied()).join("; "));
        }
        self.note_entries_about(&what);
        self.tell(format!("VIOLATION of {invariant}: {what}"));
        let violation = Violation { invariant, what };
        let known = self.tolerated.iter().find(|known| known.matches(&violation));
        self.known.extend(known.map(|known| known.name.clone()));
        if known.is_none_or(|known| known.invariant.is_none()) {
            self.failure = known.is_none().then_some(violation);
            // Unlike a panic, this calls no hook.
            std::panic::resume_unwind(Box::new(()));
        }
    }
}
