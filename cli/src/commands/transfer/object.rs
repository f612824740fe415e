//! `quorate object`: photos, videos and documents of a chat.

use crate::commands::Context;
use crate::commands::args::DatesArgs;
use crate::commands::chats::deletion::{DeleteArgs, delete};
use crate::commands::chats::timers::parse_seconds;
use crate::commands::names::ChatArg;
use quorate_authz::deletion::DeletionScope;
use quorate_client::directory::{is_plain, safe_name};
use quorate_client::encrypted::{self, FileKey};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::objects::{self, Source};
use quorate_client::private_file;
use quorate_core::types::{BlobId, ChatId};
use quorate_deployment::pki::files;
use quorate_protocol::api::DeletionTarget;
use quorate_protocol::api::objects::{
    AbandonUpload, ListObjects, OBJECTS_PER_PAGE_MAX, Object, ObjectList, ObjectsQuery,
};
use quorate_protocol::api::timers::SEEN_TTL_S_MAX;
use quorate_protocol::operation::PageLimit;
use quorate_terminal::output::{StdoutWriter, more, remark, table, time, until_reader_leaves};
use quorate_terminal::progress::Progress;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum ObjectCommand {
    /// Upload a file; run it again to continue an interrupted upload
    ///
    /// The same path, length and time of last change give the same object. Without --key, the command cannot tell a
    /// repetition from a new upload, so it uploads a deleted file again. It also does that if the chat has another
    /// timer by now.
    Put {
        /// The chat
        chat: ChatArg,
        /// The file
        file: PathBuf,
        /// Name in the chat [default: the file's name]
        #[arg(long)]
        name: Option<String>,
        /// Media type, such as image/png [default: guessed from the file's name]
        #[arg(long = "type", value_name = "TYPE")]
        media_type: Option<String>,
        /// Idempotency key; another key uploads another object [default: from the file's path, length and time]
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
        /// In a dialogue: delete the object this long after the other person has downloaded it, 1s to 1h
        #[arg(long, value_name = "TIME", value_parser = parse_seconds::<SEEN_TTL_S_MAX>)]
        seen_ttl: Option<u32>,
        /// Encrypt it on this device with the key in this file, which is created if it is missing
        ///
        /// No server gets the key. Use a chat of the kind own for identity documents, and a dialogue with a timer for media of
        /// secret chats. The object has no name, unless you give --name.
        #[arg(long, value_name = "KEY_FILE", conflicts_with = "media_type")]
        encrypt: Option<PathBuf>,
        /// Show no progress
        #[arg(long)]
        quiet: bool,
    },
    /// Download an object; run it again to continue an interrupted download
    ///
    /// The file gets mode 0600. Without --out, it has the name that its uploader chose, or ID-NAME if that name is
    /// unsafe.
    Get {
        /// The chat
        chat: ChatArg,
        /// The object
        id: BlobId,
        /// File to write, or - for standard output [default: the object's name]
        #[arg(long, short)]
        out: Option<PathBuf>,
        /// Replace the file that --out names
        #[arg(long, requires = "out")]
        force: bool,
        /// Decrypt it with the key that `put --encrypt` used
        #[arg(long, value_name = "KEY_FILE")]
        decrypt: Option<PathBuf>,
        /// If the object expires after it was seen, sign its deletion; such an object needs this
        #[arg(long)]
        mark_seen: bool,
        /// Show no progress
        #[arg(long)]
        quiet: bool,
        #[command(flatten)]
        dates: DatesArgs,
    },
    /// List a chat's objects in order of id
    List {
        /// The chat
        chat: ChatArg,
        /// Maximum number of objects
        #[arg(long, default_value_t = 100)]
        limit: usize,
        /// Begin after this object
        #[arg(long, value_name = "ID")]
        after: Option<BlobId>,
        #[command(flatten)]
        dates: DatesArgs,
    },
    /// Delete objects for everyone
    Delete {
        /// The chat
        chat: ChatArg,
        /// The objects, at most 32
        #[arg(required = true, value_name = "ID")]
        ids: Vec<BlobId>,
        #[command(flatten)]
        how: DeleteArgs,
        #[command(flatten)]
        dates: DatesArgs,
    },
    /// Cancel an unfinished upload and delete its data
    Abandon {
        /// The chat
        chat: ChatArg,
        /// The upload
        id: BlobId,
    },
}

pub async fn run(command: ObjectCommand, context: &Context) -> CommandResult {
    match command {
        ObjectCommand::Put { chat, file, name, media_type, key, seen_ttl, encrypt, quiet } => {
            let chat = context.chat_to_send(&chat).await?;
            let mut source = Source::of(&file, &context.deployment()?.secret()?)?;
            source.name = name.or(source.name.filter(|_| encrypt.is_none()));
            source.media_type = media_type.or(source.media_type);
            source.seen_ttl_s = seen_ttl;
            source.is_key_derived = key.is_none();
            source.key = key.unwrap_or(source.key);
            if encrypt.as_ref().is_some_and(|path| !path.exists()) {
                // A refusal must leave no unused key behind.
                encrypted::check_chat(&context.client_of(chat).await?, &chat.to_string()).await?;
            }
            let file_key = encrypt.as_deref().map(read_or_create_key).transpose()?;
            let object = put(chat, &source, file_key.as_ref(), quiet, context).await?;
            context.done(&object, || object.id.clone())
        }
        ObjectCommand::Get { chat, id, out, force, decrypt, mark_seen, quiet, dates } => {
            let key = decrypt.as_deref().map(read_key).transpose()?;
            let chat = match mark_seen {
                true => context.verified_chat(&chat).await?,
                false => dates.chat(&chat, context).await?,
            };
            let (client, chat_id, chat) =
                (dates.client(chat, context).await?, chat, chat.to_string());
            let object = client.object(&chat, &id.to_string()).await?;
            if key.is_none() && object.media_type.as_deref() == Some(encrypted::MEDIA_TYPE) {
                remark("Its sender encrypted this file; --decrypt KEY_FILE makes it readable.");
            }
            let is_own = client.signer().is_some_and(|s| s.account().to_string() == object.account);
            let has_timer = object.seen_ttl_s.is_some() && !is_own;
            // The home can claim a timer, to get a deletion statement for a read.
            if has_timer && !mark_seen {
                let what = "the home says that this object expires after it was seen";
                return Err(Failure::usage(
                    what,
                    "to download it and sign its deletion, add --mark-seen",
                ));
            }
            let mark_seen = async {
                if !has_timer {
                    return Ok(None);
                }
                client.mark_seen(chat_id, id).await
            };
            if out.as_ref().is_some_and(|o| o.as_os_str() == "-") {
                let stream = async {
                    // A reader that has left has not seen the file, so that must be an error.
                    let out: &mut (dyn std::io::Write + Send) =
                        if has_timer { &mut std::io::stdout() } else { &mut StdoutWriter };
                    match &key {
                        Some(key) => {
                            encrypted::write(&client, &chat, &object, key, out, &|_| {}).await?
                        }
                        None => {
                            objects::write_rest(&client, &chat, &object, 0, out, &|_| {}).await?
                        }
                    }
                    let flushed = out.flush();
                    flushed.map_err(|e| Failure::file("write", "standard output".as_ref(), &e))?;
                    Ok(Exit::Ok)
                };
                let exit =
                    if has_timer { stream.await } else { until_reader_leaves(stream).await }?;
                mark_seen.await?;
                return Ok(exit);
            }
            let out = out.unwrap_or_else(|| file_name(&id, &object));
            let progress = Progress::of_bytes("download", context.output, quiet);
            progress.begin(0, object.length);
            let report = |bytes| progress.advance(0, bytes);
            let downloaded = match &key {
                Some(key) => {
                    encrypted::get(&client, &chat, &object, key, &out, force, &report).await
                }
                None => objects::get(&client, &chat, &object, &out, force, &report).await,
            };
            progress.end();
            downloaded?;
            let mut value = serde_json::json!(object);
            value["file"] = out.to_string_lossy().into();
            // A decrypted file is shorter than its object.
            let length = std::fs::metadata(&out).map_or(object.length, |file| file.len());
            let mut text = format!("Downloaded {} ({length} bytes)", out.display());
            if let Some(timer) = mark_seen.await? {
                value["expires_ms"] = timer.expires_ms.into();
                text += &format!("\nThe home deletes it at {}.", time(timer.expires_ms));
            }
            context.done(&value, || text.clone())
        }
        ObjectCommand::List { chat, limit, after, dates } => {
            list(dates.chat(&chat, context).await?, limit, after, dates, context).await
        }
        ObjectCommand::Delete { chat, ids, how, dates } => {
            let chat = context.verified_chat(&chat).await?;
            let target = DeletionTarget::new(DeletionScope::Anyone, &[]).with_objects(&ids);
            delete(&dates.client(chat, context).await?, chat, &[target], how, context).await
        }
        ObjectCommand::Abandon { chat, id } => {
            let chat = context.chat_with_remark(&chat).await?;
            context.client_of(chat).await?.call(&AbandonUpload { chat, object: id }).await?;
            let value = serde_json::json!({"id": id, "abandoned": true});
            context.done(&value, || format!("Cancelled upload {id}"))
        }
    }
}

fn read_key(path: &Path) -> Result<FileKey, Failure> {
    let text = private_file::read(path, "read the key in")?;
    let key = private_file::parse_seed(std::str::from_utf8(&text).unwrap_or_default().trim());
    let next = "name a file that `quorate object put --encrypt` created";
    key.map(FileKey).map_err(|why| Failure::usage(format!("{}: {why}", path.display()), next))
}

/// The key is on the disk before the upload begins, so that a crash cannot lose it.
fn read_or_create_key(path: &Path) -> Result<FileKey, Failure> {
    if !path.exists() {
        files::create_secret32(path, &FileKey::generate(&mut rand::rng()).0)?;
        files::sync_parent(path).map_err(|e| Failure::file("sync", path, &e))?;
        remark(format!("Created {}. Without it, nobody can read the file.", path.display()));
    }
    read_key(path)
}

/// Uploads a file and shows progress. With `key`, it encrypts the file first.
pub(crate) async fn put(
    chat: ChatId,
    source: &Source,
    key: Option<&FileKey>,
    quiet: bool,
    context: &Context,
) -> Result<Object, Failure> {
    let (client, chat) = (context.homes()?.for_writing(chat).await?, &chat.to_string());
    let progress = Progress::of_bytes("upload", context.output, quiet);
    progress.begin(0, std::fs::metadata(&source.path).map_or(0, |m| m.len()));
    let report = |bytes| progress.advance(0, bytes);
    let object = match key {
        Some(key) => encrypted::put(&client, chat, source, key, &report).await,
        None => objects::put(&client, chat, source, &report).await,
    };
    progress.end();
    object
}

/// Makes a safe local file name from the object's name, which another user may have chosen.
fn file_name(id: &BlobId, object: &Object) -> PathBuf {
    let name = object.name.as_deref().unwrap_or_default();
    if is_plain(name) && !name.contains('/') { name.into() } else { safe_name(id, name).into() }
}

async fn list(
    chat: ChatId,
    limit: usize,
    after: Option<BlobId>,
    dates: DatesArgs,
    context: &Context,
) -> CommandResult {
    let client = dates.client(chat, context).await?.collector();
    let mut all = ObjectList { objects: Vec::new(), next: after.map(|id| id.to_string()) };
    while all.objects.len() < limit {
        let want = (limit - all.objects.len()).min(OBJECTS_PER_PAGE_MAX);
        let after = all.next.map(|id| id.parse()).transpose().map_err(Failure::bad_answer)?;
        let query = ObjectsQuery { after, limit: PageLimit(want) };
        let page = client.call(&ListObjects { chat, query }).await?;
        all.objects.extend(page.objects);
        all.next = page.next;
        if all.next.is_none() {
            break;
        }
    }
    context.done(&all, || {
        let rows = all.objects.iter().map(|o| {
            let name = match o.opened {
                true => o.name.clone().unwrap_or_default(),
                false => "(needs --since, or cannot be decrypted now)".to_owned(),
            };
            let media_type = o.media_type.clone().unwrap_or_default();
            [o.id.clone(), time(o.at_ms), o.length.to_string(), media_type, name]
        });
        table(["object", "uploaded", "bytes", "type", "name"], rows) + &more(all.next.as_deref())
    })
}
