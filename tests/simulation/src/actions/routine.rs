//! The beginning and the end of a run, the passing of time, and the upkeep that time needs.

use super::faults::copy_disks_of;
use super::renewals::renew;
use super::waiting::{calm_down, end_incidents, let_hours_pass, wait_until_ready};
use super::{DOCUMENTS, HOME_COPY, charter, inbox, members, operators, settings, users};
use crate::deployment::{DAY_MS, HOUR_MS, SECOND_MS};
use crate::invariants::INSPECTIONS_WAITING_MAX;
use crate::machine::now_ms;
use crate::model::Fate;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::nemesis::Rates;

/// Starts all nodes, and creates three users, who have a group at each home.
///
/// Only the first group has an admin list.
pub fn set_up(w: &mut World) -> Option<()> {
    w.start_nodes(&w.all_hosts());
    wait_until_ready(w)?;
    let model = &mut w.model;
    model.devices_renewed_ms = now_ms();
    model.issuing_keys_renewed_ms = now_ms();
    (model.operators_renewed_ms, model.statement_keys_renewed_ms) = (now_ms(), now_ms());
    charter::record_first(w);
    operators::set_up_auditor(w);
    std::fs::create_dir(DOCUMENTS).unwrap();
    w.quorate("order recipient-key --no-passphrase --out court.key");
    for (name, home) in ["anna", "bo", "cy"].into_iter().zip(w.homes().into_iter().cycle()) {
        users::sign_up_as(w, name, home)?;
    }
    for (chat, home) in w.homes().into_iter().enumerate() {
        users::create_with(w, home, chat, None, false)?;
        // The model does not know this message, so deletions leave a reason to keep its epoch.
        w.as_user(chat, format!("message send {} welcome", w.chat_id(chat))).field("id")?;
        (0..3).filter(|user| *user != chat).try_for_each(|user| members::add_to(w, chat, user))?;
    }
    members::keep_removed(w, 0, true)
}

pub fn wait(w: &mut World) -> Option<()> {
    let seconds = w.pick([1, 5, 35])?;
    w.run_for(seconds * SECOND_MS);
    w.tell(format!("{seconds} s have passed"));
    Some(())
}

/// Lets hours pass while all faults and freezes go on.
pub fn pass_hours(w: &mut World) -> Option<()> {
    let hours = w.pick([1, 2, 25, 50])?;
    let_hours_pass(w, hours)
}

/// Lets the requests that are on their way end, and then skips more than a day.
fn pass_a_day(w: &mut World) {
    w.run_for(2 * SECOND_MS);
    w.jump(DAY_MS + HOUR_MS);
}

/// Checks the invariants that need no action. Returns whether deletions or a move still wait.
fn inspect(w: &mut World) -> bool {
    end_incidents(w);
    if w.calm_ms() > Some(SECOND_MS) {
        // No request of a failed command is still on its way.
        w.model.chats.iter_mut().for_each(|chat| chat.may_be_cleared = false);
    }
    super::nodes::replace_rotten(w);
    super::status::check_replicas(w);
    charter::accept_everywhere(w);
    w.check_chats();
    super::moderation::check(w);
    inbox::check_inboxes(w);
    settings::check_settings(w);

    let has_deleters = |chat: usize| !w.model.chats[chat].deleters.is_empty();
    if w.live_chats().into_iter().any(has_deleters) || !w.model.settings.is_empty() {
        // The home needs a moment to replace the keys that a freeze has held back.
        w.run_for(5 * SECOND_MS);
    }
    for home in w.homes() {
        if w.model.homes[home].backup_ms.is_some() {
            operators::back_up_at(w, home);
        }
    }
    operators::follow_move(w, true);
    super::archive::check_archives(w);
    w.check_releases_are_logged();
    w.check_workers();
    w.look_at_deletions();
    let is_moving = w.model.is_moving() && !w.model.has_rolled_back_home();
    w.check_ended_keys() | w.check_deletions() | is_moving
}

pub fn pass_weeks(w: &mut World) -> Option<()> {
    inspect(w);
    if w.nemesis.is_on() && w.chance(0.3) {
        operators::back_up(w);
    }
    if w.nemesis.is_on() && w.chance(0.2) {
        super::evidence::report(w);
    }
    if w.chance(0.3) {
        let home = w.pick_any_home();
        copy_disks_of(w, home);
    }
    let ms = w.pick(23 * 24..25 * 24)? * HOUR_MS;
    renew(w, ms);
    if w.chance(0.5) {
        w.remove_cluster(HOME_COPY);
    }
    // Two jumps, so that work which waits for a day is done before the weeks have passed.
    pass_a_day(w);
    w.jump(ms - DAY_MS);
    w.tell(format!("{} days have passed", ms / DAY_MS));
    Some(())
}

/// Stops the random faults, lets all pending work end, and checks every invariant once more.
pub fn end_of_life(w: &mut World) -> Option<()> {
    w.set_rates(Rates::default());
    calm_down(w);
    renew(w, 0);
    for round in 0..=INSPECTIONS_WAITING_MAX + 1 {
        let is_misdeed_recent = w.model.misdeeds.iter().any(|misdeed| misdeed.due_ms > now_ms());
        // The first round always waits, because custodians delay some destructions by a day.
        if !inspect(w) && !is_misdeed_recent && round > 0 {
            break;
        }
        pass_a_day(w);
        wait_until_ready(w);
    }
    for chat in w.live_chats() {
        let items = w.model.chats[chat].items.clone().into_iter();
        for item in items.filter(|item| item.is_file && item.fate == Fate::Kept) {
            let soon_ms = now_ms() + 2 * DAY_MS;
            let Some(id) = item.id.filter(|_| item.expires_ms[0].is_none_or(|ms| ms > soon_ms))
            else {
                continue;
            };
            let reply = w.insist(|w| users::download_file(w, chat, &item.text, &id));
            if !reply.is_done {
                let what =
                    format!("{} of chat {chat} cannot be read: {}", item.text, reply.last_line());
                w.violate(Invariant::Durability, Some(chat), what);
            }
        }
    }
    w.homes().into_iter().for_each(|home| users::check_takes_chat(w, home));
    w.check_chains();
    operators::audit(w);
    super::status::check_status(w);
    super::evidence::verify_all(w)
}
