//! Tells a restored home what happened to its chats after the backup.

use crate::state::erasure::pending::pending;
use crate::state::homes::{foreign_ids, is_foreign_chat};
use crate::state::view::{self, Held};
use crate::state::{chains, epochs, rows, tables};
use quorate_authz::chain::ChainId;
use quorate_authz::orders::StoredEpoch;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, HomeId, KeyId};
use quorate_protocol::backup::{
    CHATS_PER_PAGE, HeldChats, INVENTORY_KEYS_MAX, Inventory, InventoryRequest, RECENT_KEYS_MAX,
    ShareState,
};

fn state(kv: &dyn KvRead, home: &HomeId, key: &KeyId) -> Result<ShareState, KvError> {
    Ok(match view::share(kv, key)? {
        Held::Share(row) if row.home != *home => ShareState::Unknown,
        Held::Tombstone(stone) if stone.cause == rows::TombstoneCause::Moved => ShareState::Unknown,
        Held::Share(_) if pending(kv, key)?.is_none() => ShareState::Held,
        Held::Share(_) | Held::Tombstone(_) => ShareState::Destroyed,
        Held::Nothing => ShareState::Unknown,
    })
}

/// Returns a chat's content keys, the newest epoch first, or none unless one is held for `home`.
fn keys_of(kv: &dyn KvRead, home: &HomeId, chat: &ChatId) -> Result<Vec<StoredEpoch>, KvError> {
    let stored = epochs::scan(kv, (home, chat), epochs::content_from(0), INVENTORY_KEYS_MAX, true)?;
    for one in &stored {
        if state(kv, home, &one.key)? == ShareState::Held {
            return Ok(stored);
        }
    }
    Ok(Vec::new())
}

pub fn inventory(
    kv: &dyn KvRead,
    home: &HomeId,
    asked: &InventoryRequest,
) -> Result<Inventory, KvError> {
    let ids = asked.keys.iter().copied().take(INVENTORY_KEYS_MAX);
    let (foreign, is_foreign) =
        (foreign_ids(kv, home, ids.clone())?, is_foreign_chat(kv, home, &asked.chat)?);
    let keys = ids.map(|id| match is_foreign || foreign.contains(&id) {
        true => Ok(ShareState::Unknown),
        false => state(kv, home, &id),
    });
    let keys = keys.collect::<Result<_, _>>()?;
    let stored = keys_of(kv, home, &asked.chat)?;
    if stored.is_empty() || is_foreign {
        return Ok(Inventory { keys, ..Inventory::default() });
    }
    let recent = stored.iter().filter(|one| one.stored_ms >= asked.since_ms);
    Ok(Inventory {
        keys,
        recent: recent
            .filter_map(|one| Some((one.epoch.content()?, one.key)))
            .take(RECENT_KEYS_MAX)
            .collect(),
        holds_any: true,
        statements: chains::statements(kv, &ChainId::Chat(asked.chat), asked.from_statement)?,
    })
}

pub fn held_chats(
    kv: &dyn KvRead,
    home: &HomeId,
    after: Option<ChatId>,
) -> Result<HeldChats, KvError> {
    let chats = tables::HOME_CHAT
        .all()
        .after((home, after.unwrap_or_default()))
        .before((home, HeldChats::END));
    let mut page = HeldChats { chats: Vec::new(), until: HeldChats::END };
    for (count, (_, chat)) in (1..).zip(chats.keys(kv, CHATS_PER_PAGE)?) {
        if !keys_of(kv, home, &chat)?.is_empty() {
            page.chats.push(chat);
        }
        if count == CHATS_PER_PAGE {
            page.until = chat;
        }
    }
    Ok(page)
}
