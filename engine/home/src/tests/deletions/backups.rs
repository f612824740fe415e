//! Deletions wait for backups, and a restore follows only what enough custodians report.

use super::scene::Scene;
use crate::REKEY_WAIT_MS_MAX;
use crate::backup::compare::{
    Answers, Comparison, ForeignKeys, first_deletion, known_chats, next_chats, next_deletions,
    page_of_chats, restored_chats,
};
use crate::backup::{compared_until, losses, parts, restore_row};
use crate::command::{BackupStep, Command, DeletionStep, Reply, RestoreStep};
use crate::deletion::hand_over::recent_deletions;
use crate::deletion::holds::stored_object;
use crate::deletion::read::retired_ids;
use crate::deletion::rows::DeletionId;
use crate::objects::ObjectRef;
use crate::rows::{ClearedRow, Incarnation, ShardPhase, table};
use crate::tests::fixtures::*;
use quorate_authz::deletion::DeletionScope::{Anyone, Chat, Clear, Former, Me, Own, Rekey};
use quorate_authz::deletion::{Deletion, MandateRefusal};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatKind;
use quorate_core::types::kv::{KvRead, MemKv};
use quorate_core::types::table::Progress;
use quorate_core::types::{ChatId, EpochNo, KeyId, PROFILE_EPOCH};
use quorate_protocol::api::{DeletionLevel, KeyStage};
use quorate_protocol::backup::{ChatLoss, ChunkName, HeldChats, IndexPage, Inventory, ShareState};
use quorate_protocol::binary::Binary;
use quorate_protocol::erasure::{EraseOutcome, KeptReason};
use quorate_protocol::takeover::ClusterToken;
use std::collections::BTreeSet;

fn backed_up() -> Scene {
    let mut s = Scene::dialogue();
    s.write(1, "goes");
    s.write(2, "stays");
    s.apply(Command::Backup(BackupStep::Begun { at_ms: 1 }));
    s
}

pub(super) fn restore(s: &mut Scene, step: RestoreStep) -> Reply {
    s.apply(Command::Backup(BackupStep::Restore(1, step)))
}

fn pages(kv: &dyn KvRead) -> Vec<IndexPage> {
    let after = |key: &[u8]| Some(parts::index(kv, key).unwrap()).filter(|page| !page.is_empty());
    std::iter::successors(after(&[]), |page| after(&page.last()?.last_key.0)).collect()
}

/// Loads the parts of `kv`, each twice.
fn load(s: &mut Scene, kv: &dyn KvRead) {
    let (first, mut after) = (restore_row(&s.shard.kv).unwrap().unwrap().parts, Vec::new());
    for (number, info) in (first..).zip(pages(kv).concat()) {
        let step = RestoreStep::Part { number, rows: Ok(Binary(parts::part(kv, &after).unwrap())) };
        assert_eq!([restore(s, step.clone()), restore(s, step)], [Reply::Done, Reply::Done]);
        after = info.last_key.0;
    }
}

/// Replaces the shard by a new one that has loaded its rows.
pub(super) fn reload(s: &mut Scene) {
    let old = std::mem::replace(&mut s.shard, Shard::new(MARGINS)).kv;
    assert_eq!(restore(s, RestoreStep::Begin), Reply::Done);
    load(s, &old);
    assert!(matches!(s.apply(Command::Sweep), Reply::Invalid { .. }));
}

#[test]
fn an_old_key_waits_for_a_backup_with_the_switch_but_at_most_a_day() {
    let mut s = backed_up();
    let id = s.delete(1, Anyone, &[1]);
    while s.work_on_keys() {}
    let index = s.shard.index;
    s.finish();
    assert_eq!(s.old_keys(&id)[0].stage, KeyStage::AwaitingBackup);
    let is_erased_after = |s: &Scene, ms, command| {
        let mut s = s.clone();
        s.now += ms;
        s.apply(command);
        s.apply(Command::Backup(BackupStep::EndWaits));
        s.erase_one()
    };
    let completed =
        |at_ms, index| Command::Backup(BackupStep::Completed { begun_ms: at_ms, at_ms, index });
    assert!(is_erased_after(&s, 0, completed(1, index)));
    assert!(!is_erased_after(&s, 0, completed(1, index - 1)));
    assert!(!is_erased_after(&s, 0, completed(2, index)));
    assert!(is_erased_after(&s, REKEY_WAIT_MS_MAX, Command::Sweep));
    assert!(!is_erased_after(&s, REKEY_WAIT_MS_MAX - 1, Command::Sweep));
    reload(&mut s);
    assert!(is_erased_after(&s, 0, Command::Backup(BackupStep::Restore(1, RestoreStep::Finish))));
}

#[test]
#[cfg(debug_assertions)]
fn a_shard_serves_and_its_backup_restores_after_each_step_of_a_migration() {
    use quorate_core::migration::{MigrationStep, apply_command};
    use quorate_core::version::{NEWEST_LEVEL, simulate_later};

    // Other tests stay at the old level, where the next version writes the same rows.
    simulate_later(1);
    let step = |s: &mut Scene| {
        let step = MigrationStep { level: NEWEST_LEVEL + 1, rows_max: 1, bytes_max: 1 };
        let machine = crate::apply::HomeMachine;
        apply_command(&machine, &mut s.shard.kv, Default::default(), &step.encode()).unwrap();
        Progress::read(&s.shard.kv).unwrap().has_reached(step.level)
    };
    let versions = |s: &Scene| {
        let records = table::RECORD.all().raw(&s.shard.kv, 99).unwrap();
        Vec::from_iter(records.iter().map(|(_, value)| value[0]))
    };
    let mut s = backed_up();
    let (texts, count) = (s.texts(1), versions(&s).len());
    for done in 0..=count {
        assert_eq!(versions(&s), [vec![2; done], vec![1; count - done]].concat());
        assert_eq!(s.texts(1), texts);

        let mut restored = s.clone();
        restored.shard = Shard::new(MARGINS);
        assert!(step(&mut restored));
        assert_eq!(restore(&mut restored, RestoreStep::Begin), Reply::Done);
        load(&mut restored, &s.shard.kv);
        assert_eq!(restore(&mut restored, RestoreStep::Finish), Reply::Done);
        assert_eq!((versions(&restored), restored.texts(1)), (vec![2; count], texts.clone()));
        assert_eq!(Progress::read(&restored.shard.kv).unwrap().rows, 0);

        let mut changed = s.clone();
        changed.write(1, "new");
        changed.delete(1, Anyone, &[1]);
        changed.finish();
        while !step(&mut changed) {}
        assert_eq!(versions(&changed), vec![2; count]);
        assert!(changed.texts(1).ends_with(&["stays".into(), "new".into()]));

        s.crash();
        assert_eq!(step(&mut s), done + 1 >= count);
    }
}

#[test]
fn a_deleted_chat_waits_for_no_backup() {
    let mut s = backed_up();
    let id = s.delete(1, Chat, &[]);
    s.finish();
    assert_eq!(s.level(&id), DeletionLevel::Purged);
}

#[test]
fn a_restore_compares_all_chats_again_if_another_cluster_served_meanwhile() {
    let mut s = backed_up();
    reload(&mut s);
    let chat = s.chat;
    for (won, cursor) in [(1, Some(chat)), (2, Some(chat)), (4, None)] {
        restore(&mut s, RestoreStep::Compared(chat));
        let incarnation = Incarnation { token: None, claimed: won, won };
        s.apply(Command::Backup(BackupStep::Incarnation(incarnation)));
        assert_eq!(compared_until(&s.shard.kv).unwrap(), cursor, "after takeover {won}");
    }
}

#[test]
fn only_a_blocking_set_changes_a_restored_chat() {
    let compare = |by: &[&str], state, drops_changed| {
        let mut s = backed_up();
        assert!(matches!(restore(&mut s, RestoreStep::Begin), Reply::Invalid { .. }));
        reload(&mut s);
        let usual =
            Inventory { keys: vec![ShareState::Held; 2], holds_any: true, ..Inventory::default() };
        let recent = vec![(0, KeyId([98; 16])), (5, KeyId([99; 16]))];
        let changed = Inventory { keys: vec![state, ShareState::Held], recent, ..usual.clone() };
        let others = policy().custodians().into_iter().map(|c| (c, usual.clone()));
        let answers = others.chain(by.iter().map(|c| (id(c), changed.clone()))).collect();
        let comparison = Comparison::new(&s.shard.kv, s.chat, 1, drops_changed).unwrap();
        let steps = comparison.decide(&s.shard.kv, (DEPLOYMENT, &policy()), &answers).unwrap();
        for step in steps.iter().chain(&steps).chain([&RestoreStep::Finish]) {
            assert_eq!(restore(&mut s, step.clone()), Reply::Done);
        }
        s.write(1, "new");
        let (_, loss) = losses(&s.shard.kv, None).unwrap().pop().unwrap_or_default();
        let counts =
            [loss.destroyed, loss.reverted_epochs, loss.unconfirmed_epochs, loss.later_epochs];
        (s.texts(1).len(), s.row().open.unwrap().epoch, counts)
    };
    let three = ["br", "ch", "is"];
    assert_eq!(compare(&three[..2], ShareState::Destroyed, true), (4, 1, [0, 0, 0, 0]));
    assert_eq!(compare(&three, ShareState::Destroyed, false), (2, 6, [2, 0, 0, 1]));
    assert_eq!(compare(&three, ShareState::Unknown, false), (4, 6, [0, 1, 1, 1]));
    assert_eq!(compare(&three, ShareState::Held, false), (4, 6, [0, 1, 0, 1]));
    assert_eq!(compare(&three, ShareState::Held, true), (2, 6, [2, 0, 0, 1]));
}

/// Backs up, runs `later`, loses the home, and restores it with the statements that it handed over.
fn restored_after(later: impl Fn(&mut Scene)) -> (Scene, Vec<Envelope>) {
    let mut s = backed_up();
    let mut backup = s.clone();
    s.write(1, "not in the backup");
    later(&mut s);
    let statements = recent_deletions(&s.shard.kv, &mut Vec::new()).unwrap();
    backup.now = s.now;
    finish_restore(&mut backup, &statements);
    (backup, statements)
}

pub(super) fn finish_restore(s: &mut Scene, statements: &[Envelope]) {
    reload(s);
    let deletions = RestoreStep::Deletions(statements.to_vec());
    let prepare = RestoreStep::PrepareChat {
        chat: s.chat,
        orphans: vec![(0, KeyId([98; 16]))],
        unconfirmed_epochs: 0,
    };
    for step in [deletions.clone(), deletions, prepare, RestoreStep::Finish] {
        assert_eq!(restore(s, step), Reply::Done);
    }
}

/// Applies the command of a forced recovery, and returns the time from which changes are lost.
fn recover(s: &mut Scene) -> u64 {
    let now = std::mem::take(&mut s.now);
    assert_eq!(s.apply(Command::Backup(BackupStep::Recovered)), Reply::Done);
    s.now = now;
    restore_row(&s.shard.kv).unwrap().unwrap().backup_ms
}

fn phase(s: &Scene) -> ShardPhase {
    crate::read::meta(&s.shard.kv).unwrap().backup.phase
}

#[test]
fn only_the_first_founder_decides_and_only_a_finish_opens_a_closed_shard() {
    let found = |s: &mut Scene, awaits_restore| {
        s.apply(Command::Backup(BackupStep::Found { awaits_restore }));
        phase(s)
    };
    for (first, expected) in [(false, ShardPhase::Open), (true, ShardPhase::AwaitsRestore)] {
        let mut s = Scene::dialogue();
        s.shard = Shard::new(MARGINS);
        assert_eq!(phase(&s), ShardPhase::Forming);
        assert_eq!([found(&mut s, first), found(&mut s, !first)], [expected; 2]);
    }
    let (mut restored, mut recovered) = (backed_up(), backed_up());
    found(&mut restored, false);
    reload(&mut restored);
    restore(&mut restored, RestoreStep::Compared(HeldChats::END));
    assert_eq!(recover(&mut restored), 1);
    assert_eq!(compared_until(&restored.shard.kv).unwrap(), None);
    recover(&mut recovered);
    assert_eq!(found(&mut restored, false), ShardPhase::Restoring);
    assert_eq!(found(&mut recovered, false), ShardPhase::Recovered);
}

#[test]
fn each_recovery_closes_the_shard_drops_its_token_and_repeats_the_lost_deletions() {
    let mut s = Scene::dialogue();
    for text in ["edited", "deleted", "stays"] {
        s.write(1, text);
    }
    for (won, what, message, edited) in [(1, Former, 1, 1), (2, Own, 2, 0)] {
        let token = Some(ClusterToken([1; 32]));
        s.now += 1;
        s.apply(Command::Backup(BackupStep::Incarnation(Incarnation { token, claimed: won, won })));
        let (mut lost, last_ms) = (s.clone(), s.now);
        lost.now += 10;
        let statement = lost.statement(1, what, &[message]).sign(&signer(1)).unwrap();
        s.now = lost.now + 10;

        assert_eq!(recover(&mut s), last_ms);
        assert_eq!(Incarnation::read(&s.shard.kv).unwrap(), Incarnation::default());
        assert!(s.submit(&s.statement(1, Own, &[3]), false).is_err());
        // Another shard is further behind. Neither a later time nor a second recovery changes that.
        let step = |step| Command::Backup(BackupStep::Restore(last_ms - 1, step));
        s.apply(step(RestoreStep::Begin));
        s.apply(Command::Backup(BackupStep::Restore(last_ms, RestoreStep::Begin)));
        assert_eq!(recover(&mut s), last_ms - 1);
        let part = RestoreStep::Part { number: 0, rows: Err(Vec::new()) };
        assert!(matches!(s.apply(step(part)), Reply::Invalid { .. }));

        s.apply(step(RestoreStep::Deletions(vec![statement])));
        assert_eq!(phase(&s), ShardPhase::Recovered);
        s.apply(step(RestoreStep::Finish));
        let state = crate::read::meta(&s.shard.kv).unwrap().backup;
        assert_eq!((state.phase, state.restored_ms), (ShardPhase::Open, s.now));
        assert_eq!(state.begun_ms, None, "deletions wait for no backup");
        assert_eq!(loss_of(&s).edited_messages, edited, "the report is from this recovery");
    }
    assert_eq!(s.texts(1)[1..], ["stays"]);
}

fn loss_of(s: &Scene) -> ChatLoss {
    losses(&s.shard.kv, None).unwrap().pop().unwrap_or_default().1
}

#[test]
fn a_restore_repeats_each_kind_of_deletion_and_replaces_the_key() {
    let check = |later: &dyn Fn(&mut Scene), left: &[&str], loss: ChatLoss| {
        let (mut s, _) = restored_after(later);
        assert_eq!(
            (&s.texts(1)[1..], loss_of(&s)),
            (&Vec::from_iter(left.iter().map(|t| t.to_string()))[..], loss)
        );
        s.apply(Command::Backup(BackupStep::Disable));
        s.end_pending();
        s.now += crate::limits::COLLECTION_MS_MAX;
        s.finish();
        assert_eq!(s.exposed().contains("goes"), left.contains(&"goes"));
    };
    let none = ChatLoss::default;
    check(&|_| (), &["goes", "stays"], ChatLoss { reverted_epochs: 1, ..none() });
    check(&|s| _ = s.delete(1, Own, &[3]), &["goes", "stays"], none());
    check(&|s| _ = s.delete(1, Own, &[1, 3]), &["stays"], none());
    check(&|s| _ = s.delete(2, Anyone, &[1]), &["stays"], none());
    let hide_for_both = |s: &mut Scene| {
        _ = [1, 2].map(|by| s.delete(by, Me, &[1, 3]));
        s.delete(2, Rekey, &[]);
    };
    check(&hide_for_both, &["stays"], none());
    check(&|s| _ = s.delete(1, Clear, &[]), &[], none());
    let edit = |id| {
        move |s: &mut Scene| _ = s.edit(&s.statement(1, Former, &[id]), (id, 0), "new").unwrap()
    };
    check(&edit(1), &["stays"], ChatLoss { edited_messages: 1, ..none() });
    check(
        &edit(0),
        &["goes", "stays"],
        ChatLoss { profile_outdated: true, reverted_epochs: 1, ..none() },
    );

    let (s, _) = restored_after(|s| _ = s.delete(1, Me, &[1]));
    assert_eq!((s.texts(1).len(), s.texts(2).len()), (2, 3));
    let (mut s, _) = restored_after(|s| _ = s.delete(1, Chat, &[]));
    assert!(s.texts(1).is_empty());
    s.end_pending();
    assert_eq!(crate::read::chat(&s.shard.kv, &s.chat), Ok(None));
}

#[test]
fn a_chat_that_was_empty_in_the_backup_keeps_new_messages_after_a_lost_clear_and_rename() {
    let mut s = Scene::with_profile_only(ChatKind::Group);
    let (chat, mut lost) = (s.chat, s.clone());
    lost.write(1, "not in the backup");
    lost.delete(1, Clear, &[]);
    let statements = recent_deletions(&lost.shard.kv, &mut Vec::new()).unwrap();
    let orphans = vec![(PROFILE_EPOCH, KeyId([98; 16]))];
    let prepare = RestoreStep::PrepareChat { chat, orphans, unconfirmed_epochs: 0 };
    reload(&mut s);
    for step in [RestoreStep::Deletions(statements), prepare, RestoreStep::Finish] {
        assert_eq!(restore(&mut s, step), Reply::Done);
    }
    let [goes, _] = ["goes", "stays"].map(|text| s.write(1, text));
    s.delete(1, Anyone, &[goes]);
    s.finish();
    assert_eq!(s.texts(1), ["profile", "stays"]);
}

#[test]
fn a_restore_repeats_no_statement_that_an_honest_home_would_have_refused() {
    for (what, epoch) in [(Own, 0), (Former, 0), (Anyone, 1)] {
        let mut s = backed_up();
        let d = Deletion { epochs: vec![(epoch, 1)], ..s.statement(2, what, &[1]) };
        finish_restore(&mut s, &[d.sign(&signer(2)).unwrap()]);
        assert_eq!(s.texts(1)[1..], ["goes", "stays"], "{what:?}");
    }
}

#[test]
fn a_second_restore_leaves_alone_what_the_first_lost_home_did() {
    for (what, messages) in [(Own, &[3][..]), (Me, &[3]), (Clear, &[])] {
        let (mut lost, mut s) = (backed_up(), backed_up());
        lost.write(1, "not in the backup");
        lost.delete(1, what, messages);
        let statements = recent_deletions(&lost.shard.kv, &mut Vec::new()).unwrap();
        let orphan = KeyId((u128::from(lost.now) << 80).to_be_bytes());
        // The first restore does not get the statement.
        s.now = lost.now + 1;
        finish_restore(&mut s, &[]);
        assert_eq!(s.write(1, "new"), 3);
        finish_restore(&mut s, &statements);
        assert_eq!(s.texts(1)[1..], ["goes", "stays", "new"]);

        let keys = vec![ShareState::Held; 3];
        let held =
            Inventory { keys, recent: vec![(0, orphan)], holds_any: true, statements: vec![] };
        let answers = policy().custodians().into_iter().map(|c| (c, held.clone())).collect();
        let comparison = Comparison::new(&s.shard.kv, s.chat, 1, true).unwrap();
        let steps = comparison.decide(&s.shard.kv, (DEPLOYMENT, &policy()), &answers).unwrap();
        assert!(
            matches!(&steps[..], [RestoreStep::PrepareChat { orphans, .. }] if orphans.is_empty())
        );
    }
}

#[test]
fn a_deletion_of_another_cluster_hits_only_the_messages_that_both_have() {
    let range = |s: &Scene| Deletion { range: Some((1, 3)), ..s.statement(1, Me, &[]) };
    type Sign<'a> = &'a dyn Fn(&Scene) -> Deletion;
    let kinds: [(&str, Sign<'_>, &[&str]); 6] = [
        ("own", &|s| s.statement(1, Own, &[1, 3]), &["stays", "skipped"]),
        ("anyone", &|s| s.statement(2, Anyone, &[1, 3]), &["stays", "skipped"]),
        (
            "pending",
            &|s| Deletion { pending: true, ..s.statement(2, Anyone, &[1, 3]) },
            &["stays", "skipped"],
        ),
        ("me", &|s| s.statement(1, Me, &[1, 3]), &["stays", "skipped"]),
        ("range", &|s| s.planned(range(s)), &["skipped"]),
        ("edit", &|s| s.statement(1, Former, &[3]), &["goes", "stays", "skipped"]),
    ];
    for ((kind, sign, left), author) in kinds.iter().flat_map(|kind| [(kind, 1), (kind, 2)]) {
        let (mut skipped, mut other) = (backed_up(), backed_up());
        skipped.write(author, "skipped");
        finish_restore(&mut other, &[]);
        assert_eq!(other.write(1, "same id"), 3);
        let d = sign(&other);
        let by = if d.account == account(1) { 1 } else { 2 };
        // Custodians do not see which epoch has which message.
        let statement = Deletion { epochs: vec![(0, 1)], ..d }.sign(&signer(by)).unwrap();
        skipped.now = other.now + 1;
        finish_restore(&mut skipped, &[statement]);
        assert_eq!(&skipped.texts(1)[1..], *left, "{kind}, written by {author}");
    }
}

#[test]
fn a_restored_home_refuses_a_statement_that_does_not_name_its_restores() {
    let mut s = backed_up();
    finish_restore(&mut s, &[]);
    let d = s.statement(1, Own, &[1]);
    let unnamed = Deletion { restores: Default::default(), ..d.clone() };
    assert_eq!(s.submit(&unnamed, false), Err("epochs".into()));
    s.submit(&d, false).unwrap();
}

#[test]
fn a_restore_under_a_time_that_was_ahead_blocks_no_deletion_after_its_correction() {
    let mut s = backed_up();
    s.now += 8 * 3_600_000;
    finish_restore(&mut s, &[]);
    s.now -= 7 * 3_600_000;
    s.apply(Command::SetTimeBack);
    s.submit(&s.statement(1, Own, &[1]), false).unwrap();
}

#[test]
fn a_restored_home_refuses_statements_that_the_next_restore_would_ignore() {
    let mut s = backed_up();
    let signed_early = s.statement(1, Own, &[1]);
    s.now += 1;
    finish_restore(&mut s, &[]);
    assert!(s.submit(&signed_early, false).is_err());
    s.delete(1, Own, &[1]);
}

#[test]
fn liars_cannot_add_or_hide_deletions_in_any_page() {
    let mut s = backed_up();
    let mut signed = Vec::new();
    for _ in 0..270 {
        s.now += 1;
        signed.push(s.statement(1, Own, &[1]).sign(&signer(1)).unwrap());
    }
    let (invented, real) = signed.split_at(140);
    let (mut found, mut next) = (Vec::new(), Some(first_deletion(1)));
    while let Some(after) = next {
        let page = |all: &[Envelope]| {
            let at = |one: &Envelope| one.read::<Deletion>("").unwrap().at_ms;
            Vec::from_iter(all.iter().filter(|one| at(one) > after.at_ms).take(64).cloned())
        };
        let honest = policy().custodians().into_iter().map(|c| (c, page(real)));
        let answers =
            Answers::from_iter(honest.chain([(id("br"), page(invented)), (id("ch"), vec![])]));
        let page = next_deletions(&policy(), (s.chat, after), &answers, &Answers::new());
        assert!(!page.is_undecided, "everybody has answered");
        found.extend(page.agreed);
        next = page.next;
    }
    assert!(found == real);
}

#[test]
fn a_restore_never_takes_a_retry_for_a_new_deletion() {
    for (what, ids) in [(Clear, &[][..]), (Chat, &[]), (Own, &[1]), (Anyone, &[1]), (Me, &[1])] {
        for retry in [false, true] {
            let mut s = backed_up();
            let statement = Deletion { retry, ..s.statement(1, what, ids) }.sign(&signer(1));
            let id = DeletionId {
                account: account(1),
                hash: quorate_core::types::StatementHash(statement.as_ref().unwrap().hash()),
            };
            reload(&mut s);
            finish_restore(&mut s, &[statement.unwrap()]);
            let recorded = crate::deletion::read::deletion(&s.shard.kv, &s.chat, &id).unwrap();
            assert_eq!(recorded.is_none(), retry, "{what:?}");
            assert!(!retry || s.texts(1)[1..] == ["goes", "stays"], "{what:?}");
        }
    }
}

#[test]
fn a_statement_on_which_silent_custodians_could_decide_is_reported() {
    let mut s = backed_up();
    let statement = s.statement(1, Own, &[1]).sign(&signer(1)).unwrap();
    // Without br and ch, the others can still open a key. Without sg, too, they cannot.
    for (listers, silent, expected) in [
        (&["br", "ch", "sg"][..], "", (1, false)),
        (&["br", "ch"], "", (0, false)),
        (&["br", "ch"], "sg", (0, true)),
        (&["br"], "sg", (0, false)),
    ] {
        let mut answers =
            Answers::from_iter(policy().custodians().into_iter().map(|c| (c, vec![])));
        answers.extend(listers.iter().map(|name| (id(name), vec![statement.clone()])));
        answers.retain(|c, _| c.as_str() != silent);
        let page =
            next_deletions(&policy(), (s.chat, first_deletion(1)), &answers, &Answers::new());
        assert_eq!((page.agreed.len(), page.is_undecided), expected, "{listers:?} {silent}");
    }
    reload(&mut s);
    let step = RestoreStep::Undecided(s.chat);
    restore(&mut s, step);
    assert!(loss_of(&s).deletions_undecided);
}

#[test]
fn a_lying_custodian_cannot_add_skip_or_delay_chats() {
    let chat = |n| ChatId([n; 32]);
    let page = |chats: &[u8], until| HeldChats {
        chats: chats.iter().copied().map(chat).collect(),
        until: chat(until),
    };
    let honest = policy().custodians().into_iter().map(|c| (c, page(&[5], 7)));
    let answers = honest.chain([(id("br"), page(&[1], 1)), (id("ch"), page(&[], 255))]).collect();
    assert_eq!(next_chats(&policy(), &[chat(3), chat(9)], &answers), page(&[3, 5], 7));
}

#[test]
fn a_removed_row_changes_only_one_part() {
    let key = |n| table::RECORD.key((ChatId([1; 32]), n));
    let mut kv = MemKv((0..200).map(|n| (key(n), vec![0; 20_000])).collect());
    let before = pages(&kv).concat();
    assert_eq!(before.iter().map(|info| info.records[0].1).sum::<u64>(), 200);
    kv.0.remove(&key(3));
    let new = pages(&kv).concat().into_iter().filter(|info| !before.contains(info));
    assert!(before.len() > 8 && new.count() == 1);
}

#[test]
fn a_removed_part_changes_only_one_index_page() {
    let key = |n| table::RECORD.key((ChatId([1; 32]), n));
    let mut kv = MemKv((0..80).map(|n| (key(n), vec![0; 270_000])).collect());
    let before = pages(&kv);
    kv.0.remove(&key(0));
    let new = pages(&kv).into_iter().filter(|page| !before.contains(page));
    assert!(before.len() > 1 && new.count() <= 1);
}

#[test]
fn a_full_backup_with_its_changes_restores_the_rows_of_a_later_full_one() {
    let mut s = backed_up();
    s.delete(1, Anyone, &[1]);
    while s.work_on_keys() {}
    let mut restored = s.clone();
    reload(&mut restored);
    let mut follow = |s: &mut Scene, work: &dyn Fn(&mut Scene)| {
        let old = s.shard.kv.0.clone();
        work(s);
        let new = &s.shard.kv.0;
        let changed = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
        let keys = Vec::from_iter(BTreeSet::from_iter(changed.cloned()));
        let changes = parts::RowChanges { kv: &s.shard.kv, keys: &keys };
        assert!(changes.index(&[]).unwrap().iter().all(|info| info.records.is_empty()));
        load(&mut restored, &changes);
        let mut full = s.clone();
        reload(&mut full);
        // Only the clock and the number of loaded parts may differ.
        let rows = |s: &Scene| {
            let mut rows = s.shard.kv.0.clone();
            rows.retain(|key, _| !table::META.holds(key) && !table::RESTORE.holds(key));
            (rows, crate::read::meta(&s.shard.kv).unwrap().records)
        };
        assert!(rows(&restored) == rows(&full));
    };
    follow(&mut s, &|s| s.finish());
    follow(&mut s, &|s| (0..70).for_each(|_| _ = s.write(2, "later")));
    follow(&mut s, &|s| _ = s.delete(1, Clear, &[]));
    follow(&mut s, &|s| s.finish());
}

#[test]
fn a_deletion_in_an_epoch_that_the_backup_lacks_leaves_no_record_that_waits_for_ever() {
    let (s, statements) = restored_after(|s| {
        let key_id = s.row().open.unwrap().key_id;
        s.apply(Command::CloseEpoch(quorate_protocol::peer::KeyRef { chat: s.chat, key_id }));
        let id = s.write(1, "in a later epoch");
        s.edit(&s.statement(1, Former, &[id]), (id, 0), "new").unwrap();
        s.delete(1, Own, &[id]);
    });
    assert_eq!(statements.len(), 2);
    assert!(!s.shard.kv.0.keys().any(|key| table::DELETION.holds(key)));
}

/// Restores a backup that lacks `orphans` and the deletion that `later` makes.
fn restored_with_orphans(
    orphans: &[(EpochNo, KeyId)],
    later: impl Fn(&mut Scene) -> DeletionId,
    more: impl Fn(ChatId) -> Vec<RestoreStep>,
) -> (Scene, DeletionId) {
    let (mut lost, mut s) = (backed_up(), backed_up());
    let id = later(&mut lost);
    let statements = recent_deletions(&lost.shard.kv, &mut Vec::new()).unwrap();
    let (chat, orphans) = (s.chat, orphans.to_vec());
    reload(&mut s);
    let first = [RestoreStep::Orphans(chat, orphans.clone()), RestoreStep::Deletions(statements)];
    let last =
        [RestoreStep::PrepareChat { chat, orphans, unconfirmed_epochs: 0 }, RestoreStep::Finish];
    for step in first.into_iter().chain(more(chat)).chain(last) {
        assert_eq!(restore(&mut s, step), Reply::Done);
    }
    s.end_pending();
    s.now += crate::limits::COLLECTION_MS_MAX;
    s.finish();
    (s, id)
}

fn has_orphans(s: &Scene) -> bool {
    s.shard.kv.0.keys().any(|key| table::ORPHAN.holds(key))
}

fn end_waits_for_backups(s: &mut Scene) {
    s.apply(Command::Backup(BackupStep::Disable));
    s.apply(Command::Backup(BackupStep::EndWaits));
}

#[test]
fn a_repeated_deletion_destroys_the_lost_homes_keys_of_its_epochs() {
    let orphans = [(0, KeyId([98; 16])), (1, KeyId([99; 16]))];
    for (what, messages) in [(Own, &[1, 3][..]), (Clear, &[]), (Chat, &[])] {
        // Epoch 1 is not in the backup, and the key of epoch 0 may be destroyed already.
        for is_dropped in [false, true] {
            let later = |s: &mut Scene| {
                let key = s.open_key();
                s.apply(Command::CloseEpoch(key));
                s.write(1, "in a later epoch");
                s.delete(1, what, messages)
            };
            let drop = |chat| Vec::from_iter(is_dropped.then_some(RestoreStep::DropEpoch(chat, 0)));
            let (mut s, id) = restored_with_orphans(&orphans, later, drop);
            let stage = |s: &Scene, n: usize| {
                s.old_keys(&id).iter().find(|key| key.key_id == orphans[n].1).map(|key| key.stage)
            };
            // A mistaken restore can still be reversed without losing what nobody deleted.
            let expected = if what == Own { KeyStage::AwaitingBackup } else { KeyStage::Erasing };
            assert_eq!(stage(&s, 1), Some(expected), "{what:?} {is_dropped}");
            end_waits_for_backups(&mut s);
            s.finish();
            assert_eq!([0, 1].map(|n| stage(&s, n)), [Some(KeyStage::Erasing); 2], "{what:?}");
            assert!(s.level(&id) == DeletionLevel::Purged && !has_orphans(&s), "{what:?}");
        }
    }
}

#[test]
fn every_deletion_in_a_lost_epoch_reports_its_key_and_justifies_its_erasure() {
    let orphan = KeyId([99; 16]);
    for (what, messages) in [(Own, &[1, 4][..]), (Own, &[4]), (Clear, &[]), (Chat, &[])] {
        let later = |s: &mut Scene| {
            let key = s.open_key();
            s.apply(Command::CloseEpoch(key));
            s.write(1, "in a later epoch");
            s.write(1, "in the same epoch");
            s.delete(1, Own, &[3]);
            s.delete(1, what, messages)
        };
        let (s, second) = restored_with_orphans(&[(1, orphan)], later, |_| Vec::new());
        assert!(s.old_keys(&second).iter().any(|key| key.key_id == orphan), "{what:?}");
        let rows = table::RETIRED.all().values(&s.shard.kv, 9).unwrap();
        assert!(rows.iter().any(|row| row.is_orphan && row.causes.contains(&second)), "{what:?}");
    }
}

#[test]
fn a_repeated_deletion_reports_the_key_of_an_epoch_that_has_ended() {
    let (mut lost, mut s) = (backed_up(), backed_up());
    let (key, id) = (s.open_key(), lost.delete(1, Own, &[1]));
    let statements = recent_deletions(&lost.shard.kv, &mut Vec::new()).unwrap();
    reload(&mut s);
    for step in [RestoreStep::DropEpoch(key.chat, 0), RestoreStep::Deletions(statements)] {
        assert_eq!(restore(&mut s, step), Reply::Done);
    }
    assert!(s.old_keys(&id).iter().any(|old| old.key_id == key.key_id));
}

#[test]
fn a_chat_that_ends_with_its_accounts_loses_its_orphans() {
    let (mut s, _) = restored_after(|_| ());
    for by in [1, 2] {
        assert!(has_orphans(&s));
        s.apply(Command::CloseAccount(account(by)));
    }
    let retired = retired_ids(&s.shard.kv, None, None, 9).unwrap();
    assert!(retired.iter().any(|id| id.key_id == KeyId([98; 16])) && !has_orphans(&s));
}

#[test]
fn a_deletion_does_not_wait_for_an_orphan_from_after_the_revocation_of_its_device() {
    let signed_ms = backed_up().now;
    let everybody = Vec::from_iter(policy().custodians());
    // Only a key from after the deletion cannot open its content, and only a quorum is believed.
    for (made_ms, refusing, is_postponed) in [
        (signed_ms + 1, &everybody[..], true),
        (signed_ms, &everybody[..], false),
        (signed_ms + 1, &everybody[..2], false),
    ] {
        let orphan = KeyId((u128::from(made_ms) << 80).to_be_bytes());
        let (mut s, id) =
            restored_with_orphans(&[(0, orphan)], |s| s.delete(1, Own, &[1]), |_| vec![]);
        end_waits_for_backups(&mut s);
        let retired = retired_ids(&s.shard.kv, None, None, 9).unwrap();
        let retired = retired.into_iter().find(|id| id.key_id == orphan).unwrap();
        for custodian in refusing.iter().cloned() {
            let why = KeptReason::Statement(MandateRefusal::DeviceRevoked);
            s.step(DeletionStep::Erased {
                custodian,
                answers: vec![(retired, EraseOutcome::Kept(why))],
            });
        }
        s.finish();
        let waits_for = |s: &Scene, id| s.old_keys(&id).iter().any(|key| key.key_id == orphan);
        assert_eq!([!waits_for(&s, id), has_orphans(&s)], [is_postponed; 2]);
        if is_postponed {
            assert_eq!(s.level(&id), DeletionLevel::Purged);
            let next = s.delete(2, Own, &[2]);
            s.finish();
            assert!(waits_for(&s, next) && s.level(&next) == DeletionLevel::Purged);
        }
    }
}

#[test]
fn a_restore_loads_only_the_tables_that_backups_have() {
    use crate::rows::table::TABLES;
    use quorate_protocol::{backup::BACKUP_VERSION, binary::Binary};
    let is_in_backups = |number: u8| {
        TABLES.iter().any(|table| table.id.number == number)
            && crate::backup::parts::is_backed_up(&[number])
    };
    for number in (0..=u8::MAX).filter(|number| !is_in_backups(*number)) {
        let mut s = Scene::dialogue();
        s.shard = Shard::new(MARGINS);
        let restore = |step| Command::Backup(BackupStep::Restore(1, step));
        s.apply(restore(RestoreStep::Begin));
        let part = vec![(Binary(vec![number]), Binary(vec![1]))];
        let rows = Ok(Binary(quorate_core::types::codec::encode(BACKUP_VERSION, &part)));
        let reply = s.apply(restore(RestoreStep::Part { number: 0, rows }));
        assert_eq!(reply, Reply::invalid("the part is malformed"), "table {number:#04x}");
    }
}

#[test]
fn a_takeover_makes_orphans_only_of_keys_that_another_cluster_split() {
    let mut s = backed_up();
    let (chat, foreign) = (s.chat, KeyId([98; 16]));
    let own = table::EPOCH.get(&s.shard.kv, (chat, 0)).unwrap().unwrap().key_id;
    s.apply(Command::Backup(BackupStep::Orphans(chat, vec![(0, own)])));
    s.apply(Command::Backup(BackupStep::Orphans(ChatId([77; 32]), vec![(0, foreign)])));
    assert!(!has_orphans(&s));
    s.apply(Command::Backup(BackupStep::Orphans(chat, vec![(0, own), (0, foreign)])));
    assert_eq!(table::ORPHAN.all().keys(&s.shard.kv, 9).unwrap(), [(chat, 0, foreign)]);

    s.delete(1, Own, &[1]);
    s.now += crate::limits::COLLECTION_MS_MAX;
    s.finish();
    let ids = retired_ids(&s.shard.kv, None, None, 9).unwrap();
    assert!(ids.iter().any(|id| id.key_id == foreign) && !has_orphans(&s));
}

#[test]
fn a_takeover_destroys_the_other_clusters_keys_of_a_chat_that_was_deleted_first() {
    let keys = [(1, KeyId([98; 16])), (2, KeyId([99; 16]))];
    // A `clear` does not cover the epoch that only the other cluster has begun.
    for (what, retired) in [(Chat, [true, true]), (Clear, [true, false])] {
        let mut s = backed_up();
        end_waits_for_backups(&mut s);
        let key = s.open_key();
        s.apply(Command::CloseEpoch(key));
        s.write(1, "in a later epoch");
        let (chat, id) = (s.chat, s.delete(1, what, &[]));
        s.finish();
        assert!(known_chats(&s.shard.kv, None).unwrap().contains(&chat));
        // The operator may repeat the command.
        for _ in 0..2 {
            s.apply(Command::Backup(BackupStep::Orphans(chat, keys.to_vec())));
            s.finish();
            let reported = s.old_keys(&id);
            let is_erased = |n: usize| {
                reported.iter().any(|key| key.key_id == keys[n].1 && key.stage == KeyStage::Erasing)
            };
            assert_eq!([0, 1].map(is_erased), retired, "{what:?}");
            assert_eq!(has_orphans(&s), what == Clear);
        }
    }
}

#[test]
fn a_takeover_names_a_silent_custodian_whose_answer_could_add_a_key() {
    let (s, foreign) = (backed_up(), (1, KeyId([98; 16])));
    let policy = policy_of(flat(2, &["br", "ch", "is"]));
    let own = (0, table::EPOCH.get(&s.shard.kv, (s.chat, 0)).unwrap().unwrap().key_id);
    let find = |answering: &[&str], listing: usize, key: (EpochNo, KeyId)| {
        let answers = answering.iter().enumerate().map(|(n, name)| {
            let recent = Vec::from_iter((n < listing).then_some(key));
            (id(name), Inventory { recent, ..Inventory::default() })
        });
        let found = ForeignKeys::find(&s.shard.kv, &[&policy], &answers.collect()).unwrap();
        (found.keys, Vec::from_iter(found.unanswered))
    };
    assert_eq!(find(&["br", "ch"], 1, foreign), (vec![], vec![id("is")]));
    assert_eq!(find(&["br"], 0, foreign), (vec![], vec![id("ch"), id("is")]));

    // Control: no further answer could change these results.
    assert_eq!(find(&["br", "ch"], 2, foreign), (vec![foreign], vec![]));
    assert_eq!(find(&["br", "ch"], 0, foreign), (vec![], vec![]));
    assert_eq!(find(&["br", "ch"], 1, own), (vec![], vec![]));
    assert_eq!(find(&["br", "ch", "is"], 1, foreign), (vec![], vec![]));
}

#[test]
fn a_takeover_visits_each_chat_once_while_chats_are_deleted() {
    let (row, cleared) = (Scene::dialogue().row(), ClearedRow { next: 1, last_epoch: 0 });
    let all = Vec::from_iter((1..=200).map(|n| ChatId([n; 32])));
    let mut shards = [MemKv::default(), MemKv::default()];
    for (n, chat) in all.iter().enumerate() {
        table::CHAT.put(&mut shards[n % 2], chat, &row).unwrap();
    }
    let (mut visited, mut after) = (Vec::new(), None);
    for is_last in [false, false, false, true] {
        let known = shards.iter().flat_map(|kv| known_chats(kv, after.as_ref()).unwrap());
        let (page, next) = page_of_chats(known.collect());
        assert_eq!(next.is_none(), is_last);
        visited.extend(page);
        after = next;
        // Of the chats that are still to come, one is cleared and one is deleted.
        for n in (visited.len()..all.len()).take(2) {
            table::CLEARED.put(&mut shards[n % 2], all[n], &cleared).unwrap();
            if n > visited.len() {
                table::CHAT.delete(&mut shards[n % 2], all[n]).unwrap();
            }
        }
    }
    assert_eq!(visited, all);
}

#[test]
fn an_orphan_is_erased_under_the_policies_before_and_after_a_move() {
    use crate::command::{MoveStep, SetPolicy, StartMove};
    use crate::tests::fixtures::{MARGINS, flat, policy, policy_of};
    let (new, orphan) = (policy_of(flat(2, &["ca", "jp", "nz"])), KeyId([98; 16]));
    let setting = || SetPolicy { canonical: new.canonical(), margins: MARGINS };
    for is_moved_first in [false, true] {
        let mut s = backed_up();
        let chat = s.chat;
        reload(&mut s);
        if is_moved_first {
            restore(&mut s, RestoreStep::ExpectPolicy(setting()));
        }
        restore(&mut s, RestoreStep::Orphans(chat, vec![(7, orphan)]));
        if !is_moved_first {
            restore(&mut s, RestoreStep::Finish);
            let (policy, (text, lost)) = (setting(), Default::default());
            let start = StartMove { id: 1, policy, text, refresh: false, lost, keys_per_second: 1 };
            assert_eq!(s.apply(Command::Move(MoveStep::Start(start))), Reply::Done);
            [1, 2].into_iter().for_each(|by| _ = s.apply(Command::CloseAccount(account(by))));
        } else {
            restore(&mut s, RestoreStep::DropChat(chat));
        }
        let ids = retired_ids(&s.shard.kv, None, None, 9).unwrap();
        let id = ids.into_iter().find(|id| id.key_id == orphan).unwrap();
        let row = table::RETIRED.get(&s.shard.kv, id).unwrap().unwrap();
        let other = if is_moved_first { new.clone() } else { policy() };
        assert_ne!(row.policy, other.id());
        assert_eq!(row.other_holders, [(other.id(), other.custodians())].into());
    }
}

#[test]
fn a_deletion_after_a_restore_reaches_the_policies_that_only_the_lost_home_used() {
    use crate::tests::fixtures::{MARGINS, flat, policy, policy_of};
    let [middle, last] =
        [["ca", "jp", "nz"], ["ca", "jp", "br"]].map(|names| policy_of(flat(2, &names)));
    let (mut s, charter) = (backed_up(), [policy().id(), middle.id(), last.id()]);
    let missed = |until| {
        charter
            .map(|id| crate::backup::compare::is_missed(&s.shard.kv, id, until, &charter).unwrap())
    };
    assert_eq!(
        charter.map(missed),
        [[false; 3], [false, true, false], [false, true, true]],
        "all policies up to the last one, except that of the rows"
    );

    reload(&mut s);
    let setting = crate::command::SetPolicy { canonical: middle.canonical(), margins: MARGINS };
    let row = crate::read::epoch(&s.shard.kv, &s.chat, 0).unwrap().unwrap();
    s.now = s.now.max(row.key_id.made_ms() + 1);
    restore(&mut s, RestoreStep::MissedPolicy(setting));
    let holders = |row| crate::moves::state::other_holders(&s.shard.kv, &row).unwrap();
    assert_eq!(holders(row.clone()), [(middle.id(), middle.custodians())].into());
    let mut moved = row;
    moved.history.mark.move_number += 1;
    assert!(holders(moved).is_empty(), "a move notes them in the row");
}

#[test]
fn the_headers_of_a_skipped_part_are_dropped_in_steps_before_the_chat_is_prepared() {
    let mut s = backed_up();
    reload(&mut s);
    let (chat, number) = (s.chat, restore_row(&s.shard.kv).unwrap().unwrap().parts);
    let header = crate::read::header(&s.shard.kv, &chat, 1).unwrap().unwrap();
    for id in 1..=600 {
        table::LARGE_RECORD.put(&mut s.shard.kv, (chat, id), &header).unwrap();
    }
    restore(&mut s, RestoreStep::Part { number, rows: Err(vec![(chat, 1)]) });
    let prepare = RestoreStep::PrepareChat { chat, orphans: Vec::new(), unconfirmed_epochs: 0 };
    for _ in 0..3 {
        assert!(matches!(restore(&mut s, prepare.clone()), Reply::Invalid { .. }));
        restore(&mut s, RestoreStep::DropSkipped(chat));
    }
    assert_eq!((restore(&mut s, prepare), s.row().deleted), (Reply::Done, 1));
    assert_eq!(table::LARGE_RECORD.all().keys(&s.shard.kv, 9).unwrap(), [(chat, 1), (chat, 2)]);
}

#[test]
fn a_restore_compares_a_deleted_held_chat_and_remembers_its_lost_object() {
    let mut s = backed_up();
    let (chat, key) = (s.chat, s.open_key());
    let blob = crate::tests::objects::upload(&mut s.shard, s.now, key, 1);
    s.step(DeletionStep::Hold(chat, policy().custodians()));
    s.delete(1, Chat, &[]);
    s.finish();
    reload(&mut s);
    assert_eq!(restored_chats(&s.shard.kv, None).unwrap(), [chat]);
    restore(&mut s, RestoreStep::Damaged(ChunkName { chat, blob, index: 0, tag: [1; 16] }));
    restore(&mut s, RestoreStep::DropSkipped(chat));
    let (kv, of) = (&s.shard.kv, ObjectRef { chat, blob });
    assert!(stored_object(kv, &of).unwrap().is_some());
    assert_eq!((crate::read::manifest(kv, &of).unwrap(), loss_of(&s).damaged_objects), (None, 1));
}
