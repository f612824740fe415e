//! Everything that can happen in a run. To add an action, write a function and list it here.

mod archive;
mod charter;
mod drill;
mod evidence;
mod faults;
mod homes;
mod hostile;
mod members;
mod nodes;
mod officers;
mod operators;
mod races;
mod renewals;
mod routine;
mod status;
mod upgrades;
mod users;
mod waiting;

pub use evidence::keep_proof;
pub use routine::{end_of_life, set_up};

use crate::world::{Interludes, World};
use hostile::forks;
use users::{annotations, inbox, large_chats, moderation, names, recovery_code, search, settings};

pub const AUTHORITIES: [&str; 2] = ["id-ee", "id-jp"];

pub const HOME_COPY: &str = "home-copy";

/// The directory with the documents that courts served.
pub const DOCUMENTS: &str = "documents";

pub struct Action {
    pub name: &'static str,
    /// How often it is drawn, relative to the others in its list. With 0, only scripts use it.
    pub weight: u32,
    /// Returns `None` if the action was not possible, or failed.
    pub run: fn(&mut World) -> Option<()>,
}

impl Action {
    pub fn all() -> impl Iterator<Item = &'static Self> {
        EVERYDAY.iter().chain([&PASS_WEEKS]).chain(FEATURES.iter().flat_map(|(_, list)| *list))
    }

    pub fn feature(&self) -> &'static str {
        let found = FEATURES.iter().find(|(_, list)| list.iter().any(|a| a.name == self.name));
        let other = if self.name == PASS_WEEKS.name { "upkeep" } else { "everyday" };
        found.map_or(other, |(name, _)| name)
    }

    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|action| action.name == name)
    }
}

const fn action(name: &'static str, weight: u32, run: fn(&mut World) -> Option<()>) -> Action {
    Action { name, weight, run }
}

pub static PASS_WEEKS: Action = action("pass-weeks", 0, routine::pass_weeks);

/// Actions that every part of a run has, because the others would have nothing to act on.
pub static EVERYDAY: &[Action] = &[
    action("create-chat", 8, users::create_chat),
    action("send", 60, users::send),
    action("delete", 40, users::delete),
    action("upload", 6, users::upload),
    action("download", 4, users::download),
    action("read", 8, users::read),
    action("search", 8, search::search),
    action("wait", 6, routine::wait),
    action("calm-down", 2, waiting::calm_down),
    action("status", 3, status::check_status),
];

pub const INTERLUDES: Interludes = Interludes {
    before_waiting: status::check_status,
    meanwhile: &[
        users::send,
        users::send,
        users::send,
        users::delete,
        users::delete,
        users::edit,
        users::upload,
        users::read,
        operators::back_up_meanwhile,
        operators::transfer_leader,
        operators::rotate_keys,
        operators::disclose_metadata,
    ],
};

/// The other actions, grouped by feature.
pub static FEATURES: &[(&str, &[Action])] = &[
    (
        "deletions",
        &[
            action("edit", 16, users::edit),
            action("delete-for-me", 3, users::delete_for_me),
            action("set-timer", 3, members::set_timer),
            action("read-removed", 2, members::read_removed),
            action("clear-chat", 2, members::clear_chat),
            action("delete-chat", 1, members::delete_chat),
            action("cancel-deletion", 3, members::cancel_deletion),
        ],
    ),
    (
        "members",
        &[
            action("add-member", 8, members::add),
            action("remove-member", 4, members::remove),
            action("join", 4, members::join),
            action("leave", 3, members::leave),
            action("hide-after-leaving", 2, members::hide_after_leaving),
            action("leave-last", 1, users::leave_last),
            action("change-role", 2, members::change_role),
            action("trespass", 5, hostile::trespass),
            action("rejoin-with-altered-link", 12, hostile::rejoin_with_altered_link),
        ],
    ),
    (
        "forks",
        &[
            action("custodian-forks-chat", 4, forks::custodian_forks_chat),
            action("home-numbers-twice", 4, forks::home_numbers_twice),
            action("lose-statement", 4, forks::lose_statement),
            action("lose-statement-in-partition", 6, forks::lose_statement_in_partition),
            action("lose-statement-in-restore", 1, forks::lose_statement_in_restore),
            action("lose-statement-in-move", 1, forks::lose_statement_in_move),
        ],
    ),
    (
        "large-chats",
        &[
            action("allow-subscribers", 3, large_chats::allow_subscribers),
            action("subscribe", 5, large_chats::subscribe),
            action("subscriber-sends", 2, large_chats::subscriber_sends),
            action("make-private", 1, large_chats::make_private),
            action("add-many", 4, large_chats::add_many),
        ],
    ),
    (
        "moderation",
        &[
            action("block", 3, moderation::block),
            action("ban", 3, moderation::ban),
            action("take-down", 3, moderation::take_down),
            action("lift-restriction", 4, moderation::lift),
            action("add-bot", 3, moderation::add_bot),
        ],
    ),
    (
        "names",
        &[action("send-by-title", 6, names::send_by_title), action("forward", 4, names::forward)],
    ),
    (
        "inboxes",
        &[
            action("open-inbox", 4, inbox::open_inbox),
            action("search-everywhere", 3, search::search_everywhere),
            action("mark-read", 6, inbox::mark_read),
            action("annotate", 4, annotations::annotate),
            action("follow-channel", 2, inbox::follow_channel),
            action("save-contact", 3, settings::save_contact),
            action("save-draft", 4, settings::save_draft),
            action("end-setting", 4, settings::end_setting),
        ],
    ),
    (
        "accounts",
        &[
            action("sign-up", 2, users::sign_up),
            action("export", 2, users::export),
            action("lose-device", 5, users::lose_device),
            action("steal-phone", 3, users::steal_phone),
            action("use-lost-device", 3, hostile::use_lost_device),
            action("recover-account", 4, users::recover_account),
            action("recover-with-code", 3, recovery_code::recover),
            action("attack-recovery-code", 2, recovery_code::attack),
            action("close-account", 1, users::close_account),
        ],
    ),
    (
        "backups",
        &[
            action("back-up", 6, operators::back_up),
            action("back-up-unmounted", 2, operators::back_up_unmounted),
            action("restore", 8, operators::restore),
            action("disclose-metadata", 3, operators::disclose_metadata),
            action("restore-drill", 3, drill::restore_drill),
            action("restore-beside-home", 6, operators::restore_beside_home),
            action("use-second-home", 8, operators::use_home_copy),
        ],
    ),
    (
        "custodians",
        &[
            action("rotate-keys", 2, operators::rotate_keys),
            action("renew-keys", 0, renewals::renew_keys),
            action("end-keys", 0, renewals::end_keys),
            action("refresh-shares", 1, operators::refresh_shares),
            action("replace-custodian", 2, operators::replace_custodian),
            action("lose-custodian", 3, operators::lose_custodian),
            action("custodian-leaves", 3, operators::custodian_leaves),
        ],
    ),
    (
        "archives",
        &[
            action("start-archive", 4, archive::start),
            action("stop-archive", 3, archive::stop),
            action("crash-while-archiving", 3, archive::crash_while_archiving),
            action("bucket-outage", 2, archive::bucket_outage),
            action("damage-archive", 2, archive::damage_file),
        ],
    ),
    (
        "homes",
        &[
            action("add-home", 1, homes::add_home),
            action("home-outage", 3, homes::home_outage),
            action("change-account-at-both-homes", 3, homes::change_account_at_both_homes),
            action("audit-without-journal", 1, homes::audit_without_journal),
            action("custodian-leaves-early", 1, homes::custodian_leaves_early),
            action("other-home-stores", 2, hostile::other_home::store),
            action("other-home-looks-up", 2, hostile::other_home::look_up),
            action("other-home-releases", 2, hostile::other_home::release),
            action("other-home-erases", 2, hostile::other_home::erase),
            action("other-home-blocks", 2, hostile::other_home::block),
        ],
    ),
    (
        "charter",
        &[
            action("revise-charter", 4, charter::revise_charter),
            action("catch-up", 2, charter::catch_up),
            action("upgrade-two-custodians", 0, upgrades::upgrade_two_custodians),
            action("raise-level", 0, upgrades::raise_level),
            action("sign-next-level", 0, forks::sign_next_level),
            action("home-replays-revision", 2, hostile::charter::replay_revision),
            action("home-replays-signatures", 2, hostile::charter::replay_signatures),
            action("home-reuses-number", 2, hostile::charter::reuse_number),
            action("home-forks-charter", 2, hostile::charter::fork),
            action("home-swaps-key", 2, hostile::charter::swap_key),
            action("home-slips-in-officers", 2, hostile::charter::slip_in_officers),
            action("home-weakens-policy", 2, hostile::charter::weaken_policy),
            action("home-brings-back-authority", 1, hostile::charter::bring_back_authority),
        ],
    ),
    (
        "officers",
        &[
            action("freeze", 3, officers::freeze),
            action("freeze-everywhere", 3, officers::freeze_everywhere),
            action("thaw", 3, officers::thaw),
            action("hold", 1, officers::hold),
            action("hold-everywhere", 1, officers::hold_everywhere),
            action("shred", 3, officers::shred),
            action("open-order", 4, officers::open_order),
            action("execute-order", 5, officers::execute_order),
            action("decide-budget", 3, officers::decide_budget),
            action("pass-hours", 4, routine::pass_hours),
        ],
    ),
    (
        "machines",
        &[
            action("restart", 3, operators::restart),
            action("transfer-leader", 2, operators::transfer_leader),
            action("add-node", 2, nodes::add),
            action("remove-node", 2, nodes::remove),
            action("replace-node", 2, nodes::replace),
            action("outage", 1, faults::outage),
            action("crash", 1, faults::crash),
            action("power-cut", 0, faults::power_cut),
            action("clock-ahead", 0, faults::clock_ahead),
            action("damage-pages", 0, faults::damage_pages),
            action("replace-peers", 0, nodes::replace_peers),
            action("audit-lagging-node", 0, races::audit_lagging_node),
            action("close-before-erasure", 0, races::close_before_erasure),
            action("renew-with-fast-clock", 0, races::renew_with_fast_clock),
            action("tear-backlog", 0, races::tear_backlog),
            action("hand-over-in-read", 0, races::hand_over_in_read),
            action("hand-over-in-list", 0, races::hand_over_in_list),
            action("stop-leader-in-read", 0, races::stop_leader_in_read),
            action("stop-followers-in-read", 0, races::stop_followers_in_read),
            action("drill-before-delivery", 0, races::drill_before_delivery),
        ],
    ),
    (
        "audits",
        &[
            action("audit", 3, operators::audit),
            action("report", 3, evidence::report),
            action("verify-evidence", 4, evidence::verify_all),
        ],
    ),
    (
        "old-disks",
        &[
            action("copy-disks", 8, faults::copy_disks),
            action("old-custodian-disks", 2, faults::old_custodian_disks),
            action("old-home-disks", 5, hostile::old_home_disks),
        ],
    ),
    (
        "attacks",
        &[
            action("custodian-replays-grants", 3, hostile::custodian_replays_grants),
            action("custodian-sends-false-shares", 2, hostile::custodian_sends_false_shares),
            action("custodian-skips-grant-check", 3, hostile::custodian_skips_grant_check),
            action("home-asks-for-shares", 6, hostile::home_asks_for_shares),
            action("home-lies-about-dates", 6, hostile::history::lie_about_dates),
            action("home-replays-deletion", 2, hostile::history::replay_deletion),
            action("home-asks-to-erase", 5, hostile::home_asks_to_erase),
            action("home-ignores-timer", 3, hostile::home_ignores_timer),
            action("cancel-erasures", 3, hostile::cancel_erasures),
        ],
    ),
];
