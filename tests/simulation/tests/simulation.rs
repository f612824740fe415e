//! Runs the program `quorate-simulation`.

use serde_json::Value;
use std::process::Command;

/// A fault that is planted in the real code, and short steps that lead to it under any seed.
struct Planted {
    invariant: &'static str,
    /// The environment variable that plants it, and its value.
    switch: (&'static str, &'static str),
    steps: &'static str,
}

const fn planted(invariant: &'static str, name: &'static str, steps: &'static str) -> Planted {
    Planted { invariant, switch: ("QUORATE_PLANTED", name), steps }
}

const fn failpoint(invariant: &'static str, points: &'static str, steps: &'static str) -> Planted {
    Planted { invariant, switch: ("FAILPOINTS", points), steps }
}

const DURABILITY: Planted =
    failpoint("durability", "simulation::page_cuts_last=return", "send 1, send 1, send 1, send 1");
const DELETION: Planted = failpoint("deletion", "worker::replace-keys=return", "send 1, delete 1");
const DELETED_CHAT: Planted = failpoint("deletion", "worker::erase-keys=return", "delete-chat 1");
const PERMISSION: Planted =
    planted("permission", "bare-grant-accepted", "send 1, custodian-replays-grants 1");
const SUBSCRIBERS: Planted =
    planted("permission", "subscriber-reads-private", "add-many 1, subscribe 1, make-private 1");
const LOGGING: Planted = planted(
    "logging",
    "share-before-entry",
    "home-asks-for-shares 1, home-asks-for-shares 1, send 1, home-asks-for-shares 1",
);
const FOUND_DELETED: Planted =
    planted("search", "search-returns-deleted", "send 1, send 2, search 1, delete 1, search 1");
const SKIPPED_EPOCH: Planted =
    planted("search", "search-skips-epoch", "send 1, pass-weeks 1, send 2, search 1");
const SEARCH_LEASE: Planted =
    planted("search", "search-lease-reads", "send 1, pass-hours 1, search 1");
const MISSED_CHANGE: Planted = planted("sync", "sync-misses-wakeup", "follow-channel 1");
const LOWERED_MARK: Planted = planted(
    "sync",
    "mark-goes-back",
    "save-contact 1, save-draft 1, end-setting 1, mark-read 1, follow-channel 2",
);
const PROGRESS: Planted =
    failpoint("progress", "home::restore_compare=return", "back-up 1, restore 1");
const HONEST_AUDIT: Planted =
    planted("honest-audit", "share-before-entry", "send 1, pass-hours 1, read 1");
const DISHONEST_AUDIT: Planted =
    failpoint("dishonest-audit", "audit::findings=return", "home-asks-for-shares 1");
const VISIBLE_FAILURE: Planted = failpoint(
    "visible-failure",
    "worker::fetch-trust=return;workers::problems=return",
    "pass-weeks 1, pass-weeks 1",
);
const HIDDEN_OUTAGE: Planted =
    failpoint("visible-failure", "home::custodian_condition=return", "outage 1");
const MODERATION: Planted = failpoint(
    "moderation",
    "home::check_takedown=return",
    "add-bot 1, block 1, ban 1, take-down 1, lift-restriction 1",
);
const DISCLOSURE: Planted = failpoint(
    "disclosure",
    "home::order_scope=return",
    "send 1, wait 4, open-order 2, pass-weeks 1, execute-order 1",
);
const EVIDENCE: Planted = failpoint(
    "evidence",
    "audit::former_revisions=return",
    "report 1, replace-custodian 1, wait 3, custodian-leaves 1",
);
const NO_CRASH: Planted = failpoint("no-crash", "home::before_write=panic", "send 1");
const CHARTER: Planted = planted(
    "charter",
    "charter-ancestry-unchecked",
    "home-forks-charter 1, revise-charter 1, revise-charter 1, catch-up 1, home-replays-revision 1, \
     home-replays-signatures 1, home-reuses-number 1, home-swaps-key 1, home-slips-in-officers 1, \
     home-weakens-policy 1, home-brings-back-authority 1",
);

const UNSYNCED_LOG: Planted =
    planted("no-crash", "skip-fsync", "send 1, power-cut 1, send 2, power-cut 1");
/// The crash must not excuse the receipts of later releases.
const HIDDEN_RECEIPTS: Planted = failpoint(
    "honest-audit",
    "worker::journal-receipts=return",
    "power-cut 1, send 1, pass-hours 1, wait 3, read 1, wait 3",
);
const LOST_BUNDLE: Planted = planted("archive", "archive-unconfirmed", "bucket-outage 1");
/// Its steps need two homes, so it is not one of [`ALL_PLANTED`].
const OTHER_HOME: Planted = planted(
    "isolation",
    "home-unchecked",
    "homes 2, send 1, other-home-looks-up 1, other-home-stores 1, other-home-releases 1, \
     other-home-erases 1, other-home-blocks 1",
);

/// Makes keys of about 96, 72 and 48 days. A month from the first one does not reach the third.
const LYING_HOME: &str = "send 1, upload 1, pass-weeks 1, send 2, pass-weeks 1, send 3, \
                          pass-weeks 1, pass-weeks 1, calm-down 1, home-lies-about-dates 1";
const WIDENED_GRANT: Planted = planted("history", "grant-widened", LYING_HOME);
const IGNORED_DATE: Planted = planted("history", "date-unchecked", LYING_HOME);
const KEPT_ROUND: Planted = planted("history", "round-kept", "home-replays-deletion 1");

const BELIEVED_PEER: Planted =
    planted("convergence", "one-peer-believed", "custodian-forks-chat 1");
const EARLY_CONFIRMATION: Planted =
    planted("confirmation", "confirmed-too-early", "lose-statement-in-partition 1");
const SKIPPED_WAIT: Planted =
    planted("permission", "wait-skipped", "pass-weeks 1, calm-down 1, steal-phone 1");

const ALL_PLANTED: [Planted; 22] = [
    UNSYNCED_LOG,
    HIDDEN_RECEIPTS,
    MISSED_CHANGE,
    LOWERED_MARK,
    MODERATION,
    DURABILITY,
    DELETION,
    PERMISSION,
    LOGGING,
    PROGRESS,
    HONEST_AUDIT,
    DISHONEST_AUDIT,
    VISIBLE_FAILURE,
    NO_CRASH,
    SEARCH_LEASE,
    FOUND_DELETED,
    SKIPPED_EPOCH,
    DELETED_CHAT,
    SUBSCRIBERS,
    CHARTER,
    HIDDEN_OUTAGE,
    LOST_BUNDLE,
];

struct Ran {
    code: Option<i32>,
    /// One value for each run, and then the totals.
    lines: Vec<Value>,
    stderr: String,
    dir: tempfile::TempDir,
}

impl Ran {
    #[track_caller]
    fn assert_violates(&self, invariant: &str) {
        let mut found = self.lines.iter().map(|line| &line["failure"]["invariant"]);
        assert!(
            found.any(|found| found == invariant),
            "not {invariant}: {:?}\n{}",
            self.lines,
            self.stderr
        );
        assert_eq!(self.code, Some(1));
    }

    #[track_caller]
    fn assert_passed(&self) {
        assert_eq!(self.code, Some(0), "{:?}\n{}", self.lines, self.stderr);
    }
}

/// Runs the program in a new directory, where the file `steps` contains `steps`.
///
/// `variable` is the name and the value of an environment variable.
fn simulate(arguments: &str, steps: &str, variable: Option<(&str, &str)>) -> Ran {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("steps"), steps).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-simulation"));
    command.arg("--json").args(arguments.split_whitespace()).envs(variable).current_dir(&dir);
    let output = command.output().unwrap();
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Ran { code: output.status.code(), lines: lines.map(Result::unwrap).collect(), stderr, dir }
}

fn plan(seed: u64, steps: &str) -> String {
    if steps.starts_with("seed ") { steps.into() } else { format!("seed {seed}, {steps}") }
}

#[test]
#[ignore = "slow"]
fn short_lives_pass_and_meet_many_faults() {
    let ran = simulate("--seed 5 --runs 6 --jobs 1 --shrink-minutes 0", "", None);
    ran.assert_passed();
    let features = ran.lines[6]["faults"].as_object().unwrap();
    for kind in ["crash", "power-cut", "partition"] {
        let count: u64 = features.values().filter_map(|row| row[kind].as_u64()).sum();
        assert!(count >= 10, "only {count} of the kind {kind}");
    }
}

#[test]
#[ignore = "slow"]
fn runs_with_faults_repeat_exactly_and_differ_between_seeds() {
    let trace = |seed| {
        let ran = simulate(&format!("--seed {seed} --shrink-minutes 0"), "", None);
        ran.assert_passed();
        ran.lines[0]["trace"].clone()
    };
    let traces = [2, 3].map(trace);
    assert_eq!(traces, [2, 3].map(trace));
    assert_ne!(traces[0], traces[1]);
}

#[test]
#[ignore = "slow"]
fn renewed_and_ended_keys_lose_nothing() {
    let steps = "send 1, delete 1, back-up 1, audit 1, renew-keys 1, send 2, end-keys 1, \
                 delete 2, refresh-shares 1, restore 1, replace-node 1";
    let ran = simulate("--replay steps", &plan(1, steps), None);
    ran.assert_passed();
    assert_eq!(ran.lines[1]["actions"]["end-keys"][1], 1, "{:?}", ran.lines);
}

#[test]
#[ignore = "slow"]
fn a_life_of_more_than_a_year_passes() {
    let ran = simulate("--seed 20 --shrink-minutes 0", "", None);
    ran.assert_passed();
    assert_eq!(ran.lines[1]["actions"]["pass-weeks"][1], 18, "{}", ran.lines[0]);
}

#[test]
#[ignore = "takes long; tests/nightly.sh runs it"]
fn whole_lives_repeat_exactly() {
    let run = |variable| {
        let ran = simulate("--seed 1 --runs 12 --jobs 1 --shrink-minutes 0", "", variable);
        ran.assert_passed();
        ran.lines
    };
    let first = run(None);
    // The run's files get longer paths, which must not show in any packet.
    let elsewhere = tempfile::tempdir().unwrap();
    assert_eq!(first, run(Some(("TMPDIR", elsewhere.path().to_str().unwrap()))));
}

/// Runs whole lives with random seeds until one finds `fault`, and prints how many it took.
fn assert_random_seeds_find(fault: &Planted) {
    const SEEDS_MAX: usize = 100;
    let (_, name) = fault.switch;
    let mut missed = Vec::new();
    while missed.len() < SEEDS_MAX {
        let ran = simulate("--shrink-minutes 0", "", Some(fault.switch));
        let life = ran.lines.first().unwrap_or_else(|| panic!("no run ended: {}", ran.stderr));
        if life["failure"]["invariant"] == fault.invariant {
            return println!("Seed {} finds {name}, after {} others.", life["seed"], missed.len());
        }
        // Another invariant may find the fault first, which ends that run.
        missed.push(life.to_string());
    }
    panic!("{SEEDS_MAX} seeds did not find {name}:\n{}", missed.join("\n"));
}

/// Makes two tests for each fault: a short one with the fault's steps, and a long one without them.
///
/// An attribute applies to the short test.
macro_rules! finds_planted_fault {
    ($($(#[$attribute:meta])* $test:ident: $fault:expr,)*) => {
        $(
            #[test]
            $(#[$attribute])*
            fn $test() {
                let ran = simulate("--replay steps", &plan(1, $fault.steps), Some($fault.switch));
                ran.assert_violates($fault.invariant);
            }
        )*

        mod with_random_seeds {
            use super::*;
            $(
                #[test]
                #[ignore = "takes long; tests/nightly.sh runs it"]
                fn $test() {
                    assert_random_seeds_find(&$fault);
                }
            )*
        }
    };
}

finds_planted_fault! {
    a_replayed_grant_that_works_is_found: PERMISSION,
    #[ignore = "slow"]
    a_subscriber_who_reads_a_private_chat_is_found: SUBSCRIBERS,
    a_hit_that_was_deleted_is_found: FOUND_DELETED,
    #[ignore = "slow"]
    an_epoch_that_a_search_skips_is_found: SKIPPED_EPOCH,
    #[ignore = "slow"]
    a_read_under_a_search_lease_is_found: SEARCH_LEASE,
    #[ignore = "slow"]
    a_read_mark_that_goes_back_is_found: LOWERED_MARK,
    #[ignore = "slow"]
    a_stopped_custodian_that_the_status_hides_is_found: HIDDEN_OUTAGE,
    #[ignore = "slow"]
    an_ignored_takedown_is_found: MODERATION,
    #[ignore = "slow"]
    a_fork_of_the_charter_is_found: CHARTER,
    #[ignore = "slow"]
    a_home_that_reaches_a_chat_of_the_other_is_found: OTHER_HOME,
    a_log_that_is_not_synced_is_found: UNSYNCED_LOG,
    #[ignore = "slow"]
    a_successor_that_keeps_its_round_is_found: KEPT_ROUND,
    #[ignore = "slow"]
    a_custodian_that_believes_one_peer_is_found: BELIEVED_PEER,
    #[ignore = "slow"]
    a_removal_that_is_confirmed_too_early_is_found: EARLY_CONFIRMATION,
    #[ignore = "slow"]
    a_thief_who_need_not_wait_is_found: SKIPPED_WAIT,
    #[ignore = "slow"]
    a_client_that_signs_the_homes_date_is_found: WIDENED_GRANT,
    #[ignore = "slow"]
    a_custodian_that_ignores_dates_is_found: IGNORED_DATE,
    #[ignore = "slow"]
    receipts_that_no_fault_has_lost_are_found: HIDDEN_RECEIPTS,
    #[ignore = "slow"]
    a_missing_message_is_found: DURABILITY,
    #[ignore = "slow"]
    a_deletion_that_never_ends_is_found: DELETION,
    #[ignore = "slow"]
    a_deleted_chat_whose_keys_stay_is_found: DELETED_CHAT,
    #[ignore = "slow"]
    a_change_that_a_stream_misses_is_found: MISSED_CHANGE,
    #[ignore = "slow"]
    a_restore_that_never_ends_is_found: PROGRESS,
    #[ignore = "slow"]
    an_audit_that_a_bug_makes_unclean_is_found: HONEST_AUDIT,
    #[ignore = "slow"]
    an_audit_that_misses_a_hidden_release_is_found: DISHONEST_AUDIT,
    #[ignore = "slow"]
    a_failing_worker_that_the_status_hides_is_found: VISIBLE_FAILURE,
    #[ignore = "slow"]
    a_panic_is_found: NO_CRASH,
    #[ignore = "slow"]
    entries_that_are_dropped_before_their_upload_are_found: LOST_BUNDLE,
}

/// Too few random lives execute an order.
#[test]
#[ignore = "slow"]
fn a_home_that_leaves_records_out_of_a_result_is_found() {
    let ran = simulate("--replay steps", &plan(1, DISCLOSURE.steps), Some(DISCLOSURE.switch));
    ran.assert_violates(DISCLOSURE.invariant);
}

/// Too few random lives have a report from before a custodian left.
#[test]
#[ignore = "slow"]
fn a_verifier_that_forgets_former_revisions_is_found() {
    let ran = simulate("--replay steps", &plan(1, EVIDENCE.steps), Some(EVIDENCE.switch));
    ran.assert_violates(EVIDENCE.invariant);
}

/// In random lives, an audit finds this fault first. [`HONEST_AUDIT`] tests that.
#[test]
#[ignore = "slow"]
fn a_release_without_a_log_entry_is_found() {
    simulate("--replay steps", &plan(1, LOGGING.steps), Some(LOGGING.switch))
        .assert_violates(LOGGING.invariant);
}

#[test]
#[ignore = "slow"]
fn a_cancelled_deletion_loses_nothing_in_a_restore() {
    let steps = "send 1, upload 1, back-up 1, delete-chat 1, restore 1, cancel-deletion 1, read 1, \
                 clear-chat 1, cancel-deletion 2, restore 2";
    let ran = simulate("--replay steps --verbose", &plan(1, steps), None);
    ran.assert_passed();
    assert_eq!(ran.stderr.matches("\"cancelled\":{").count(), 2, "both must take effect");
}

#[test]
#[ignore = "slow"]
fn the_same_steps_pass_without_planted_faults() {
    let steps = ALL_PLANTED.map(|fault| fault.steps).join(", calm-down 1, ");
    simulate("--replay steps", &plan(4, &steps), None).assert_passed();
}

/// Runs steps that must pass, and of which each must take effect.
#[track_caller]
fn assert_all_take_effect(steps: &str) {
    let ran = simulate("--replay steps", &plan(1, steps), None);
    ran.assert_passed();
    for (action, counts) in ran.lines[1]["actions"].as_object().unwrap() {
        assert_eq!(counts[0], counts[1], "{action} was tried, but had no effect");
    }
}

#[test]
#[ignore = "slow"]
fn a_lying_home_gets_only_the_month_that_a_user_names() {
    let steps = format!("{LYING_HOME}, {}", KEPT_ROUND.steps);
    let ran = simulate("--replay steps --verbose", &plan(1, &steps), None);
    ran.assert_passed();
    for words in [
        "grant_date",
        "an account of the home joins chat 0\n",
        "and 2 statements open 0 old keys",
        "and 0 statements open 2 old keys",
        "with a used statement",
    ] {
        assert!(ran.stderr.contains(words), "no {words:?} in {}", ran.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn no_fork_blocks_a_removal_or_needs_officers() {
    assert_all_take_effect(
        "custodian-forks-chat 1, home-numbers-twice 1, lose-statement 1, \
         lose-statement-in-partition 1, lose-statement-in-restore 1, lose-statement-in-move 1",
    );
}

#[test]
#[ignore = "slow"]
fn no_chain_gets_stuck_while_companies_upgrade_at_different_times() {
    let first = "send 1, upgrade-two-custodians 1, sign-next-level 1";
    assert_all_take_effect(&format!(
        "{first}, send 2, delete 1, raise-level 1, sign-next-level 2, catch-up 1, \
         sign-next-level 3, send 3, audit 1"
    ));
    let unchecked = Some(("QUORATE_PLANTED", "level-unchecked"));
    simulate("--replay steps", &plan(1, first), unchecked).assert_violates("convergence");
}

#[test]
#[ignore = "slow"]
fn annotations_are_no_messages_and_disturb_nothing() {
    assert_all_take_effect(
        "annotate 1, annotate 2, annotate 3, annotate 4, open-inbox 1, search 1, export 1, \
         back-up 1, annotate 5, restore 1, annotate 6, read 1, audit 1",
    );
    let listed = Some(("FAILPOINTS", "home::find_annotations=return"));
    simulate("--replay steps", &plan(1, "annotate 1"), listed).assert_violates("sync");
}

#[test]
#[ignore = "slow"]
fn a_new_member_gets_nothing_that_was_stored_before() {
    let first = "send 1, upload 1, remove-member 1, add-member 1";
    assert_all_take_effect(&format!("{first}, send 2, leave 1, join 1, search 1, export 1"));
    let given = Some(("FAILPOINTS", "simulation::add_gives_history=return"));
    simulate("--replay steps", &plan(1, first), given).assert_violates("permission");
}

#[test]
#[ignore = "slow"]
fn only_the_owner_of_a_stolen_phone_clears_a_chat_or_closes_an_account() {
    assert_all_take_effect(&format!(
        "send 1, {}, clear-chat 1, close-account 1",
        SKIPPED_WAIT.steps
    ));
}

#[test]
#[ignore = "slow"]
fn a_home_can_neither_reach_nor_stop_the_chats_of_the_other() {
    let more = "home-outage 1, change-account-at-both-homes 1, audit-without-journal 1";
    assert_all_take_effect(&format!("{}, {more}", OTHER_HOME.steps));
}

#[test]
#[ignore = "slow"]
fn orders_moves_restores_and_closings_cover_a_home_that_joins_later() {
    assert_all_take_effect(
        "send 1, add-home 1, send 2, back-up 1, restore 1, export 1, open-order 1, \
         execute-order 1, close-account 1, custodian-leaves-early 1",
    );
}

#[test]
#[ignore = "slow"]
fn nodes_come_and_go_and_evidence_stays_valid() {
    assert_all_take_effect(
        "send 1, report 1, add-node 1, replace-node 2, remove-node 1, verify-evidence 1, \
         back-up 1, restore-drill 1",
    );
}

#[test]
#[ignore = "slow"]
fn archiving_loses_no_entry_to_crashes_or_damaged_files() {
    assert_all_take_effect(
        "crash-while-archiving 1, damage-archive 1, decide-budget 1, audit 1, stop-archive 1",
    );
}

#[test]
#[ignore = "slow"]
fn a_drill_opens_a_backup_from_before_a_move_and_its_audit_is_clean() {
    let steps = "send 1, send 2, send 3, back-up 1, replace-custodian 1, wait 3, restore-drill 1";
    simulate("--replay steps", &plan(1, steps), None).assert_passed();
}

#[test]
#[ignore = "slow"]
fn an_audit_names_the_custodian_that_released_for_a_forged_or_expired_grant() {
    let steps = "send 1, custodian-skips-grant-check 1, calm-down 1, custodian-skips-grant-check 2, \
                 calm-down 1, custodian-skips-grant-check 3";
    let ran = simulate("--replay steps --verbose", &plan(1, steps), None);
    ran.assert_passed();
    assert!(
        ran.stderr.contains("for a forged grant") && ran.stderr.contains("for an expired grant")
    );
    let blind = Some(("FAILPOINTS", "audit::findings=return"));
    simulate("--replay steps", &plan(1, steps), blind).assert_violates("dishonest-audit");
}

#[test]
#[ignore = "slow"]
fn a_restored_copy_costs_the_running_home_nothing() {
    let steps = "send 1, send 2, back-up 1, restore-beside-home 1, use-second-home 1, \
                 use-second-home 2, send 3, restore 1, use-second-home 3";
    simulate("--replay steps", &plan(1, steps), None).assert_passed();
}

#[test]
#[ignore = "slow"]
fn freezes_and_cancellations_keep_the_keys_that_a_hostile_home_asks_to_erase() {
    let steps = "send 1, lose-device 1, freeze-everywhere 1, home-asks-to-erase 1, \
                 send 2, delete 1, cancel-erasures 1";
    simulate("--replay steps", &plan(1, steps), None).assert_passed();
}

#[test]
#[ignore = "slow"]
fn messages_that_a_former_member_hid_stay_hidden_after_a_restore() {
    assert_all_take_effect(
        "send 1, send 2, send 3, send 4, send 5, send 6, upload 7, back-up 1, \
         hide-after-leaving 1, restore 1",
    );
}

#[test]
#[ignore = "slow"]
fn a_cancelled_deletion_ends_after_its_retry() {
    let steps = "send 1, send 2, delete 3, delete 4, cancel-erasures 1";
    simulate("--replay steps", &plan(1, steps), None).assert_passed();
}

#[test]
#[ignore = "slow"]
fn a_deletion_ends_although_its_signer_rejoins_with_a_later_epoch() {
    let steps = "send 5, send 6, delete 1, rejoin-with-altered-link 1";
    simulate("--replay steps", &plan(1, steps), None).assert_passed();
}

#[test]
#[ignore = "slow"]
fn a_failed_run_is_shrunk_told_in_words_and_replayed_from_its_file() {
    let switch = Some(("QUORATE_PLANTED", "freeze-unchecked"));
    let steps = "send 1, freeze-everywhere 1, home-asks-for-shares 1, read 1";
    let ran = simulate("--replay steps --shrink-minutes 20", &plan(5, steps), switch);
    ran.assert_violates("permission");
    assert!(
        ran.stderr.contains("fails after 2 steps") && ran.stderr.contains("ch freezes"),
        "{}",
        ran.stderr
    );
    let shrunk = std::fs::read_to_string(ran.dir.path().join("seed-5.steps")).unwrap();
    simulate("--replay steps", &shrunk, switch).assert_violates("permission");
}

/// If this fails because you have fixed the fault, move its steps to `fixed-failures.toml`.
#[test]
#[ignore = "slow"]
fn each_known_failure_still_occurs() {
    let list: toml::Table = include_str!("../known-failures.toml").parse().unwrap();
    let failures = list.get("failure").into_iter().flat_map(|list| list.as_array().unwrap());
    let gone = Vec::from_iter(failures.filter_map(|failure| {
        let (name, steps) = (failure["name"].as_str().unwrap(), failure["steps"].as_str().unwrap());
        let run = simulate("--replay steps", &plan(1, steps), None).lines.remove(0);
        let occurred = run["known_failures"].as_array().unwrap().contains(&name.into());
        (!occurred).then(|| format!("{name}: {run}"))
    }));
    assert!(gone.is_empty(), "{gone:#?}");
}

#[test]
#[ignore = "slow"]
fn no_fixed_failure_returns() {
    let scripts: toml::Table = include_str!("../fixed-failures.toml").parse().unwrap();
    let failed = Vec::from_iter(scripts.iter().filter_map(|(name, steps)| {
        let ran = simulate("--replay steps", &plan(1, steps.as_str().unwrap()), None);
        let is_clean = ran.code == Some(0) && ran.lines[0]["known_failures"].get(0).is_none();
        // A race that does not take place would pass, too.
        let actions = ran.lines.last().and_then(|totals| totals["actions"].as_object());
        let has_effect =
            actions.is_some_and(|all| all.values().all(|counts| counts[0] == 0 || counts[1] != 0));
        (!is_clean || !has_effect).then(|| format!("{name}: {:?}\n{}", ran.lines, ran.stderr))
    }));
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn a_wrong_file_of_steps_is_refused_with_its_line() {
    let ran = simulate("--replay steps", "seed 1\n\nfly 3\n", None);
    assert_eq!(ran.code, Some(2));
    assert!(
        ran.stderr.contains("line 3") && ran.stderr.contains("--list-actions"),
        "{}",
        ran.stderr
    );
}
