//! `quorate-node salvage`: continues without damaged pages, and says what is lost.

use crate::{Exit, failed, misconfigured};
use quorate_deployment::config::{ClusterRole, Config, StoreKind};
use quorate_deployment::pki::Descriptor;
use quorate_node::server;
use quorate_platform::boxed;
use quorate_raft::cluster::count_known_nodes;
use quorate_raft::salvage::{Salvage, SalvageError, SalvageRules};
use quorate_raft::storage::group_dir;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;

#[boxed]
pub async fn run(config: &Config, accepted: bool, json: bool) -> Result<(), Exit> {
    let machine = server::machine(&Descriptor::load(&config.trust.own).map_err(failed)?);
    let (machine, dir) = (&*machine.map_err(failed)?, &config.data_dir);
    let (rules, items, instead, next) = if config.role == ClusterRole::Home {
        use quorate_home::salvage::{EXPENDABLE, repair};
        (
            SalvageRules { machine, expendable: EXPENDABLE, repair },
            "records",
            "use `quorate home restore` (docs/operations/restore.md)",
            "It stays closed until you run `quorate home take-over`. Older backups may have the lost records, so copy them before the next backup.",
        )
    } else {
        use quorate_custody::salvage::{EXPENDABLE, repair};
        (
            SalvageRules { machine, expendable: EXPENDABLE, repair },
            "shares",
            "replace the custodian (docs/operations/companies.md)",
            "It stays closed until its officers accept the loss. Then each home must run `quorate custodian refresh`.",
        )
    };
    let instead = format!("If no other node has the data, {instead}");
    if config.store.kind != StoreKind::Redb || !group_dir(dir, 0).exists() {
        let what = format!("{} has no store of the kind redb", dir.display());
        return Err(misconfigured(format!("{what}; check data_dir. {instead}")));
    }
    let storage = server::open_storage(config).map_err(failed)?;
    let (mut text, mut groups) = (String::new(), Vec::new());
    let (mut waiting, mut states) = (Vec::new(), BTreeMap::new());
    for group in 0..config.groups() {
        let prepared = Salvage::prepare(dir, &storage, group, &rules).await.map_err(|e| match e {
            SalvageError::Unsafe(_) => failed(format!("group {group}: {e}. {instead}")),
            SalvageError::Io(_) => failed(format!("group {group}: {e}")),
        });
        let Some(salvage) = prepared? else { continue };
        groups.push(json!({"group": group, "lost": salvage.lost.as_ref().map(|(loss, _)| loss)}));
        let Some((loss, state)) = &salvage.lost else {
            salvage.finish().map_err(|e| failed(SalvageError::Io(e)))?;
            text += &format!(
                "Removed the damaged store of group {group}. The next start rebuilds it from intact files.\n"
            );
            continue;
        };
        let tables = Vec::from_iter(loss.tables.iter().copied()).join(", ");
        text += &format!("Group {group} has lost rows of these tables: {tables}\n");
        text.extend(loss.chats.iter().map(|(chat, n)| format!("  {items} of chat {chat}: {n}\n")));
        states.insert(group, state.clone());
        waiting.push(salvage);
    }
    let is_done = accepted || waiting.is_empty();
    if groups.is_empty() {
        text += "Found no damaged store.\n";
    } else if accepted && !waiting.is_empty() {
        // The peers go first, so that no crash leaves them in a cluster with a different state.
        server::recover_storage(config, &storage, &states).await.map_err(failed)?;
        waiting.iter().try_for_each(Salvage::finish).map_err(|e| failed(SalvageError::Io(e)))?;
        text += &format!(
            "Salvaged node {}, which is now its cluster's only member. Start it. {next}\n",
            config.node
        );
    }
    storage.close().map_err(failed)?;
    if json {
        text = format!("{}\n", json!({"done": is_done, "damaged": groups}));
    }
    let _ = write!(std::io::stdout(), "{text}");
    if is_done {
        return Ok(());
    }
    let peers = match count_known_nodes(dir) {
        1 => "",
        _ => {
            ", and all other nodes; if one of them is intact, use its data instead (docs/operations/nodes.md)"
        }
    };
    Err(misconfigured(format!(
        "no row was given up. Repeat with --i-accept-losing-acknowledged-writes to give up these rows{peers}"
    )))
}
