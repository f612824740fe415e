//! Makes an export's `names.json`, which says who its senders are (`docs/export.md`).

use super::online::Online;
use crate::commands::Context;
use quorate_client::directory::Directory;
use quorate_core::types::AccountId;
use quorate_signin::api::{Call, NAMES_MAX, Names};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};
use std::time::Duration;

/// The sign-in service limits lookups. These are a third of a minute's.
const ACCOUNTS_MAX: usize = 2_000;
const LOOKUP_WAIT: Duration = Duration::from_secs(5);
/// Begins the line of a message's sender. Lines inside its fields are indented further.
const SENDER: &[u8] = b"   \"from_id\": \"account";

/// Returns `own` and the senders with the lowest ids: one more than the file takes.
///
/// It reads the written files, because a continued export does not fetch all chats again.
pub(super) fn senders(dir: &Directory, own: AccountId) -> io::Result<BTreeSet<AccountId>> {
    let mut found = BTreeSet::from([own]);
    let folders = if_present(dir.list("chats".as_ref()))?.unwrap_or_default();
    for (folder, _) in folders.into_iter().filter(|(_, is_dir)| *is_dir) {
        // A skipped chat has none.
        let Some(file) = if_present(dir.open(&folder.join("telegram/result.json")))? else {
            continue;
        };
        for line in io::BufReader::new(file).split(b'\n') {
            found.extend(sender_in(&line?));
            if found.len() > ACCOUNTS_MAX + 1 {
                found.pop_last();
            }
        }
    }
    Ok(found)
}

fn if_present<T>(opened: io::Result<T>) -> io::Result<Option<T>> {
    match opened {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

fn sender_in(line: &[u8]) -> Option<AccountId> {
    let rest = std::str::from_utf8(line.strip_prefix(SENDER)?).ok()?;
    rest.split_once('"')?.0.parse().ok()
}

/// Returns the content of the file. Without an answer of the service, an account has no `username`.
pub(super) async fn look_up(
    senders: BTreeSet<AccountId>,
    contacts: &[Value],
    context: &Context,
) -> Value {
    let accounts = Vec::from_iter(senders.iter().copied().take(ACCOUNTS_MAX));
    let mut usernames = BTreeMap::new();
    if let Ok(online) = Online::open(context) {
        for batch in accounts.chunks(NAMES_MAX) {
            let call = online.service.call::<Names>(Call::Names { accounts: batch.to_vec() });
            let Ok(Ok(Names { names })) = tokio::time::timeout(LOOKUP_WAIT, call).await else {
                break;
            };
            for account in batch {
                let name = names.iter().find(|name| name.account == *account);
                usernames.insert(*account, name.and_then(|name| name.username.clone()));
            }
        }
    }
    let contacts = contacts.iter().filter_map(|c| Some((c["account"].as_str()?, &c["name"])));
    let contacts = BTreeMap::from_iter(contacts);
    let mut entries = Vec::new();
    for account in &accounts {
        let id = account.to_string();
        let mut entry = json!({"account": id, "contact_name": contacts.get(id.as_str())});
        if let Some(username) = usernames.get(account) {
            entry["username"] = json!(username);
        }
        entries.push(entry);
    }
    json!({"complete": usernames.len() == senders.len(), "accounts": entries})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_that_cannot_be_opened_is_an_error_and_a_missing_one_is_not() {
        let root = tempfile::tempdir().unwrap();
        let dir = Directory::containing(&root.path().join("x")).unwrap().0;
        let result = root.path().join("chats/1/telegram/result.json");
        std::fs::create_dir_all(result.parent().unwrap()).unwrap();
        assert_eq!(senders(&dir, AccountId([1; 32])).unwrap().len(), 1);
        std::fs::create_dir(result).unwrap();
        assert!(senders(&dir, AccountId([1; 32])).is_err());
    }
}
