//! Reads passphrases and share files. Secrets never come from the command line.

use quorate_authz::unlock::{HeldShare, PASSPHRASE_BYTES_MAX, Passphrase};
use quorate_client::exit::{Exit, Failure};
use quorate_client::private_file;
use quorate_core::crypto::recovery_code::RecoveryCode;
use quorate_protocol::api::registry::Account;
use std::io::Read;
use std::path::Path;
use zeroize::Zeroizing;

/// Where a passphrase comes from; by default from the terminal.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct PassphraseSource {
    /// Read the passphrase from standard input instead of the terminal
    #[arg(long, group = "source")]
    pub(crate) passphrase_stdin: bool,
    /// Read the passphrase from this file descriptor
    #[arg(long, value_name = "FD", group = "source")]
    pub(crate) passphrase_fd: Option<u32>,
}

pub(crate) fn wrong(e: impl std::fmt::Display) -> Failure {
    Failure::usage(e, "see `quorate custodian keys show`")
}

fn read_passphrase(path: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let path = Path::new(path);
    std::fs::File::open(path).and_then(read_trimmed).map_err(|e| Failure::file("read", path, &e))
}

pub(crate) fn read_trimmed(from: impl Read) -> std::io::Result<Zeroizing<Vec<u8>>> {
    let mut text = Zeroizing::new(Vec::with_capacity(PASSPHRASE_BYTES_MAX + 2));
    from.take(PASSPHRASE_BYTES_MAX as u64 + 2).read_to_end(&mut text)?;
    let len = text.trim_ascii_end().len();
    text.truncate(len);
    Ok(text)
}

pub(crate) fn prompt(text: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let typed = rpassword::prompt_password(text).map_err(|e| {
        let what = format!("cannot read a passphrase from the terminal: {e}");
        Failure::usage(what, "give it with --passphrase-stdin or a file descriptor")
    })?;
    read_trimmed(Zeroizing::new(typed).as_bytes()).map_err(Failure::internal)
}

/// Reads a passphrase, twice if it is a new one that is typed.
pub(crate) fn passphrase(source: PassphraseSource, new: bool) -> Result<Passphrase, Failure> {
    let text = match (source.passphrase_stdin, source.passphrase_fd) {
        (true, _) => read_passphrase("/dev/stdin")?,
        (false, Some(fd)) => read_passphrase(&format!("/dev/fd/{fd}"))?,
        (false, None) => {
            let first = prompt("Passphrase: ")?;
            if new && *prompt("Repeat it: ")? != *first {
                return Err(Failure::usage("the two passphrases differ", "run the command again"));
            }
            first
        }
    };
    parse_passphrase(&text, new)
}

pub(crate) fn parse_passphrase(text: &[u8], new: bool) -> Result<Passphrase, Failure> {
    let parsed = if new { Passphrase::parse_new(text) } else { Passphrase::parse(text) };
    parsed.map_err(|e| Failure::usage(e, e.next_step()))
}

/// Reads a keystore's passphrase, twice if it is a new one that is typed.
pub(crate) fn keystore_passphrase(fd: Option<u32>, new: bool) -> Result<Passphrase, Failure> {
    passphrase(PassphraseSource { passphrase_stdin: false, passphrase_fd: fd }, new)
}

/// Asks for the account's recovery code, and compares it with the key in `state`.
pub(crate) fn recovery_code(
    fd: Option<u32>,
    state: Option<&Account>,
) -> Result<RecoveryCode, Failure> {
    let without = "without it, see the command's --help, or use `quorate recover new-code --lost` on a device, or `quorate recover begin`";
    let wrong = |what: &str| Failure::new(Exit::Denied, "recovery_code", what, without);
    if state.is_some_and(|state| state.code.is_none()) {
        return Err(wrong("the account has no recovery code"));
    }
    let next = format!("give the recovery code with --code-fd FD; {without}");
    let text = match fd {
        Some(fd) => read_passphrase(&format!("/dev/fd/{fd}"))?,
        None => prompt("Recovery code: ").map_err(|e| Failure { next, ..e })?,
    };
    let code = RecoveryCode::parse(&String::from_utf8_lossy(&text))
        .map_err(|e| Failure::usage(e, "check it, and run the command again"))?;
    match state.is_none_or(|state| state.code == Some(code.public().to_string())) {
        true => Ok(code),
        false => Err(wrong("this is not the account's recovery code; a recovery replaces it")),
    }
}

pub(crate) fn read_share(path: &Path) -> Result<HeldShare, Failure> {
    let bytes = private_file::read(path, "read the unlock share file")?;
    let text =
        std::str::from_utf8(&bytes).map_err(|_| wrong("the unlock share file is not text"))?;
    HeldShare::parse(text).map_err(|e| wrong(format!("{}: {e}", path.display())))
}
