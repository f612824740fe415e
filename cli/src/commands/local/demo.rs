//! `quorate demo [--import FILE]`.

use crate::commands::{Context, temporary_dir};
use crate::demo::{self, Plan};
use quorate_client::exit::{CommandResult, Exit, Failure};
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct DemoArgs {
    /// Chats to store: an export of Telegram Desktop [default: generated chats]
    #[arg(long, value_name = "FILE")]
    import: Option<PathBuf>,
    /// Keep the deployment in this new or empty directory
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub async fn run(args: DemoArgs, context: &Context) -> CommandResult {
    let temporary = temporary_dir("quorate-demo-")?;
    let dir = args.dir.unwrap_or_else(|| temporary.path().to_owned());
    if let Some(file) = &args.import {
        std::fs::metadata(file).map_err(|e| Failure::file("read", file, &e))?;
    }
    demo::run(Plan { import: args.import, dir }, context.output).await?;
    Ok(Exit::Ok)
}
