//! Asks for the passphrases of new and existing key files, and runs `quorate passphrase`.

mod replacement;

use super::Context;
use super::accounts::secrets::{self, PassphraseSource};
use quorate_authz::unlock::{Passphrase, PassphraseParams};
use quorate_client::accounts::keystore::DEVICE_FILE;
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::private_file;
use quorate_deployment::pki::files::encrypted::{self, PLAIN_BYTES_MAX, Protection};
use quorate_terminal::output::remark;
use replacement::Replacement;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use zeroize::Zeroizing;

const COMMAND_VARIABLE: &str = "QUORATE_PASSPHRASE_COMMAND";

fn run_command(script: &OsStr, path: &Path) -> std::io::Result<Zeroizing<Vec<u8>>> {
    let mut command = Command::new("/bin/sh");
    command.arg("-c").arg(script).env("QUORATE_KEY_FILE", path);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let text = secrets::read_trimmed(child.stdout.take().expect("it is piped"));
    let status = child.wait()?;
    if status.success() { text } else { Err(std::io::Error::other(status.to_string())) }
}

/// Gets a passphrase from the user's command, or else from the terminal.
fn ask(question: &str, path: &Path, is_new: bool) -> Result<Passphrase, Failure> {
    let text = match std::env::var_os(COMMAND_VARIABLE).filter(|script| !script.is_empty()) {
        Some(script) => run_command(&script, path).map_err(|e| {
            Failure::usage(format!("{COMMAND_VARIABLE} failed: {e}"), "correct it, or unset it")
        }),
        None => secrets::prompt(&format!("{question} for {}: ", path.display())).map_err(|e| {
            let without = if is_new { "; for a key without one, add --no-passphrase" } else { "" };
            Failure {
                next: format!("set {COMMAND_VARIABLE} to a command that prints it{without}"),
                ..e
            }
        }),
    };
    secrets::parse_passphrase(&text?, is_new)
}

fn explain(failure: Failure) -> String {
    format!("{}; {}", failure.what, failure.next)
}

/// Lets every command read encrypted files.
pub(crate) fn ask_when_needed() {
    encrypted::set_source(|path| ask("Passphrase", path, false).map_err(explain));
}

/// Ignores the user's command from now on, because it may need a site that can be lost.
pub(super) fn ask_only(source: PassphraseSource) {
    encrypted::set_source(move |path| {
        if !source.passphrase_stdin && source.passphrase_fd.is_none() {
            remark(format!("Opening {}", path.display()));
        }
        secrets::passphrase(source, false).map_err(explain)
    });
}

fn derive(passphrase: &Passphrase) -> Result<Protection, Failure> {
    let argon2id = PassphraseParams::recommended(&mut rand::rng());
    Protection::new(argon2id, passphrase).map_err(Failure::internal)
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct NewKeyArgs {
    /// Store the new keys without a passphrase, for trials and unattended audits. For scripts, see `quorate passphrase --help`
    #[arg(long, env = "QUORATE_NO_PASSPHRASE", hide_env_values = true)]
    no_passphrase: bool,
}

impl NewKeyArgs {
    /// Asks for the passphrase of a new key, which must differ from those in `taken`.
    ///
    /// If an interrupted command has already encrypted the key, its passphrase stays.
    pub(super) fn protection(
        self,
        path: &Path,
        taken: &mut Vec<Passphrase>,
    ) -> Result<Protection, Failure> {
        if !self.no_passphrase && path.exists() {
            require_encrypted(path)?;
        }
        if let Some(known) =
            Protection::of(path)?.or(self.no_passphrase.then_some(Protection::NONE))
        {
            return Ok(known);
        }
        let new = ask("New passphrase", path, true)?;
        if ask("Repeat it", path, true)? != new {
            return Err(Failure::usage("the two passphrases differ", "run the command again"));
        }
        if taken.contains(&new) {
            let what = format!("{} needs a passphrase of its own", path.display());
            return Err(Failure::usage(
                what,
                "choose another one: a connected machine will know it",
            ));
        }
        derive(&new).inspect(|_| taken.push(new))
    }
}

/// The options of a command that creates one person's key.
#[derive(Debug, clap::Args)]
pub struct KeyFileArgs {
    /// File for the key, mode 0600. An existing key stays, and its public half is shown again
    // The id `out` would make the program refuse an existing key before the command runs.
    #[arg(id = "key_file", long = "out", value_name = "FILE")]
    path: PathBuf,
    #[command(flatten)]
    new_key: NewKeyArgs,
}

/// What a command prints about the key that it created or kept.
pub(super) struct KeyReport {
    pub json: Value,
    /// The only line on standard output, so that scripts can use it.
    pub result: String,
    /// The next step, for standard error.
    pub advice: String,
}

impl KeyFileArgs {
    /// Runs `create` unless the file exists, and prints what `report` then reads from the file.
    pub(super) fn init(
        &self,
        context: &Context,
        create: impl FnOnce(&Path, &Protection) -> Result<(), Failure>,
        report: impl FnOnce(&Path) -> Result<KeyReport, Failure>,
    ) -> CommandResult {
        let path = &self.path;
        let is_new = !path.exists();
        if is_new {
            create(path, &self.new_key.protection(path, &mut Vec::new())?)?;
        }
        let KeyReport { json, result, advice } = report(path)?;
        if !context.output.json {
            let verb = if is_new { "Created" } else { "Kept the existing" };
            remark(format!("{verb} key file {}. {advice}", path.display()));
        }
        context.done(&json, || result)
    }
}

pub(super) fn require_encrypted(path: &Path) -> Result<(), Failure> {
    let name = path.display();
    let next = format!("run `quorate passphrase {name}`");
    let plain = || Failure::usage(format!("{name} has no passphrase"), next);
    encrypted::is_encrypted(path).then_some(()).ok_or_else(plain)
}

#[derive(Debug, clap::Args)]
pub struct PassphraseArgs {
    /// The files, such as ca.key or auditor.key. Each keeps its owner, and must have no other hard link
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Only test that you know their passphrase
    #[arg(long)]
    check: bool,
    /// Store them without a passphrase
    #[arg(long, conflicts_with_all = ["check", "source"])]
    remove: bool,
    #[command(flatten)]
    source: PassphraseSource,
}

pub(super) fn run(args: PassphraseArgs, context: &Context) -> CommandResult {
    let PassphraseArgs { files, check, remove, source } = args;
    if check {
        ask_only(source);
    }
    let mut opened = BTreeMap::new();
    for file in &files {
        // Replacing a link would leave its target in the clear.
        let path = file.canonicalize().map_err(|e| Failure::file("read", file, &e))?;
        let secret = private_file::read(&path, "read")?;
        let is_of_node = path.with_file_name("issuer.key").exists() || path.ends_with("keys.vault");
        if is_of_node || path.ends_with(DEVICE_FILE) || secret.len() > PLAIN_BYTES_MAX {
            let what = format!("{} belongs to a node or a keystore, or is no key", file.display());
            return Err(Failure::usage(what, "docs/threat-model.md says what protects each key"));
        }
        if !check {
            // The user learns of another link before typing a new passphrase.
            replacement::only_link(&path)?;
        }
        opened.insert(path, secret);
    }
    let result = json!({"files": files, "encrypted": !remove});
    let names = Vec::from_iter(files.iter().map(|file| file.display().to_string())).join(", ");
    if check {
        files.iter().try_for_each(|file| require_encrypted(file))?;
        return context.done(&result, || format!("Opened {names}."));
    }
    if !remove && !context.output.json {
        remark("New passphrase. Without it, nobody can recover these keys.");
    }
    let (protection, verb) = match remove {
        true => (Protection::NONE, "Decrypted"),
        false => (derive(&secrets::passphrase(source, true)?)?, "Encrypted"),
    };
    // All new files are written first, so that a full disk or a refusal changes none of the keys.
    let written =
        opened.iter().map(|(path, secret)| Replacement::write(path, &protection.encode(secret)));
    written.collect::<Result<Vec<_>, _>>()?.into_iter().try_for_each(Replacement::finish)?;
    context.done(&result, || {
        format!("{verb} {names}. Renew your copies: they, and this disk's free blocks, keep the old form.")
    })
}
