//! Exports everything about an account into a directory, and verifies such a directory.
//!
//! `docs/export.md` specifies the files, and the TypeScript SDK writes the same.
//!
//! A file gets its name only when it is complete. A chat's `resume.json` says which version of the
//! chat its folder has, so another run keeps the folder, unless the chat or its files have changed.
//! That comparison also finds what a power failure has damaged, so chats need no sync of their own.
//! An export that lacks a home is signed too, but says so, and another run continues it.
//!
//! The export gives each object a name of its own, so no member chooses a path, and no file system
//! is needed to find collisions.

use super::session::Session;
use super::{blocks, export_names};
use crate::commands::Context;
use crate::commands::homes::{names_of, require_all};
use futures::StreamExt;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::device_id;
use quorate_client::accounts::now_ms;
use quorate_client::directory::{Directory, PartialFile, safe_name};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::homes::{Answers, HomeLimits, unlisted_home};
use quorate_client::{Client, ClientError, Dates, MissingHomes, objects};
use quorate_core::crypto::labels::SIGN_EXPORT;
use quorate_core::types::{AccountId, ChatId, CustodianId, DeploymentId, HomeId, PublicKey};
use quorate_deployment::pki::files::make_dir;
use quorate_protocol::api::events::{ChatEventsQuery, ListChatEvents};
use quorate_protocol::api::moderation::Blocks;
use quorate_protocol::api::objects::{ListObjects, ObjectsQuery};
use quorate_protocol::api::sync::MARKED_CHATS_MAX;
use quorate_protocol::api::{ChainQuery, Chat, ChatKindName, GetAccountChain};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::releases::{ListKeyReleases, ReleasesQuery};
use quorate_review::counted;
use quorate_telegram::completion::FilePaths;
use quorate_telegram::export::export_alone;
use quorate_terminal::output::{list, remark};
use quorate_terminal::progress::{Progress, announce_budget_wait};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Chats that an export reads at the same time.
pub(super) const CHATS_AT_ONCE: usize = 16;
/// Names the account, so that no other one continues the export.
const OWNER: &str = "account.json";
/// The hashes of all other files, as `b3sum --check` reads them.
const HASHES: &str = "BLAKE3SUMS";
const SIGNATURE: &str = "signature.json";
/// The homes that the export lacks, each with the reason. A complete export has no such file.
const INCOMPLETE: &str = "INCOMPLETE.json";
const SKIPPED: &str = "skipped.json";
/// It exists once the account's own home has answered.
const DRAFTS: &str = "drafts.json";
/// In each chat's folder: what a later run needs to keep it.
const RESUME: &str = "resume.json";
/// Takes the folders that cannot leave the export's directory. It is not part of the export.
const UNSIGNED: &str = "UNSIGNED";
const PAGE: usize = 200;

/// The payload of [`SIGNATURE`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SignedExport {
    deployment: DeploymentId,
    account: AccountId,
    made_ms: u64,
    /// BLAKE3 of [`HASHES`], hex.
    hashes: String,
}

/// The content of [`RESUME`].
#[derive(Default, Serialize, Deserialize)]
struct ExportedChat {
    home: Option<HomeId>,
    /// While the folder is being written: the chat's version when that began.
    #[serde(skip_serializing_if = "Option::is_none")]
    unfinished: Option<String>,
    skipped: Vec<String>,
    /// The chat's numbers of messages and of deleted ones, and a hash of its version and files.
    state: (u64, u64, String),
}

fn fill<'a>(dir: &'a Directory, name: &str, bytes: &[u8]) -> Result<PartialFile<'a>, Failure> {
    let partial = dir.partial(name.as_bytes())?;
    let written = partial.file.set_len(0).and_then(|()| (&partial.file).write_all(bytes));
    written.map_err(|e| partial.unwritable(&e))?;
    Ok(partial)
}

fn save(dir: &Directory, name: &str, bytes: &[u8]) -> Result<(), Failure> {
    let partial = fill(dir, name, bytes)?;
    partial.finish(name.as_ref(), true).map_err(|e| partial.unwritable(&e))
}

fn save_unsynced(dir: &Directory, name: &str, value: &Value) -> Result<(), Failure> {
    let partial = fill(dir, name, format!("{value:#}\n").as_bytes())?;
    partial.finish_unsynced(name.as_ref()).map_err(|e| partial.unwritable(&e))
}

/// Measures the time to write and hash the folder of an empty chat, in a temporary directory.
pub(super) fn measure_folder() -> Option<Duration> {
    const FOLDERS: u32 = 32;
    let scratch = tempfile::tempdir().ok()?;
    let dir = Directory::containing(&scratch.path().join(OWNER)).ok()?.0;
    let began = Instant::now();
    for n in 0..FOLDERS {
        for name in [RESUME, "chat.json", "telegram/result.json", RESUME] {
            save_unsynced(&dir, &format!("chats/{n}/{name}"), &Value::Null).ok()?;
        }
        hash_files(&dir, format!("chats/{n}").into()).ok()?;
    }
    hash_files(&dir, PathBuf::new()).ok()?;
    Some(began.elapsed() / FOLDERS)
}

fn save_json(dir: &Directory, name: &str, value: &Value) -> Result<(), Failure> {
    save(dir, name, format!("{value:#}\n").as_bytes())
}

fn json_lines(values: impl IntoIterator<Item = impl Serialize>) -> String {
    values.into_iter().map(|value| json!(value).to_string() + "\n").collect()
}

fn load<T: DeserializeOwned>(dir: &Directory, name: &str) -> Option<T> {
    serde_json::from_reader(io::BufReader::new(dir.open(name.as_ref()).ok()?)).ok()
}

/// Returns [`ExportedChat::state`] as it is now.
fn state_of(dir: &Directory, (id, chat): (ChatId, &Chat), version: &str) -> (u64, u64, String) {
    let lines = hash_files(dir, format!("chats/{id}").into()).unwrap_or_default();
    let own = format!("  chats/{id}/{RESUME}");
    let files = String::from_iter(lines.lines().filter(|line| !line.ends_with(&own)));
    let hash = blake3::hash((files + version).as_bytes());
    (chat.messages, chat.deleted, hash.to_string())
}

/// Returns a text that changes with each message, edit, deletion, statement and restore.
pub(super) async fn version_of(client: &Client, chat: ChatId) -> Result<String, Failure> {
    // The home answers a position that is ahead of the chat's with the chat's own.
    let query = ChatEventsQuery { after: format!("{}.0.0.00000000", u64::MAX) };
    let now = client.call(&ListChatEvents { chat, query }).await?;
    Ok(format!("{} {}", now.restored_ms, now.position))
}

/// Returns the lines of [`HASHES`] for the files that are below `root` now.
fn hash_files(dir: &Directory, root: PathBuf) -> io::Result<String> {
    let (mut lines, mut folders) = (BTreeMap::new(), vec![root]);
    while let Some(folder) = folders.pop() {
        for (path, is_dir) in dir.list(&folder)? {
            if is_dir {
                folders.extend((path.as_os_str() != UNSIGNED).then_some(path));
            } else if ![HASHES, SIGNATURE].iter().any(|name| path.as_os_str() == *name) {
                let hash = blake3::Hasher::new().update_reader(dir.open(&path)?)?.finalize();
                // A line break would let one file pass for two.
                let name = path.to_string_lossy().replace('\n', "\\n");
                lines.insert(path, format!("{hash}  {name}\n"));
            }
        }
    }
    Ok(lines.into_values().collect())
}

/// Opens a directory that is empty, or has an unfinished or incomplete export of `account`.
fn begin(path: &Path, account: AccountId) -> Result<Directory, Failure> {
    if !path.exists() {
        make_dir(path)?;
    }
    let (dir, owner) = (Directory::containing(&path.join(OWNER))?.0, json!({"account": account}));
    for name in [OWNER, HASHES, SIGNATURE, INCOMPLETE] {
        dir.partial(name.as_bytes())?.discard();
    }
    let has_gaps = path.join(INCOMPLETE).exists()
        || load::<Vec<String>>(&dir, SKIPPED).is_some_and(|skipped| !skipped.is_empty());
    if dir.list("".as_ref()).map_err(|e| Failure::file("list", path, &e))?.is_empty() {
        save_json(&dir, OWNER, &owner)?;
    } else if load(&dir, OWNER) != Some(owner) || (path.join(SIGNATURE).exists() && !has_gaps) {
        let what = format!("{} has a finished export or other files", path.display());
        return Err(Failure::new(Exit::Conflict, "file_exists", what, "name an empty directory"));
    }
    remove(&path.join(SIGNATURE))?;
    Ok(dir)
}

fn remove(file: &Path) -> Result<(), Failure> {
    match std::fs::remove_file(file) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(Failure::file("remove", file, &e)),
        _ => Ok(()),
    }
}

fn remove_folder(folder: &Path) -> Result<(), Failure> {
    std::fs::remove_dir_all(folder).map_err(|e| Failure::file("remove", folder, &e))
}

/// Moves a folder to the first place that takes it, and returns that place.
fn move_aside(folder: &Path, [beside, inside]: &[PathBuf; 2]) -> Result<PathBuf, Failure> {
    let move_to = |place: &Path| -> Result<PathBuf, Failure> {
        let parent = place.parent().unwrap_or(place);
        make_dir(parent)?;
        std::fs::rename(folder, place).map(|()| place.to_owned()).map_err(|e| {
            let _ = std::fs::remove_dir(parent);
            Failure::file("move away", folder, &e)
        })
    };
    move_to(beside).or_else(|_| move_to(inside))
}

/// An export in progress.
struct Export<'a> {
    path: &'a Path,
    dir: Directory,
    account: AccountId,
    has_several_homes: bool,
    progress: Progress,
}

/// What the homes have delivered, apart from the chats' folders.
#[derive(Default)]
struct Collected {
    /// Every chat that a home has listed.
    chats: BTreeSet<ChatId>,
    contacts: Vec<Value>,
    marks: Vec<Value>,
    /// `None` until the account's home has delivered them.
    drafts: Option<Value>,
    blocks: Vec<Blocks>,
    /// By custodian, like the next one.
    devices: BTreeMap<String, Value>,
    settings: BTreeMap<String, Value>,
    /// Whether the account's home has delivered `devices` and `settings`.
    has_own_views: bool,
    /// The homes that custodians serve.
    served: BTreeSet<HomeId>,
    skipped: Vec<String>,
    resumed: usize,
}

/// Writes the export. Its progress counts up to the estimated number of `messages`.
pub async fn write(
    path: &Path,
    limits: HomeLimits,
    messages: u64,
    context: &Context,
) -> CommandResult {
    let session = Session::open(context)?;
    let homes = context.homes()?.map(|client| client.with_budget_wait(announce_budget_wait));
    let account = session.keystore.account;
    let progress = Progress::new("export", context.output, false);
    progress.begin(messages, 0);
    let has_several_homes = homes.has_several();
    let Answers { answered, mut missing } = homes.reachable().await?;
    let (own, mut all) = (homes.own_name().await?, Collected::default());
    // The lists are written anew, so they would lose what the own home delivered earlier.
    let had_own_home = path.join(DRAFTS).exists();
    let require_own_home = |missing: &MissingHomes| {
        if !had_own_home || !missing.contains_key(&own) {
            return Ok(());
        }
        let next = "run the command again when it answers, or export into another directory";
        require_all(missing, "this export cannot continue without the account's home", next)
    };
    require_own_home(&missing)?;
    let export = Export { path, dir: begin(path, account)?, account, has_several_homes, progress };
    if homes.has_left(&own) {
        remark(format!(
            "The account's home {own} is not in the charter. The export lacks its chats, drafts and contacts."
        ));
    }
    for (home, client) in own_first(&answered, &own) {
        let written = export.write_home(client, home, *home == own, &mut all);
        match homes.within(home, limits, written).await {
            Err(e) if homes.has_several() && e.code != ErrorCode::File => {
                missing.insert(home.clone(), e);
                require_own_home(&missing)?;
            }
            result => result?,
        }
        // The user may not wait for the next home.
        if has_several_homes && *home == own {
            export.write_lists(&all, &missing)?;
        }
    }
    export.progress.end();
    let unlisted = all.served.iter().filter(|home| homes.names().all(|name| name != *home));
    missing.extend(unlisted.map(|home| (home.clone(), unlisted_home(home))));
    export.write_lists(&all, &missing)?;

    let dir = &export.dir;
    let senders =
        export_names::senders(dir, account).map_err(|e| Failure::file("read", path, &e))?;
    let names = Box::pin(export_names::look_up(senders, &all.contacts, context)).await;
    save_json(dir, "names.json", &names)?;
    let lines = hash_files(dir, PathBuf::new()).map_err(|e| Failure::file("read", path, &e))?;
    dir.sync_file_system().map_err(|e| Failure::file("write", path, &e))?;
    save(dir, HASHES, lines.as_bytes())?;
    let (deployment, key) = (session.keystore.deployment, session.keystore.key()?);
    let hashes = blake3::hash(lines.as_bytes()).to_string();
    let signed = SignedExport { deployment, account, made_ms: now_ms(), hashes };
    save_json(dir, SIGNATURE, &json!(Envelope::sign(SIGN_EXPORT, &deployment, &signed, &[&key])))?;
    let Collected { chats, resumed, skipped, .. } = all;
    let (chats, files) = (chats.len(), lines.lines().count());
    let value = json!({
        "chats": chats, "resumed": resumed, "files": files, "skipped": skipped,
        "missing_homes": names_of(&missing),
    });
    context.show(&value, || {
        format!("Exported {} to {} ({files} files)", counted(chats, "chat"), path.display())
            + &list("Skipped", skipped.iter())
    })?;
    let next = "once client.toml lists these homes and they answer, run the same command again; it keeps the finished chats. For a home with much data, raise --seconds-per-home or --megabytes-per-home";
    require_all(&missing, "the export is incomplete", next)?;
    Ok(if skipped.is_empty() { Exit::Ok } else { Exit::Partial })
}

/// Orders the homes so that no other one can hold up the account's own.
fn own_first<'a, T>(homes: &'a BTreeMap<HomeId, T>, own: &HomeId) -> Vec<(&'a HomeId, &'a T)> {
    let mut homes = Vec::from_iter(homes);
    homes.sort_by_key(|(home, _)| *home != own);
    homes
}

impl Export<'_> {
    /// Exports what one home has. Only the account's own has drafts and contacts.
    async fn write_home(
        &self,
        client: &Client,
        home: &HomeId,
        is_own: bool,
        all: &mut Collected,
    ) -> Result<(), Failure> {
        let (collector, mut after) = (client.collector(), None::<String>);
        loop {
            let page = collector.list_chats(after.as_deref(), PAGE, false).await?;
            let (clients, mut updates) = ((client, &collector), Vec::new());
            for chat in &page.chats {
                let id: ChatId = chat.id.parse().map_err(Failure::bad_answer)?;
                updates
                    .push(async move { (id, self.update_chat(clients, home, (id, chat)).await) });
            }
            let mut updates = futures::stream::iter(updates).buffered(CHATS_AT_ONCE);
            while let Some((id, updated)) = updates.next().await {
                let (done, is_kept) = updated?;
                all.chats.insert(id);
                all.skipped.extend(done.skipped);
                all.resumed += usize::from(is_kept);
            }
            if page.next <= after {
                break;
            }
            after = page.next.clone();
        }
        self.remove_unlisted(home, all)?;
        read_custodians(self, &client.collector(), (home, is_own), all).await?;
        let read = read_inbox(client, is_own, all).await;
        note_failure(read, "read marks, drafts and contacts", &mut all.skipped)?;
        all.blocks.push(client.blocks().await?);
        Ok(())
    }

    /// Writes a chat's folder, unless it is current. The flag says that it was kept.
    async fn update_chat(
        &self,
        clients: (&Client, &Client),
        home: &HomeId,
        (id, chat): (ChatId, &Chat),
    ) -> Result<(ExportedChat, bool), Failure> {
        let (dir, name) = (&self.dir, format!("chats/{id}/{RESUME}"));
        // The version is read before the content, so the next run notices a change in between.
        let version = match version_of(clients.0, id).await {
            Err(e) if is_temporary(&e) => return Err(e),
            version => version.ok(),
        };
        let state = || version.as_deref().map(|version| state_of(dir, (id, chat), version));
        let is_current = |done: &ExportedChat| state().is_some_and(|state| state == done.state);
        let mut earlier: Option<ExportedChat> = load(dir, &name);
        if let Some(done) = earlier.take_if(|done| is_current(done)) {
            self.progress.skip(chat.messages.saturating_sub(chat.deleted));
            return Ok((done, true));
        }
        let folder = self.path.join(format!("chats/{id}"));
        // An outdated copy may hold files that were damaged, or deleted in the chat.
        let can_continue =
            version.is_some() && earlier.is_some_and(|earlier| earlier.unfinished == version);
        let places = self.places_aside(&format!("{id}-outdated"))?;
        let outdated = || places.iter().find(|place| place.exists());
        if !can_continue && dir.list(format!("chats/{id}").as_ref()).is_ok() {
            match outdated() {
                // The folder is an incomplete replacement of that copy.
                Some(_) => remove_folder(&folder)?,
                None => drop(move_aside(&folder, &places)?),
            }
        }
        let mut done = ExportedChat {
            home: Some(home.clone()),
            unfinished: version.clone(),
            ..ExportedChat::default()
        };
        save_unsynced(dir, &name, &json!(done))?;
        done.unfinished = None;
        let result = write_chat(clients, (id, chat), &folder, &self.progress, &mut done).await;
        // Without a state, the next run tries the chat again.
        if result.is_ok() && done.skipped.is_empty() {
            done.state = state().unwrap_or_default();
            if let Some(copy) = outdated() {
                remove_folder(copy)?;
                // This fails while the directory has other folders.
                let _ = copy.parent().map(std::fs::remove_dir);
            }
        } else if let Some(copy) = outdated() {
            remark(format!("Kept the earlier copy of an incomplete chat in {}.", copy.display()));
        }
        note_failure(result, &format!("chat {id}"), &mut done.skipped)?;
        save_unsynced(dir, &name, &json!(done))?;
        Ok((done, false))
    }

    /// Returns two paths for a folder: beside the export, and inside it for a mount point.
    fn places_aside(&self, name: &str) -> Result<[PathBuf; 2], Failure> {
        let export = self.path.canonicalize().map_err(|e| Failure::file("read", self.path, &e))?;
        Ok([export.with_added_extension("removed"), export.join(UNSIGNED)].map(|d| d.join(name)))
    }

    /// Moves the chats that `home` no longer lists out of the export.
    ///
    /// They are not deleted: if the home has lost them, or lies, they are the user's only copy.
    fn remove_unlisted(&self, home: &HomeId, all: &Collected) -> Result<(), Failure> {
        let folders = match self.dir.list("chats".as_ref()) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            listed => listed.map_err(|e| Failure::file("list", &self.path.join("chats"), &e))?,
        };
        for (folder, _) in folders {
            let id = folder.file_name().and_then(|name| name.to_str()?.parse::<ChatId>().ok());
            let Some(id) = id.filter(|id| !all.chats.contains(id)) else { continue };
            let earlier = load::<ExportedChat>(&self.dir, &format!("chats/{id}/{RESUME}"));
            if earlier.and_then(|chat| chat.home).is_none_or(|own| own == *home) {
                let places = self.places_aside(&format!("{id}-{}", now_ms()))?;
                let to = move_aside(&self.path.join(folder), &places)?;
                remark(format!(
                    "Moved a chat that home {home} no longer lists to {}. Delete it unless you need it.",
                    to.display()
                ));
            }
        }
        Ok(())
    }

    fn write_lists(&self, all: &Collected, missing: &MissingHomes) -> Result<(), Failure> {
        for (name, value) in [
            ("contacts.json", json!(all.contacts)),
            ("blocks.json", json!(blocks::merge(all.blocks.iter()))),
            ("marks.json", json!(all.marks)),
            ("devices.json", json!(all.devices)),
            ("settings.json", json!(all.settings)),
            (SKIPPED, json!(all.skipped)),
        ] {
            save_json(&self.dir, name, &value)?;
        }
        if let Some(drafts) = &all.drafts {
            save_json(&self.dir, DRAFTS, drafts)?;
        }
        if missing.is_empty() {
            return remove(&self.path.join(INCOMPLETE));
        }
        let reasons = BTreeMap::from_iter(missing.iter().map(|(home, e)| (home, &e.what)));
        save_json(&self.dir, INCOMPLETE, &json!({"missing_homes": reasons}))
    }
}

/// Whether a later run could succeed.
fn is_temporary(e: &Failure) -> bool {
    // A custodian's refusal can be permanent, and must not keep the other chats from their owner.
    let is_refused = e.quorum.as_ref().is_some_and(|quorum| !quorum.refused.is_empty());
    let is_outage = e.exit == Exit::NoQuorum && !is_refused;
    is_outage || e.exit == Exit::Unavailable || e.code == ErrorCode::File
}

/// Lists a failure as skipped, unless a later run could succeed.
fn note_failure(
    result: Result<(), Failure>,
    item: &str,
    skipped: &mut Vec<String>,
) -> Result<(), Failure> {
    let Err(e) = result else { return Ok(()) };
    if is_temporary(&e) {
        return Err(e);
    }
    skipped.push(format!("{item}: {}", e.what));
    Ok(())
}

async fn write_chat(
    (client, collector): (&Client, &Client),
    (id, chat): (ChatId, &Chat),
    folder: &Path,
    progress: &Progress,
    done: &mut ExportedChat,
) -> Result<(), Failure> {
    let dir = Directory::containing(&folder.join(RESUME))?.0;
    let own = client.signer().map(|signer| signer.account().to_string());
    // Members are listed in order of id, so the list starts just before the account.
    let before = own.as_ref().map(|id| format!("{id:.32}{:032}", 0));
    let is_dialogue = chat.kind == ChatKindName::Dialogue;
    let after = before.as_deref().filter(|_| !is_dialogue);
    let members = collector.members(&chat.id, after, PAGE).await?.members;
    let membership = members.iter().find(|member| Some(&member.account) == own.as_ref());
    let other = members.iter().find(|member| is_dialogue && Some(&member.account) != own.as_ref());
    let about = json!({
        "id": id, "home": done.home, "kind": chat.kind, "public": chat.public,
        "created_ms": chat.created_ms, "ttl_s": chat.ttl_s,
        "partner": other.map(|member| &member.account), "membership": membership,
    });
    save_unsynced(&dir, "chat.json", &about)?;
    let deletions = collector.deletions(id).await?;
    if !deletions.is_empty() {
        save(&dir, "deletions.jsonl", json_lines(deletions).as_bytes())?;
    }

    let (reader, mut paths) = (client.with_old(&[id], Dates::ALL), FilePaths::new());
    let written = write_objects(&reader, id, &dir, &mut paths, &mut done.skipped).await;
    note_failure(written, &format!("files of chat {id}"), &mut done.skipped)?;
    let partial = fill(&dir, "result.json", &[])?;
    let report = |count| progress.advance(count, 0);
    let summary = export_alone(client, &chat.id, &mut &partial.file, &paths, &report).await;
    let summary = summary.inspect_err(|_| partial.discard())?;
    partial
        .finish_unsynced(Path::new("telegram/result.json"))
        .map_err(|e| partial.unwritable(&e))?;
    done.skipped.extend(summary.skipped.iter().map(ToString::to_string));
    if chat.annotations.is_some() {
        let written = write_annotations(&reader, chat, &dir).await;
        note_failure(written, &format!("annotations of chat {id}"), &mut done.skipped)?;
    }
    Ok(())
}

/// Writes the records that are not messages, one on each line. Telegram's form has no place for them.
async fn write_annotations(client: &Client, chat: &Chat, dir: &Directory) -> Result<(), Failure> {
    let partial = dir.partial(b"annotations.jsonl")?;
    partial.file.set_len(0).map_err(|e| partial.unwritable(&e))?;
    let mut next = Some(1);
    while let Some(from) = next.filter(|from| *from <= chat.messages) {
        let page = client.page_with_annotations(&chat.id, from, PAGE).await;
        let page = page.and_then(|page| client.require_open(&page, chat.messages).map(|()| page));
        let page = page.inspect_err(|_| partial.discard())?;
        let annotations = page.messages.iter().filter(|record| record.annotation.is_some());
        let lines = json_lines(annotations);
        std::io::Write::write_all(&mut &partial.file, lines.as_bytes())
            .map_err(|e| partial.unwritable(&e))?;
        next = page.next.filter(|next| *next > from);
    }
    partial.finish_unsynced(Path::new("annotations.jsonl")).map_err(|e| partial.unwritable(&e))
}

/// Downloads a chat's files, and notes their `paths`. No member chooses more than the end of a name.
async fn write_objects(
    client: &Client,
    chat: ChatId,
    dir: &Directory,
    paths: &mut FilePaths,
    skipped: &mut Vec<String>,
) -> Result<(), Failure> {
    let mut after = None;
    loop {
        let query = ObjectsQuery { after, ..ObjectsQuery::default() };
        let page = client.call(&ListObjects { chat, query }).await?;
        for object in &page.objects {
            let id = object.id.parse().map_err(Failure::bad_answer)?;
            let name = format!("files/{}", safe_name(&id, object.name.as_deref().unwrap_or("")));
            let path = Path::new("telegram").join(&name);
            let length = dir.open(&path).and_then(|file| file.metadata()).map(|about| about.len());
            if length.ok() != Some(object.length) {
                let file = objects::download(client, &chat.to_string(), object, dir, &|_| {}).await;
                // Like the messages from that time, it is not the account's to export.
                if file.as_ref().is_err_and(|e| e.code == ErrorCode::EpochBeforeMembership) {
                    continue;
                }
                let result = file.and_then(|f| f.finish(&path, true).map_err(|e| f.unwritable(&e)));
                note_failure(result, &format!("file {id} of chat {chat}"), skipped)?;
            }
            paths.insert(id.to_string(), name);
        }
        let next = page.next.and_then(|id| id.parse().ok());
        if next <= after {
            return Ok(());
        }
        after = next;
    }
}

/// Reads the read marks at one home. At the account's own, also the drafts and the address book.
async fn read_inbox(client: &Client, is_own: bool, all: &mut Collected) -> Result<(), Failure> {
    let inbox = client.inbox().await?;
    let marks = inbox.accepted().map(|r| json!({"chat": r.chat, "role": r.role, "mark": r.mark}));
    all.marks.extend(marks);
    if inbox.is_full() {
        all.skipped.push(format!("read marks: an inbox has only the first {MARKED_CHATS_MAX}"));
    }
    if is_own {
        let settings = client.settings(&inbox).await?;
        all.contacts.extend(settings.contacts().iter().map(|contact| json!(contact)));
        all.drafts = Some(json!(settings.drafts()));
    }
    Ok(())
}

/// Reads what each custodian stores about the account, and which keys it released to this home.
async fn read_custodians(
    export: &Export<'_>,
    client: &Client,
    (home, is_own): (&HomeId, bool),
    all: &mut Collected,
) -> Result<(), Failure> {
    let account = export.account;
    let chain = client.call(&GetAccountChain { account, query: ChainQuery::default() }).await?;
    all.skipped.extend(chain.unreachable.iter().map(|id| format!("custodian {id}: no answer")));
    // One custodian alone must not keep every export from being complete.
    let views = || chain.custodians.values();
    let is_served = |name: &&String| {
        views().filter(|view| view.homes.contains(name)).count() >= views().len().min(2)
    };
    let served = views().flat_map(|view| &view.homes).filter(is_served);
    all.served.extend(served.filter_map(|name| HomeId::new(name).ok()));
    for (name, view) in &chain.custodians {
        let mut settings = json!(view);
        let devices = settings.as_object_mut().and_then(|o| o.shift_remove("devices"));
        if !all.has_own_views {
            all.devices.entry(name.clone()).or_insert(json!(devices));
            all.settings.entry(name.clone()).or_insert(settings);
        }
    }
    all.has_own_views |= is_own;
    for name in chain.custodians.keys() {
        let custodian: CustodianId = name.parse().map_err(Failure::bad_answer)?;
        let (mut found, mut from) = (Vec::new(), None);
        loop {
            let query = ReleasesQuery { custodian: Some(custodian.clone()), from };
            let page = match client.call(&ListKeyReleases { account, query }).await {
                // The home did answer, so it must not count as missing.
                Err(e @ ClientError::Problem(_)) if export.has_several_homes => {
                    let item = format!("key releases of custodian {name} to home {home}");
                    all.skipped.push(format!("{item} are incomplete: {}", Failure::from(e).what));
                    break;
                }
                result => result?,
            };
            found.extend(page.releases);
            from = page.next.filter(|next| from.is_none_or(|from| *next < from));
            if from.is_none() {
                break;
            }
        }
        let file = format!("key-releases/{home}/{custodian}.jsonl");
        save(&export.dir, &file, json_lines(found).as_bytes())?;
    }
    Ok(())
}

pub fn verify(path: &Path, context: &Context) -> CommandResult {
    let invalid = |why: String| {
        let what = format!("{} is not an unchanged export: {why}", path.display());
        Failure::new(Exit::Failed, "export_changed", what, "use another copy, or export again")
    };
    let dir = Directory::containing(&path.join(SIGNATURE))?.0;
    let check = |envelope: Envelope| {
        let signed: SignedExport = envelope.read("export").ok()?;
        let signers = envelope.signers(SIGN_EXPORT, &signed.deployment).ok()?;
        let [key] = Vec::from_iter(signers)[..] else { return None };
        let lines = io::read_to_string(dir.open(HASHES.as_ref()).ok()?).ok()?;
        (blake3::hash(lines.as_bytes()).to_string() == signed.hashes)
            .then_some((signed, key, lines))
    };
    let checked = load(&dir, SIGNATURE).and_then(check);
    let (SignedExport { account, made_ms, .. }, key, expected) =
        checked.ok_or_else(|| invalid(format!("{SIGNATURE} does not sign {HASHES}")))?;
    let found = hash_files(&dir, PathBuf::new()).map_err(|e| invalid(e.to_string()))?;
    let [expected, found] =
        [&expected, &found].map(|text| BTreeSet::from_iter(text.split_terminator('\n')));
    if let Some(line) = expected.symmetric_difference(&found).next() {
        let name = line.split_once("  ").map_or(*line, |(_, name)| name);
        return Err(invalid(format!("{name} was changed, added or removed")));
    }
    let (device, files) = (device_id(&PublicKey(key)), found.len());
    if path.join(UNSIGNED).exists() {
        remark(format!(
            "warning: the folder {UNSIGNED} is not part of the export, and was not verified"
        ));
    }
    let incomplete: Value = load(&dir, INCOMPLETE).unwrap_or_default();
    let missing =
        Vec::from_iter(incomplete["missing_homes"].as_object().into_iter().flat_map(|m| m.keys()));
    let value = json!({
        "account": account, "device": device, "made_ms": made_ms, "files": files,
        "missing_homes": missing,
    });
    context.show(&value, || {
        format!("Verified {files} files of account {account}\nSigned by device {device}; check that it is the account's")
            + &list("The export is incomplete. It lacks these homes", missing.iter())
    })?;
    Ok(if missing.is_empty() { Exit::Ok } else { Exit::Partial })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_home_is_exported_first() {
        let home = |name: &str| HomeId::new(name).unwrap();
        let homes = BTreeMap::from([(home("ae"), 0), (home("eu"), 1), (home("us"), 2)]);
        let order = Vec::from_iter(own_first(&homes, &home("us")).into_iter().map(|(_, n)| *n));
        assert_eq!(order, [2, 0, 1]);
    }
}
