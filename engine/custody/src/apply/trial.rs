//! Runs a command without storing its changes.
//!
//! A voucher must reflect every refusal of `apply`, so it comes from the same code.

use super::{Custody, Run};
use crate::command::reply::Effect;
use crate::command::{ChainPosition, Chained, Command, HomeCluster, Stamped};
use crate::state::accounts::other_home;
use crate::state::chains::chain_tip;
use crate::state::storage::MeteredKv;
use quorate_authz::budget::has_statement_budget;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::IdentityRefusal;
use quorate_authz::membership::ChatPayload;
use quorate_core::types::WallMs;
use quorate_core::types::kv::{Kv, KvError, KvRead, Row};
use quorate_log::{EntryRandomness, Log};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::StatementRefused;

/// Drops the writes that a transaction passes on at its end.
struct Unwritten<'a>(&'a dyn KvRead);

impl KvRead for Unwritten<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.0.get(key)
    }
    fn scan(&self, from: &[u8], to: &[u8], limit: usize, back: bool) -> Result<Vec<Row>, KvError> {
        self.0.scan(from, to, limit, back)
    }
}

impl Kv for Unwritten<'_> {
    fn put(&mut self, _: &[u8], _: &[u8]) -> Result<(), KvError> {
        Ok(())
    }
    fn delete(&mut self, _: &[u8]) -> Result<(), KvError> {
        Ok(())
    }
}

impl Custody {
    /// Runs `step` in a transaction that is never stored.
    pub(super) fn try_step(
        &self,
        kv: &dyn KvRead,
        clock_ms: WallMs,
        step: &dyn Fn(&mut Run<'_>) -> Result<Effect, KvError>,
    ) -> Result<Effect, KvError> {
        let mut store = Unwritten(kv);
        let mut metered = MeteredKv::new(&mut store);
        let mut run = Run::new(self, &mut metered, Log::load(kv)?, clock_ms);
        let result = step(&mut run);
        let ended = run.kv.kv.end(result)?;
        Ok(ended.unwrap_or_else(|e| Effect::Refused { reason: e.to_string(), code: None }))
    }

    /// Returns the effect that a command would have in a proposal with `clock_ms`.
    pub fn dry_run(
        &self,
        kv: &dyn KvRead,
        clock_ms: WallMs,
        caller: Option<&HomeCluster>,
        command: &Command,
    ) -> Result<Effect, KvError> {
        let randomness = EntryRandomness { blinding: [0; 16], salt_seed: [0; 32] };
        let stamped = Stamped { randomness, command: command.clone(), caller: caller.cloned() };
        self.try_step(kv, clock_ms, &|run| Ok(run.one(&stamped, command.within_limits())?.effect))
    }

    /// Decides whether to vouch. A statement that is in force here gets the code `AlreadyApplied`.
    pub fn would_accept(
        &self,
        kv: &dyn KvRead,
        clock_ms: WallMs,
        caller: &HomeCluster,
        chain: &ChainId,
        statement: &Envelope,
    ) -> Result<Result<(), StatementRefused>, KvError> {
        let refuse =
            |code, why: &str| Ok(Err(StatementRefused { code, reason: why.into(), have: None }));
        let Some(at) = ChainPosition::within(chain, statement) else {
            return refuse(StatementCode::Malformed, "it is not a statement of this chain");
        };
        let is_chat = matches!(chain, ChainId::Chat(_));
        let command = Chained::by_client(statement.clone()).into_command(chain);
        // Anybody can make a home ask, so an account's home is checked only after the signers.
        match self.dry_run(kv, clock_ms, is_chat.then_some(caller), &command)?.into_acceptance() {
            Ok(true) => {}
            Ok(false) => return refuse(StatementCode::AlreadyApplied, "it is in force already"),
            Err(why) => return Ok(Err(why)),
        }
        if !is_chat {
            let tip = chain_tip(kv, chain)?.map(|tip| tip.hash);
            let outdated =
                (at.previous.is_some() && at.previous != tip).then_some(IdentityRefusal::Outdated);
            let why = other_home(kv, &caller.home, statement)?.or(outdated);
            return Ok(why.map_or(Ok(()), |why| Err(StatementRefused::from(&why))));
        }
        // The budget's reserve is for statements that other custodians have vouched for.
        if let Ok(ChatPayload::Statement(s)) = statement.read("chat statement")
            && s.is_charged()
            && !has_statement_budget(kv, s.account, Log::load(kv)?.time_for(clock_ms))?
        {
            return refuse(StatementCode::Budget, "the account's statement budget is exhausted");
        }
        Ok(Ok(()))
    }
}
