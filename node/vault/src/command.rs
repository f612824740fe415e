//! The provider `command`: a program of the operator wraps and unwraps the slot's unlock key.
//!
//! The key travels as 64 hex digits, which are also valid base64. Nothing that the program prints
//! gets into an error, because it may be a secret.
//!
//! A command names its credential, and the node checks where that is stored. It refuses only when
//! it makes the slot: a refusal at a later start would stop the honest node, but no thief.

use crate::provider::{OwnProvider, system_error};
use crate::vault::draw;
use quorate_authz::unlock::{
    COMMAND_OUTPUT_BYTES_MAX, KeyProvider, Provider, ProviderError, SlotPublic,
};
use quorate_core::types::{CustodianId, Secret};
use quorate_deployment::config::KeyCommand;
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

const RUN_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);

type Output = Zeroizing<Vec<u8>>;

pub(crate) struct CommandProvider(pub KeyCommand);

/// Input and output both fit into a pipe, so this waits only for the end of the program.
fn output_of(command: &mut Command, input: &[u8], limit: Duration) -> io::Result<Output> {
    let ((stdin, mut sent), (mut received, stdout)) = (io::pipe()?, io::pipe()?);
    sent.write_all(input)?;
    drop(sent);
    rustix::io::ioctl_fionbio(&received, true)?;
    let mut child =
        command.stdin(stdin).stdout(stdout).stderr(Stdio::null()).process_group(0).spawn()?;
    let until = Instant::now() + limit;
    while child.try_wait()?.is_none() {
        if Instant::now() > until {
            kill_process_group(Pid::from_child(&child), Signal::KILL)?;
            child.wait()?;
            return Err(io::Error::other(format!("it took over {} s", limit.as_secs())));
        }
        std::thread::sleep(POLL);
    }
    let mut output = Zeroizing::new(vec![0; COMMAND_OUTPUT_BYTES_MAX + 1]);
    let why = match (child.wait()?, received.read(&mut output)) {
        (status, _) if !status.success() => status.to_string(),
        (_, Ok(bytes @ 1..=COMMAND_OUTPUT_BYTES_MAX)) => {
            output.truncate(bytes);
            return Ok(output);
        }
        _ => format!("it must print 1 to {COMMAND_OUTPUT_BYTES_MAX} bytes"),
    };
    Err(io::Error::other(why))
}

impl CommandProvider {
    fn error(&self, verb: &'static str, why: impl std::fmt::Display) -> ProviderError {
        let program = self.0.program.display().to_string();
        ProviderError::Command { program, verb, cause: why.to_string() }
    }

    fn run(
        &self,
        verb: &'static str,
        input: &[u8],
        credential: &Path,
    ) -> Result<Output, ProviderError> {
        let mut command = Command::new(&self.0.program);
        command.arg(verb).env("CREDENTIAL", credential);
        output_of(&mut command, input, RUN_MAX).map_err(|e| self.error(verb, e))
    }

    fn unwrap_key(
        &self,
        slot: &SlotPublic,
        credential: &Path,
    ) -> Result<Secret<32>, ProviderError> {
        let Provider::Command(wrapped) = &slot.provider else {
            return Err(ProviderError::other_provider(slot, "a command"));
        };
        let (text, mut key) =
            (self.run("unwrap", wrapped, credential)?, Secret::take(&mut [0; 32]));
        match hex::decode_to_slice(text.trim_ascii(), key.expose_mut()) {
            Ok(()) if slot.is_of(&key) => Ok(key),
            _ => Err(self.error("unwrap", "it did not print what `wrap` had read")),
        }
    }
}

impl KeyProvider for CommandProvider {
    fn unlock_key(&self, slot: &SlotPublic) -> Result<Secret<32>, ProviderError> {
        self.unwrap_key(slot, &self.0.credential)
    }
}

impl OwnProvider for CommandProvider {
    fn opens(&self, provider: &Provider) -> bool {
        matches!(provider, Provider::Command(_))
    }

    fn new_slot(&self, name: CustodianId) -> Result<SlotPublic, ProviderError> {
        let key = draw().map_err(system_error)?;
        let text = Zeroizing::new(hex::encode(key.expose()));
        let wrapped = self.run("wrap", text.as_bytes(), &self.0.credential)?;
        if wrapped.windows(text.len()).any(|part| part == text.as_bytes()) {
            return Err(self.error("wrap", "its output contains the key"));
        }
        Ok(SlotPublic::new(name, Provider::Command(wrapped.to_vec()), &key))
    }

    fn slot_name(&self) -> &'static str {
        "command"
    }

    fn may_retry(&self) -> bool {
        true
    }

    fn credential(&self) -> Option<&Path> {
        Some(&self.0.credential)
    }

    fn opens_without_credential(&self, slot: &SlotPublic) -> bool {
        self.unwrap_key(slot, Path::new("/dev/null")).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_limited_in_time_and_output() {
        let run = |script, limit| output_of(Command::new("sh").args(["-c", script]), b"key", limit);
        assert_eq!(*run("cat", RUN_MAX).unwrap(), b"key");
        for (script, limit, why) in [
            ("cat; exit 3", RUN_MAX, "exit status: 3"),
            ("true", RUN_MAX, "must print"),
            ("head -c 4097 /dev/zero", RUN_MAX, "must print"),
            ("yes", POLL, "took over"),
        ] {
            assert!(run(script, limit).is_err_and(|e| e.to_string().contains(why)), "{script}");
        }
    }
}
