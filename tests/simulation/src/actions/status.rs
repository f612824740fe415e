//! Checks that what the status calls `ok` works.

use super::hostile::{ask_many, grant_of, release_request};
use crate::model::ChatNo;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::nemesis::RECOVERY_MS;
use quorate_authz::grant::GrantRefusal;
use quorate_protocol::peer::{CustodianReply, CustodianRequest, Refusal, ShareResult};
use std::collections::BTreeMap;

/// Asks each custodian that a home shows as `ok` for a share, with a valid grant.
pub fn check_status(w: &mut World) -> Option<()> {
    let is_usable = |chat: &usize| !w.model.is_rolled_back(w.home_of(*chat));
    let chat = w.live_chats().into_iter().find(is_usable).filter(|_| w.model.hostile.is_none())?;
    let (home, id, began_ms) = (w.home_of(chat), w.chat_id(chat).parse().unwrap(), w.uptime_ms());
    let status = w.at_home(home, "status").json_lines().find(|line| line["clusters"].is_array())?;
    let shown = status["clusters"].as_array().unwrap();
    let mut sound = w.custodians();
    sound.retain(|at| {
        shown.iter().any(|cluster| cluster["name"] == *at && cluster["state"] == "ok")
    });
    w.tell(format!("the status of {home} shows these custodians as ok: {}", sound.join(", ")));
    if shown.iter().any(|cluster| cluster["name"] == home && cluster["state"] == "ok") {
        check_home_serves(w, chat, began_ms);
    }
    let key = w.openable_keys(|_, row| row.chat == id).pop()?;
    let grant = grant_of(&w.model.users[w.model.chats[chat].creator].keystore, home, id);
    let request = release_request(w, chat, key, grant, rand::random());
    let replies =
        BTreeMap::from_iter(ask_many(w, home, &sound, &[CustodianRequest::Release(request)]));
    // The status may lag behind a fault.
    (w.faultless_ms() >= Some(w.uptime_ms() - began_ms + RECOVERY_MS)).then_some(())?;
    for custodian in sound {
        let fault = match replies.get(custodian) {
            // It may rightly lack the share or the newest statements, or have frozen the chat.
            Some(CustodianReply::Release(reply)) => match &reply.shares[0] {
                ShareResult::Refused(
                    why @ (Refusal::Grant(GrantRefusal::Expired) | Refusal::Damaged),
                ) => {
                    format!("refuses a valid grant: {why:?}")
                }
                _ => continue,
            },
            other => format!("answers a valid grant with {other:?}"),
        };
        let cause = if w.logs.ahead_ms_of(custodian) > 0 { "; its log is ahead" } else { "" };
        let what = format!("the status shows {custodian} as ok, but it {fault}{cause}");
        w.violate(Invariant::VisibleFailure, None, what);
    }
    Some(())
}

/// Checks that a chat's home, which was `ok` at the uptime `ok_ms`, reads from all shards and takes a write.
fn check_home_serves(w: &mut World, chat: ChatNo, ok_ms: u64) {
    let home = w.home_of(chat);
    // Neither needs a key, so no freeze is in their way.
    for line in ["home takedown list".into(), format!("home takedown lift {}", w.chat_id(chat))] {
        let reply = w.at_home(home, &line);
        if !reply.is_done && !w.is_disturbed(ok_ms, RECOVERY_MS) {
            let what =
                format!("the status shows {home} as ok, but `{line}` fails: {}", reply.last_line());
            w.violate(Invariant::VisibleFailure, None, what);
        }
    }
}

/// Checks that ready nodes which have applied the same entries have the same data.
pub fn check_replicas(w: &mut World) {
    let (mut hashes, mut faults) = (BTreeMap::new(), Vec::new());
    for node in w.deployment.nodes.iter().filter(|n| w.deployment.hosts_of(n.cluster).len() > 1) {
        let groups =
            node.inspect(|node| node.not_ready().is_empty().then(|| node.cluster().groups()));
        for group in groups.flatten().unwrap_or_default() {
            let Ok((applied, hash)) = group.state_hash() else {
                faults.push(format!("{node} is ready, but cannot read its data"));
                continue;
            };
            let first = hashes.entry((node.cluster, group.id(), applied)).or_insert((node, hash));
            if first.1 != hash {
                faults.push(format!("{} and {node} are ready, but have different data", first.0));
            }
        }
    }
    faults.into_iter().for_each(|what| w.violate(Invariant::VisibleFailure, None, what));
}
