//! Statements of the simulated next version, before and after the charter allows them.
#![cfg(debug_assertions)]

use super::chains::{World, of_chat, signer};
use super::charter::{accept, revision};
use super::*;
use quorate_authz::chain::{ChainId, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::CharterRevision;
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::migration::{MigrationStep, apply_command};
use quorate_core::version::{NEWEST_LEVEL, simulate_later};
use quorate_protocol::backup::HandedStatement;
use quorate_protocol::code::StatementCode;

const NEXT: u32 = NEWEST_LEVEL + 1;

fn at_next_level(plain: &Envelope) -> Envelope {
    let payload = format!(r#"{{"level":{NEXT},"payload":{}}}"#, plain.payload);
    let mut signed = Envelope { payload, signatures: Vec::new() };
    signed.add(SIGN_MEMBERSHIP, &DEPLOYMENT, &signer(1));
    signed
}

fn finalize(b: &mut Bench) {
    let step = MigrationStep { level: NEXT, rows_max: 100, bytes_max: 1 << 20 }.encode();
    apply_command(&b.machine, &mut b.kv, Position::default(), &step).unwrap();
}

fn raise_charter(b: &mut Bench) {
    // The revision lists only `ae`.
    tables::HOME.delete(&mut b.kv, home("zz")).unwrap();
    tables::HOME_ENTITY.delete(&mut b.kv, home("zz")).unwrap();
    assert_eq!(accept(b, CharterRevision { level: NEXT, ..revision(1) }), Effect::Done);
}

#[test]
fn a_statement_needs_its_level_in_the_charter_and_in_the_cluster() {
    simulate_later(1);
    for steps in [[finalize, raise_charter], [raise_charter, finalize]] {
        let mut w = World::new();
        let chat = w.chat();
        let statement = at_next_level(&w.add(chat));
        for step in steps {
            assert_eq!(w.vouches("ae", ChainId::Chat(chat), &statement), "level");
            for source in [Source::Client, Source::Vouched] {
                let effect = w.b.effect(of_chat(statement.clone(), source));
                assert_eq!(effect.into_acceptance().unwrap_err().code, StatementCode::Level);
            }
            let statements = vec![HandedStatement { statement: statement.clone(), keys: vec![] }];
            let keep = Command::KeepDeletions(KeepDeletions { home: home("ae"), statements });
            let proposal = Proposal::new(w.b.clock, vec![keep], &mut w.b.rng).encode();
            w.b.index += 1;
            let at = Position { term: 1, index: w.b.index };
            let reply = w.b.machine.apply(&mut w.b.kv, at, &proposal).unwrap();
            let effect = committed(at, &reply).unwrap().remove(0).into_value().effect;
            assert!(matches!(effect, Effect::Refused { .. }), "{effect:?}");
            step(&mut w.b);
        }
        assert_eq!(w.vouches("ae", ChainId::Chat(chat), &statement), "yes");
        let effect = w.b.effect(of_chat(statement, Source::Client));
        assert!(matches!(effect, Effect::Chained { number: 1, .. }), "{effect:?}");
    }
}

#[test]
fn no_revision_lowers_the_level() {
    let mut b = Bench::ready();
    raise_charter(&mut b);
    let effect = accept(&mut b, revision(2));
    assert!(format!("{effect:?}").contains("lowers the feature level"), "{effect:?}");
    assert_eq!(accept(&mut b, CharterRevision { level: NEXT, ..revision(2) }), Effect::Done);
}
