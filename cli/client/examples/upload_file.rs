//! Uploads a file to a new chat. Run it again after an interruption: it uses the same chat and continues.
//!
//! ```text
//! cargo run -- dev                    # in another terminal: starts a deployment on this machine
//! cargo run -- login --name anna      # once: creates an account and its keystore
//! cargo run -p quorate-client --example upload_file README.md
//! ```
#![expect(clippy::print_stdout, reason = "shows the result")]

use quorate_client::content;
use quorate_client::objects::{self, Source};
use quorate_client::{Deployment, Failure, Keystore, KeystoreChoice, NewChat, location};
use std::path::PathBuf;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let Some(path) = std::env::args_os().nth(1).map(PathBuf::from) else {
        return Err(Failure::usage("no file given", "name the file to upload"));
    };
    // The deployment of `quorate dev`, and the only keystore in it.
    let deployment = Deployment::find(None)?;
    let keystore = location::find(&KeystoreChoice::default(), Some(&deployment))?;
    let client = deployment.homes(&Keystore::load(&keystore)?, None)?.for_new_chats().await?;

    // The file's idempotency key names the chat as well, so a second run finds both.
    let source = Source::of(&path, &deployment.secret()?)?;
    let profile = content::profile("Files");
    let new = NewChat { keep: true, ..NewChat::new(source.key.clone(), profile) };
    let chat = client.create_chat(&new).await?;
    let object = objects::put(&client, &chat.id, &source, &|_| {}).await?;
    println!("Uploaded {} bytes as object {} of chat {}", object.length, object.id, chat.id);
    println!("Download it with: quorate object get {} {}", chat.id, object.id);
    Ok(())
}
