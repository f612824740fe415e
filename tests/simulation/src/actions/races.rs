//! Narrow races that have shown faults of Quorate. A seed would lose them with the next change of the code.

use super::operators::{admit_auditor, back_up_at, run_audit};
use super::renewals::renew;
use super::users::{create_chat, create_with, give_up_account, send, send_as};
use super::waiting::{let_hours_pass, wait_until_ready};
use crate::deployment::{CLIENT, DAY_MS, FIRST_CUSTODIANS, HOUR_MS, SECOND_MS};
use crate::machine::{Death, Host, now_ms};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use crate::world::nemesis::{Effect, Fault, RECOVERY_MS};
use quorate_net::failpoints::fail;

const HISTORY: &str = "message history";

/// Lists the nodes that lead no shard.
fn followers_of(w: &World, cluster: &str) -> Vec<Host> {
    let mut hosts = w.deployment.hosts_of(cluster);
    hosts.retain(|host| {
        let groups = w.deployment.node(*host).inspect(|node| node.cluster().groups());
        groups.is_some_and(|groups| groups.iter().all(|group| !group.is_leader()))
    });
    hosts
}

/// Lets a follower's disk fall behind the commits, and cuts its power while it writes the backlog.
pub fn tear_backlog(w: &mut World) -> Option<()> {
    let home = w.pick_any_home();
    // Only some power cuts keep the beginning of a write, and lose its end.
    for _ in 0..10 {
        let host = followers_of(w, home).pop()?;
        w.during(Effect::DiskStall, vec![host], |w| (0..4).try_for_each(|_| send(w)))?;
        w.deployment.machines.crash_in_sync(w.deployment.node(host).pid()?, 0, Death::PowerCut);
        wait_until_ready(w)?;
    }
    Some(())
}

/// Runs `act` with a chat's home, while slow custodians are sending it shares for `command`.
fn during_read(
    w: &mut World,
    command: &str,
    act: impl FnOnce(&mut World, &str) -> Option<()>,
) -> Option<Reply> {
    let chat = w.pick_chat()?;
    let_hours_pass(w, 1)?;
    w.wait_for_calm(RECOVERY_MS);
    let keystore = &w.model.users[w.model.chats[chat].creator].keystore;
    let line = format!("--keystore {keystore} {command} {}", w.chat_id(chat));
    for (custodian, ms) in FIRST_CUSTODIANS.into_iter().zip([800, 300, 300]) {
        w.inject(Fault::new(Effect::Delay { ms }, w.deployment.hosts_of(custodian), 5 * SECOND_MS));
    }
    let read = w.begin_command(CLIENT, &line);
    w.run_for(200);
    let result = act(w, w.home_of(chat));
    let reply = w.finish_command(read);
    w.wait_for_calm(RECOVERY_MS);
    result.map(|()| reply)
}

fn hand_over(w: &mut World, home: &str) -> Option<()> {
    let to = followers_of(w, home).pop()?.number;
    let reply = w.quorate(format!("cluster transfer-leader {home} --to {to}"));
    w.tell_result(format!("{home} changes its leader during a read"), &reply)
}

pub fn hand_over_in_read(w: &mut World) -> Option<()> {
    during_read(w, HISTORY, hand_over).map(drop)
}

pub fn hand_over_in_list(w: &mut World) -> Option<()> {
    let list = during_read(w, "object list", hand_over)?;
    if list.json()["objects"].get(0)?["opened"] != true {
        w.violate(Invariant::Durability, None, "a change of leader hides the name of a file");
    }
    Some(())
}

pub fn stop_leader_in_read(w: &mut World) -> Option<()> {
    during_read(w, HISTORY, |w, home| {
        let mut leaders = w.deployment.hosts_of(home);
        leaders.retain(|host| !followers_of(w, home).contains(host));
        stop_for_a_while(w, &leaders)
    })
    .map(drop)
}

pub fn stop_followers_in_read(w: &mut World) -> Option<()> {
    during_read(w, HISTORY, |w, home| stop_for_a_while(w, &followers_of(w, home))).map(drop)
}

/// Stops nodes as SIGTERM does. That is no fault, so it excuses no lost receipt.
fn stop_for_a_while(w: &mut World, hosts: &[Host]) -> Option<()> {
    for host in hosts {
        w.deployment.stop(*host);
        w.tell(format!("an operator stops {}", w.deployment.node(*host)));
    }
    w.run_for(RECOVERY_MS);
    w.start_nodes(hosts);
    wait_until_ready(w)
}

/// Runs an auditor's drill after a custodian is back, and before the home has sent the share that it missed.
pub fn drill_before_delivery(w: &mut World) -> Option<()> {
    const SENDERS: [&str; 2] = ["worker::deliver-shares", "worker::repair-shares"];
    SENDERS.iter().for_each(|worker| fail::cfg(*worker, "return").unwrap());
    w.during(Effect::Down(Death::Kill), w.deployment.hosts_of(FIRST_CUSTODIANS[0]), |w| {
        create_chat(w);
        let chat = w.model.chats.len() - 1;
        send_as(w, chat, w.model.chats[chat].creator);
        w.run_for(3 * RECOVERY_MS);
    });
    w.wait_for_calm(RECOVERY_MS);
    let chat = w.model.chats.len() - 1;
    let reply =
        w.as_user(w.model.chats[chat].creator, format!("audit drill --chat {}", w.chat_id(chat)));
    SENDERS.iter().for_each(fail::remove);
    if let Some(finding) = reply.json()["findings"].get(0) {
        w.violate(Invariant::HonestAudit, Some(chat), format!("a drill says {}", finding["what"]));
    }
    w.tell(format!(
        "a drill cannot test chat {chat}: {}",
        reply.json()["inconclusive"].get(0)?["what"]
    ));
    Some(())
}

/// Audits while the first node of a custodian lacks the newest entries.
pub fn audit_lagging_node(w: &mut World) -> Option<()> {
    admit_auditor(w);
    w.run_for(SECOND_MS);
    let clusters = FIRST_CUSTODIANS.map(|name| w.deployment.hosts_of(name));
    let first = clusters.iter().find(|hosts| hosts.len() > 1)?[0];
    let others = Vec::from_iter(w.all_hosts().into_iter().filter(|host| *host != first));
    let reply = w.during(Effect::Partition { others, is_one_way: false }, vec![first], |w| {
        w.run_for(RECOVERY_MS);
        create_chat(w)?;
        w.run_for(RECOVERY_MS);
        Some(run_audit(w, &w.homes(), "audits", String::new()))
    })?;
    w.check_audit(&reply, true);
    reply.json_lines().any(|line| line.get("findings").is_some()).then_some(())
}

/// Closes an account while a replaced key of its private chat waits for the next backup.
pub fn close_before_erasure(w: &mut World) -> Option<()> {
    let (home, user, chat) = (w.pick_any_home(), w.model.users.len() - 1, w.model.chats.len());
    create_with(w, home, user, None, false)?;
    let id = w.chat_id(chat);
    let message = w.as_user(user, format!("message send {id} text")).field("id")?;
    back_up_at(w, home)?;
    w.as_user(user, format!("message delete {id} {message} --now")).field("id")?;
    w.run_for(RECOVERY_MS);
    let reply = w.with_code(user, "account close --yes");
    give_up_account(w, user);
    w.model.chats[chat].deleted_ms = Some(now_ms());
    w.run_for(RECOVERY_MS);
    w.tell_result(format!("{} closes the account", w.name(user)), &reply)
}

/// Lets weeks pass while a home's clocks are ahead, so that its nodes may renew with a wrong date.
pub fn renew_with_fast_clock(w: &mut World) -> Option<()> {
    let (home, ms) = (w.pick_any_home(), 24 * DAY_MS);
    renew(w, ms);
    let effect = Effect::Clock { skew_ms: 2 * HOUR_MS as i64 };
    w.during(effect, w.deployment.hosts_of(home), |w| w.jump(ms));
    renew(w, 0);
    Some(())
}
