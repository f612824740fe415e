//! A restore drill beside the running home.

use super::operators::{backups_of, takeover_options};
use super::users;
use super::waiting::end_incidents;
use crate::deployment::{ALL_DATES, DIR, DRILL_DIR, MINUTE_MS, SECOND_MS, files_in};
use crate::machine::now_ms;
use crate::model::ChatNo;
use crate::violation::Invariant;
use crate::world::commands::Reply;
use crate::world::{SETTLE_MS, World};
use std::path::Path;

/// Proves the newest backup. The drill must change nothing, and show nothing that was deleted.
pub fn restore_drill(w: &mut World) -> Option<()> {
    let chat =
        w.pick_chat().filter(|chat| w.model.users[w.model.chats[*chat].creator].is_active)?;
    let home = Some(w.home_of(chat)).filter(|home| w.model.homes[home].is_restorable())?;
    end_incidents(w);
    // Another backup would change the target.
    w.act_alone();
    w.run_for(MINUTE_MS / 4);
    if w.model.incidents.contains("a change of nodes") {
        catch_up(w, home)?;
    }
    let created = w.at_home(home, format!("home new-drill {DIR}/{home} {DRILL_DIR}"));
    w.tell_result("an operator creates a drill's node", &created)?;
    w.deployment.start_drill();
    let backups = files_in(Path::new(&backups_of(home)));
    let result = run(w, chat);
    if files_in(Path::new(&backups_of(home))) != backups {
        w.violate(Invariant::Durability, None, "a drill changes the backup target");
    }
    w.deployment.end_drill();
    result
}

/// Gives the home's own directory the custodians' present addresses.
fn catch_up(w: &mut World, home: &'static str) -> Option<()> {
    let files =
        w.custodians().into_iter().chain([home]).map(|at| format!(" {DIR}/{at}/descriptor.json"));
    let line = format!("home catch-up {DIR}/{home}{}", String::from_iter(files));
    let reply = w.insist(|w| w.at_home(home, &line));
    w.require_done("a home cannot catch up with the custodians' nodes", &reply)
}

fn run(w: &mut World, chat: ChatNo) -> Option<()> {
    let (home, backups) = (w.home_of(chat), backups_of(w.home_of(chat)));
    // A drill that ends and fails is no reason to repeat it.
    let reply = w.insist(|w| {
        let reply =
            as_creator(w, chat, &format!("home restore {backups} --drill --since 1970-01-01"));
        Reply { is_done: reply.json()["drill_passed"].is_boolean(), ..reply }
    });
    if w.tell_result("the operator runs a drill", &reply).is_none() {
        w.violate(
            Invariant::Progress,
            None,
            format!("a drill does not end: {}", reply.last_line()),
        );
        return None;
    }
    if reply.json()["messages_decrypted"] != 0 {
        w.model.drill_ms = Some(now_ms());
    }
    let is_undamaged = w.model.incidents.iter().all(|incident| *incident == "a move")
        && w.model.chats.iter().all(|chat| chat.incidents.is_empty() && !chat.is_forfeit);
    if reply.text.contains("does not open") && is_undamaged {
        let what = format!("a drill cannot decrypt the backup: {}", reply.last_line());
        w.violate(Invariant::Durability, Some(chat), what);
    }

    users::delete(w);
    w.run_for(5 * SECOND_MS);
    w.wait_for_calm(SETTLE_MS);
    // A drill learns of deletions from the custodians, as a restore does.
    let settled_ms = w.model.settled_ms;
    for chat in w.live_chats_at(home) {
        let line = format!("message history {} --from 1 --limit 1000 {ALL_DATES}", w.chat_id(chat));
        let shown = as_creator(w, chat, &line).text;
        w.check_deleted_is_hidden("a drill", &shown, settled_ms);
    }
    for line in [
        format!("message send {} trial", w.chat_id(chat)),
        format!("home backup {backups}"),
        format!("home take-over {}", takeover_options(home)),
    ] {
        if as_creator(w, chat, &line).is_done {
            w.violate(Invariant::Permission, Some(chat), format!("a drill carries out `{line}`"));
        }
    }
    Some(())
}

fn as_creator(w: &mut World, chat: ChatNo, line: &str) -> Reply {
    w.as_user(w.model.chats[chat].creator, format!("--deployment {DRILL_DIR} {line}"))
}
