//! The commands that set up a node on its machine.
//!
//! The command `run` is for containers, whose orchestrator repeats one command. It enrols only a
//! directory that has never taken a token, so a changed ConfigMap cannot change a running company's
//! node. A person still unlocks each new node once, or a Kubernetes Secret could open it at every
//! start.
//!
//! Kubernetes gives the group access to every file of a volume at each start. The node removes that
//! access again, because accepting it would weaken the check of file modes on every machine.

use crate::arguments::{Common, Enrol, Prepare, Run, Seal, UNIT_DIR};
use crate::{Exit, failed, misconfigured};
use quorate_authz::unlock::{Passphrase, SlotKind};
use quorate_deployment::config::{Config, Variables};
use quorate_deployment::pki::credentials::{CREDENTIAL_BYTES_MAX, Credentials, ISSUER_KEY};
use quorate_deployment::pki::enrolment::{self, CONFIG_FILE, EnrolError, TOKEN_BYTES_MAX, Token};
use quorate_deployment::pki::files;
use quorate_net::clock::system_clock;
use serde_json::json;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

const UNIT: &str = "quorate-node.service";
const ROOT: libc::uid_t = 0;
const TOKEN_POLL: Duration = Duration::from_millis(500);

#[allow(unsafe_code)]
fn user() -> libc::uid_t {
    // SAFETY: takes no arguments.
    unsafe { libc::geteuid() }
}

/// Reads a configuration, with the settings from this process's variables.
pub(crate) fn read_config(path: &Path) -> Result<Config, Exit> {
    Config::load_with(path, &Variables::of_process()).map_err(misconfigured)
}

/// Like [`read_config`], and makes the node's files private again after a volume was mounted.
pub(crate) fn open_config(path: &Path) -> Result<Config, Exit> {
    let config = read_config(path)?;
    files::revoke_group_access(config.node_dir(), user());
    files::revoke_group_access(&config.data_dir, user());
    Ok(config)
}

impl Common {
    fn print(&self, value: &serde_json::Value, text: String) {
        let _ = writeln!(io::stdout(), "{}", if self.json { value.to_string() } else { text });
    }

    /// Returns the path to use for the directory, whose files are then private.
    fn enter(&self, return_to_root: bool) -> Result<&Path, Exit> {
        let dir = self.become_owner(return_to_root)?;
        // Any other directory was named by mistake, or has no secrets yet.
        if dir.join(ISSUER_KEY).exists() {
            files::revoke_group_access(dir, user());
        }
        Ok(dir)
    }

    /// Makes root act as the directory's owner, and returns the path to use from then on.
    ///
    /// The node can then read its files, and links that it planted give it no rights.
    #[allow(unsafe_code)]
    fn become_owner(&self, return_to_root: bool) -> Result<&Path, Exit> {
        let is_root = user() == ROOT;
        let Some(owner) = self.dir.metadata().ok().filter(|m| is_root && m.uid() != ROOT) else {
            return Ok(&self.dir);
        };
        let refused = |e| failed(format!("cannot act as the owner of {}: {e}", self.dir.display()));
        // The owner may have no access to the parent directories.
        std::env::set_current_dir(&self.dir).map_err(refused)?;
        let set_user = if return_to_root { libc::seteuid } else { libc::setuid };
        // SAFETY: the list of groups is empty, and the other arguments are integers.
        let switched = unsafe {
            libc::setgroups(0, std::ptr::null()) == 0
                && libc::setgid(owner.gid()) == 0
                && set_user(owner.uid()) == 0
        };
        if !switched {
            return Err(refused(io::Error::last_os_error()));
        }
        // Changing the user resets this setting.
        quorate_net::disable_core_dumps();
        Ok(Path::new("."))
    }
}

fn read_input() -> Result<Zeroizing<Vec<u8>>, Exit> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(CREDENTIAL_BYTES_MAX + 1));
    match io::stdin()
        .take(CREDENTIAL_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)?
    {
        1..=CREDENTIAL_BYTES_MAX => Ok(bytes),
        _ => {
            Err(misconfigured(format!("give 1 to {CREDENTIAL_BYTES_MAX} bytes on standard input")))
        }
    }
}

fn new_passphrase() -> Result<Passphrase, Exit> {
    if !io::stdin().is_terminal() {
        return parse_passphrase(&read_input()?);
    }
    let prompt = |text| {
        let typed = rpassword::prompt_password(text).map(Zeroizing::new).map_err(failed)?;
        parse_passphrase(typed.as_bytes())
    };
    let first = prompt("Passphrase: ")?;
    if prompt("Repeat it: ")? != first {
        return Err(misconfigured("the two passphrases differ; run the command again"));
    }
    Ok(first)
}

fn read_passphrase(path: &Path) -> Result<Passphrase, Exit> {
    let text = files::read(path).map(Zeroizing::new);
    let text = text.map_err(|e| misconfigured(format!("a new node needs its passphrase: {e}")))?;
    parse_passphrase(&text)
}

fn parse_passphrase(text: &[u8]) -> Result<Passphrase, Exit> {
    Passphrase::parse_new(text).map_err(|e| misconfigured(format!("{e}; {}", e.next_step())))
}

fn set_slots_aside(dir: &Path, has_passphrase: bool) -> Result<(), Exit> {
    let config = open_config(&dir.join(CONFIG_FILE))?;
    if !has_passphrase && config.keys.provider != SlotKind::KeyFile {
        return Err(misconfigured("this node uses no key file; add --passphrase"));
    }
    let lock = || quorate_raft::storage::lock(&config.data_dir).map_err(failed);
    let _stopped = config.data_dir.exists().then(lock).transpose()?;
    for path in enrolment::set_slots_aside(&config, system_clock()()).map_err(failed)? {
        let _ = writeln!(io::stderr(), "Set {} aside.", path.display());
    }
    let next = "Store bucket.env and web.key again with `quorate-node seal`, if they are listed.\n\
        The old keys stay valid. If somebody else may have the slots, replace the CA.";
    let _ = writeln!(io::stderr(), "{next}");
    Ok(())
}

impl Seal {
    pub(crate) fn run(self) -> Result<(), Exit> {
        let (credential, dir) = (read_input()?, self.common.enter(false)?);
        if enrolment::prepared(dir).is_none() && !dir.join(CONFIG_FILE).exists() {
            return Err(failed(EnrolError::Unprepared(self.common.dir)));
        }
        let (credentials, file) = (Credentials::at(dir), self.common.dir.join(&self.file));
        credentials.write(&dir.join(&self.file), &credential).map_err(failed)?;
        let text = match credentials.are_sealed() {
            true => format!("Sealed {}.", file.display()),
            false => {
                format!("Wrote {} unencrypted, because this node uses a key file.", file.display())
            }
        };
        self.common.print(&json!({ "file": file, "sealed": credentials.are_sealed() }), text);
        Ok(())
    }
}

fn unprepared(error: EnrolError) -> Exit {
    match error {
        EnrolError::Address => misconfigured(error),
        _ => failed(error),
    }
}

impl Prepare {
    pub(crate) fn run(self) -> Result<(), Exit> {
        let passphrase = self.passphrase.then(new_passphrase).transpose()?;
        let dir = self.common.enter(false)?;
        if self.lost_slots {
            set_slots_aside(dir, passphrase.is_some())?;
        }
        if let Some(passphrase) = &passphrase {
            enrolment::set_first_slot(dir, passphrase).map_err(failed)?;
        }
        if let Some(fingerprint) = &self.new_identity {
            enrolment::expect_identity(dir, fingerprint).map_err(failed)?;
        }
        let prepare = if self.new_key { enrolment::prepare_new_key } else { enrolment::prepare };
        let request = prepare(dir, &self.address).map_err(unprepared)?;
        self.common.print(&json!({ "request": request }), request.to_string());
        if io::stdout().is_terminal() {
            let next = "Give this public request to your operator, and then run `quorate-node enrol TOKEN`.";
            let _ = writeln!(io::stderr(), "{next}");
        }
        Ok(())
    }
}

impl Enrol {
    /// Returns the configuration to serve in the foreground, if any.
    pub(crate) fn run(self) -> Result<Option<PathBuf>, Exit> {
        let bytes = read_token(&self.token);
        let bytes = bytes.map_err(|e| failed(format!("{}: {e}", self.token.display())))?;
        let token = Token::parse(&bytes).map_err(failed)?;
        let named = &self.common.dir;
        let by_systemd = !self.no_start && has_unit(named);
        if by_systemd && named.metadata().is_ok_and(|dir| dir.uid() == ROOT) {
            return Err(failed(format!(
                "{UNIT_DIR} belongs to root, so the service cannot use it; run `chown -R quorate: {UNIT_DIR}`, and enrol again"
            )));
        }
        let dir = self.common.enter(by_systemd)?;
        let changed = match enrolment::enrol(dir, &token, system_clock()()) {
            // An init container repeats this command before each start.
            Err(EnrolError::Expired(_)) if enrolment::has_taken(dir, &token) => false,
            Err(EnrolError::Unprepared(_)) => {
                return Err(failed(EnrolError::Unprepared(named.clone())));
            }
            result => result.map_err(failed)?,
        };
        let config = named.join(CONFIG_FILE);
        let next = if by_systemd {
            start_unit(changed)?;
            format!("Started {UNIT}.")
        } else if self.no_start {
            format!("Start it with: quorate-node --config {}", config.display())
        } else {
            "Running it in the foreground, because no systemd unit serves this directory.".into()
        };
        let (company, node) = (token.company(), token.node());
        let (cluster, entity) = (&company.id, &company.legal_entity);
        let fingerprint = company.fingerprint();
        self.common.print(
            &json!({ "cluster": cluster, "node": node, "fingerprint": fingerprint, "config": config }),
            format!("Enrolled node {node} of {cluster} ({entity}, fingerprint {fingerprint}).\n{next}"),
        );
        Ok((!by_systemd && !self.no_start).then(|| dir.join(CONFIG_FILE)))
    }
}

fn read_token(path: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(std::fs::File::open(path)?),
    };
    let mut bytes = Vec::new();
    source.take(TOKEN_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

impl Run {
    /// Returns the configuration to serve, or `None` if `stop` came before the token.
    pub(crate) async fn run(self, stop: &CancellationToken) -> Result<Option<PathBuf>, Exit> {
        // Entering the directory can change the working directory.
        let token_file = std::path::absolute(&self.token_file).map_err(misconfigured)?;
        let new = self.passphrase_file.as_deref().filter(|_| !enrolment::is_enrolled(&self.dir));
        let passphrase = new.map(read_passphrase).transpose()?;
        let common = Common { dir: self.dir, json: false };
        let dir = common.enter(false)?;
        if enrolment::is_enrolled(dir) {
            return Ok(Some(dir.join(CONFIG_FILE)));
        }
        if let Some(passphrase) = passphrase {
            enrolment::set_first_slot(dir, &passphrase).map_err(failed)?;
        }
        let request = enrolment::prepare(dir, &self.address).map_err(unprepared)?;
        let file = token_file.display();
        tracing::warn!(%request, "waiting for a token in {file}; give this public request to your operator");
        let mut logged = None;
        // `quorate-node enrol` may also bring the token.
        while !enrolment::is_enrolled(dir) {
            let Err(why) = take_token(dir, &token_file) else { break };
            if let Some(why) = why.as_ref().filter(|_| why != logged) {
                tracing::error!("cannot enrol with {file}: {why}");
            }
            logged = why;
            if tokio::time::timeout(TOKEN_POLL, stop.cancelled()).await.is_ok() {
                return Ok(None);
            }
        }
        Ok(Some(dir.join(CONFIG_FILE)))
    }
}

/// Enrols the node. The error is `None` while there is no file.
fn take_token(dir: &Path, file: &Path) -> Result<(), Option<String>> {
    let bytes = read_token(file)
        .map_err(|e| (e.kind() != io::ErrorKind::NotFound).then(|| e.to_string()))?;
    let token = Token::parse(&bytes).map_err(|e| Some(e.to_string()))?;
    enrolment::enrol(dir, &token, system_clock()()).map_err(|e| Some(e.to_string()))?;
    let (company, node) = (token.company(), token.node());
    let (cluster, entity, fingerprint) =
        (&company.id, &company.legal_entity, company.fingerprint());
    tracing::info!("enrolled node {node} of {cluster} ({entity}, fingerprint {fingerprint})");
    Ok(())
}

/// Returns whether systemd runs, and has a unit for the node in `dir`.
fn has_unit(dir: &Path) -> bool {
    let both = dir.canonicalize().ok().zip(Path::new(UNIT_DIR).canonicalize().ok());
    both.is_some_and(|(dir, of_unit)| dir == of_unit)
        && Path::new("/run/systemd/system").exists()
        && systemctl(&["cat", UNIT]).is_ok()
}

#[allow(unsafe_code)]
fn start_unit(restart: bool) -> Result<(), Exit> {
    // SAFETY: takes only an integer. If it fails, systemctl reports the missing rights.
    unsafe { libc::seteuid(libc::getuid()) };
    if restart {
        systemctl(&["try-restart", UNIT])?;
    }
    systemctl(&["enable", "--now", UNIT])
}

fn systemctl(args: &[&str]) -> Result<(), Exit> {
    let why = match Command::new("systemctl").args(args).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(e) => e.to_string(),
    };
    let args = args.join(" ");
    Err(failed(format!(
        "enrolled the node, but cannot start it: {why}; run `systemctl {args}` as root"
    )))
}
