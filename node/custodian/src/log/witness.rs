//! A custodian as a witness: it records the newest head of another custodian's
//! log, and then cosigns it (C2SP tlog-witness).
//!
//! ```text
//!  peer plane: another custodian's leader ─┐
//!  audit plane: POST /add-checkpoint ──────┴▶ add_checkpoint ─▶ the log's signature ─▶ Witness, committed ─▶ cosignature
//! ```
//!
//! The decision is the engine's, on replicated rows: neither a restart nor a
//! change of leader makes a witness forget what it cosigned.

use crate::Custodian;
use crate::consensus::internal::{Ask, Told, ask};
use crate::consensus::{SubmitError, view};
use quorate_core::types::CustodianId;
use quorate_core::types::kv::KvError;
use quorate_custody::{Command, Effect, Witness};
use quorate_log::publish::{
    Checkpoint, Note, SeenHead, Submission, WitnessRefusal, decide_checkpoint, witness_name,
};

/// A head that was recorded so lately is cosigned again without recording it anew, in seconds.
const FRESH_S: u64 = 60;

/// What a submitted checkpoint led to: signature lines, or why there are none.
pub(crate) type Cosignature = Result<String, WitnessRefusal>;

impl Custodian {
    /// Cosigns another log's checkpoint if it continues what was cosigned before, whoever brought the request.
    pub(crate) async fn add_checkpoint(&self, body: &[u8]) -> Result<Cosignature, SubmitError> {
        let (log, asked, new) = match self.read_submission(body) {
            Ok(read) => read,
            Err(why) => return Ok(Err(why)),
        };
        let lead = self.0.consensus.lead();
        if !lead.is_leader {
            let leader = lead.leader;
            return Err(SubmitError::NotLeader { leader });
        }
        // One that was rolled back does not know any more what it cosigned.
        if let Some(why) = self.log_in_doubt() {
            return Err(SubmitError::Busy(why));
        }
        let seen = view(&*self.0.consensus, |kv| quorate_custody::witnessed(kv, &log));
        let seen = seen.map_err(|e| SubmitError::Busy(e.0))?.map(|r| r.head);
        // What would be refused costs no commit; what counts is decided there.
        if let Err(why) = decide_checkpoint(seen.as_ref(), asked.old, &asked.proof, &new) {
            return Ok(Err(why));
        }
        let fresh = |s: &SeenHead| s.size == new.size && s.time_s + FRESH_S > self.now() / 1000;
        if let Some(seen) = seen.filter(fresh) {
            return self.cosignature(&seen, &asked.note);
        }
        let command = Command::Witness(Witness {
            log,
            old: asked.old,
            proof: asked.proof,
            note: asked.note.to_string(),
        });
        match self.submit(command).await?.into_value().effect {
            Effect::Witnessed(head) => self.cosignature(&head, &asked.note),
            Effect::NotWitnessed(why) => Ok(Err(why)),
            other => Err(SubmitError::Invalid(format!("answered by {other:?}"))),
        }
    }

    /// The same, on whichever node of this cluster the request came.
    pub(crate) async fn add_checkpoint_anywhere(
        &self,
        body: Vec<u8>,
    ) -> Result<Cosignature, SubmitError> {
        match self.add_checkpoint(&body).await {
            Err(SubmitError::NotLeader { leader: Some(leader) }) => {
                let what = Ask::AddCheckpoint { body: body.into() };
                match ask(&*self.0.peers, leader, &what).await {
                    Ok(Told::Cosigned { answer }) => Ok(answer),
                    Ok(_) => Err(SubmitError::Busy("the leader answered another thing".into())),
                    Err(why) => Err(SubmitError::Busy(why)),
                }
            }
            answer => answer,
        }
    }

    /// Whose log it is of, and the request with that log's signatures alone.
    fn read_submission(
        &self,
        body: &[u8],
    ) -> Result<(CustodianId, Submission, Checkpoint), WitnessRefusal> {
        let form = |e: &dyn std::fmt::Display| WitnessRefusal::Form(e.to_string());
        let mut asked = Submission::parse(body)?;
        let new = Checkpoint::parse(asked.note.text()).map_err(|e| form(&e))?;
        let others = self.0.neighbours.custodians();
        let of = others.iter().find(|n| n.log.name().as_str() == new.origin);
        let of = of.ok_or(WitnessRefusal::UnknownLog)?;
        match asked.note.verify(std::slice::from_ref(&of.log)) {
            Ok(signed) if !signed.is_empty() => {}
            _ => return Err(WitnessRefusal::Signature),
        }
        let mut note = Note::unsigned(asked.note.text().to_owned()).map_err(|e| form(&e))?;
        let own = asked.note.signatures().iter();
        for line in own.filter(|l| l.is_of(&of.log)) {
            note.add(line.clone()).map_err(|e| form(&e))?;
        }
        asked.note = note;
        Ok((of.id.clone(), asked, new))
    }

    fn cosignature(&self, head: &SeenHead, note: &Note) -> Result<Cosignature, SubmitError> {
        let place = &self.0.place;
        let name = witness_name(&place.deployment, &place.custodian);
        let line = head.cosign(note, &name, &self.0.signing.witness);
        let line = line.ok_or_else(|| SubmitError::Invalid("another head was recorded".into()))?;
        Ok(Ok(line.to_string()))
    }

    /// The newest checkpoint of a custodian's log that was recorded here, as it signed it.
    pub(crate) fn seen_of(&self, log: &str) -> Result<Option<String>, KvError> {
        let Ok(log) = CustodianId::new(log) else {
            return Ok(None);
        };
        let row = view(&*self.0.consensus, |kv| quorate_custody::witnessed(kv, &log));
        let note = row?.map(|row| row.note);
        Ok(note.filter(|note| !note.is_empty()))
    }
}
