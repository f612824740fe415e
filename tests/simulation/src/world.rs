//! The state of one run, and the helpers that its actions share.

use crate::deployment::{CLIENT, DAY_MS, DIR, Deployment, FIRST_CUSTODIANS, Reply, SPARE};
use crate::machine::{Host, START_MS, now_ms};
use crate::model::{ChatNo, Home, Model, MoveStage, UserNo};
use crate::violation::{Invariant, Violation};
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::fmt::Display;

/// How often an action stays with the chat or user of the one before. Many faults need such a row.
const CHANCE_TO_STAY: f64 = 0.6;

pub struct World {
    pub deployment: Deployment,
    pub model: Model,
    /// What the present step has done, in words.
    pub story: Vec<String>,
    pub violations: Vec<Violation>,
    /// Makes the present step's choices, so that they survive the removal of other steps.
    choices: ChaCha8Rng,
    last_chat: Option<ChatNo>,
    last_user: Option<UserNo>,
    names: u32,
}

impl World {
    pub fn new(deployment: Deployment, homes: &[&'static str]) -> Self {
        let (story, violations, last_chat, last_user) = Default::default();
        let homes = homes.iter().map(|home| (*home, Home::default())).collect();
        let model = Model { homes, ..Model::default() };
        let choices = ChaCha8Rng::seed_from_u64(0);
        Self { deployment, model, story, violations, choices, last_chat, last_user, names: 0 }
    }

    pub fn begin_step(&mut self, choice: u32) {
        self.choices = ChaCha8Rng::seed_from_u64(choice.into());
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

    /// Runs a command as an operator, officer, authority or auditor.
    pub fn quorate(&mut self, line: impl Display) -> Reply {
        self.deployment.quorate_at(CLIENT, &line.to_string())
    }

    /// Runs a command that concerns one home.
    pub fn at_home(&mut self, home: &str, line: impl Display) -> Reply {
        self.quorate(format!("--home {home} {line}"))
    }

    /// Runs a command in a company's own directory.
    pub fn as_company(&mut self, company: &str, line: impl Display) -> Reply {
        self.quorate(format!("--deployment {DIR}/{company} {line}"))
    }

    pub fn as_user(&mut self, user: UserNo, line: impl Display) -> Reply {
        self.quorate(format!("--keystore {} {line}", self.model.users[user].keystore))
    }

    /// Has two officers of `custodian` sign a proposal.
    pub fn decide(&mut self, custodian: &str, action: impl Display) -> Reply {
        self.quorate(format!("officer propose {custodian} --reason simulation {action}"))
    }

    /// Repeats a command that must succeed in the end, as a person would.
    pub fn insist(&mut self, mut command: impl FnMut(&mut Self) -> Reply) -> Reply {
        for pause_ms in [2_000, 10_000, 60_000] {
            let reply = command(self);
            if reply.is_done {
                return reply;
            }
            self.deployment.run_for(pause_ms);
        }
        command(self)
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
    pub fn violate(&mut self, invariant: Invariant, chat: Option<ChatNo>, what: impl Display) {
        let incidents =
            chat.map_or(&self.model.incidents, |chat| &self.model.chats[chat].incidents);
        let mut what = what.to_string();
        if !incidents.is_empty() {
            what +=
                &format!(" [earlier: {}]", Vec::from_iter(incidents.iter().copied()).join("; "));
        }
        self.tell(format!("VIOLATION of {invariant}: {what}"));
        self.violations.push(Violation { invariant, what });
    }
}
