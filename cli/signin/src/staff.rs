//! Commands of the authority's staff. They work whether or not the service runs.
//!
//! Only one process can open the store. So a running service takes them at a Unix socket, in a
//! directory that only its own user can enter.

use crate::store::Store;
use quorate_client::exit::{Exit, Failure};
use quorate_client::now_ms;
use quorate_platform::boxed;
use quorate_signin::staff::{StaffCommand, StaffReply};
use quorate_signin::{Refusal, SignInCode};
use serde::{Deserialize, Serialize};
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

const REQUEST_BYTES_MAX: u64 = 64 << 10;
/// The address of a Unix socket has 104 to 108 bytes.
const SOCKET_PATH_BYTES_MAX: usize = 100;

/// The service's files in an authority's directory.
pub(crate) struct DataDir(PathBuf);

impl DataDir {
    pub fn of(authority_dir: &Path) -> Self {
        Self(authority_dir.join("sign-in"))
    }

    pub fn create(&self) -> io::Result<()> {
        std::fs::create_dir_all(&self.0)?;
        std::fs::set_permissions(&self.0, Permissions::from_mode(0o700))?;
        quorate_deployment::pki::files::sync_parent(&self.0)
    }

    pub fn store(&self) -> PathBuf {
        self.0.join("store.redb")
    }

    /// Returns the socket's path, which is valid while the file is open.
    fn socket(&self) -> io::Result<(PathBuf, File)> {
        let (path, dir) = (self.0.join("staff.sock"), File::open(&self.0)?);
        Ok(match path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
            true => (path, dir),
            false => (format!("/proc/self/fd/{}/staff.sock", dir.as_raw_fd()).into(), dir),
        })
    }

    /// Binds the socket. The caller must have the store open, so that no other service has it.
    pub fn listen(&self) -> io::Result<UnixListener> {
        let (path, _dir) = self.socket()?;
        let _ = std::fs::remove_file(&path);
        UnixListener::bind(path)
    }
}

#[derive(Serialize, Deserialize)]
enum Task {
    Run(StaffCommand),
    Backup(PathBuf),
}

type Answer = Result<Option<StaffReply>, (SignInCode, String)>;

impl Task {
    fn run(&self, store: &Store) -> Answer {
        let result = match self {
            Self::Run(command) => store.write(|kv| command.run(kv, now_ms())).map(Some),
            Self::Backup(path) => store.read(|kv| Ok(Store::create(path, kv)?)).map(|()| None),
        };
        result.map_err(|Refusal { code, detail, .. }| (code, detail))
    }

    async fn submit(self, authority_dir: &Path) -> Result<Option<StaffReply>, Failure> {
        let data = DataDir::of(authority_dir);
        let connect = async {
            let (path, _dir) = data.socket()?;
            UnixStream::connect(path).await
        };
        let answer = match connect.await {
            Ok(stream) => self.send(stream).await.map_err(|e| {
                let what = format!("the sign-in service did not answer: {e}");
                Failure::new(Exit::Unavailable, "sign_in", what, "run the command again")
            })?,
            Err(_) => self.run(&Store::open(&data.store()).map_err(|e| {
                let next =
                    "run this as the service's user, after `quorate identity serve` has run once";
                Failure::new(Exit::Failed, "sign_in", e, next)
            })?),
        };
        answer.map_err(|(code, detail)| {
            let (exit, next) = match code {
                SignInCode::Unavailable => (Exit::Failed, "check the file and its disk"),
                SignInCode::NotFound => (Exit::Conflict, "check the name or id"),
                _ => (Exit::Conflict, "check the account with `quorate identity lookup`"),
            };
            Failure::new(exit, code.to_string().as_str(), detail, next)
        })
    }

    async fn send(&self, mut stream: UnixStream) -> io::Result<Answer> {
        stream.write_all(&serde_json::to_vec(self)?).await?;
        stream.shutdown().await?;
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).await?;
        Ok(serde_json::from_slice(&reply)?)
    }
}

/// Runs a command on the records of the authority in `authority_dir`. A change is on disk then.
#[boxed]
pub async fn run(authority_dir: &Path, command: StaffCommand) -> Result<StaffReply, Failure> {
    let reply = Task::Run(command).submit(authority_dir).await?;
    reply.ok_or_else(|| Failure::bad_answer("the sign-in service sent no result"))
}

/// Writes a consistent copy of the store to the new file `out`.
#[boxed]
pub async fn back_up(authority_dir: &Path, out: &Path) -> Result<(), Failure> {
    let out = std::path::absolute(out).map_err(|e| Failure::file("write", out, &e))?;
    Task::Backup(out).submit(authority_dir).await.map(drop)
}

pub(crate) async fn serve(listener: UnixListener, store: Arc<Store>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(answer(stream, store.clone()))),
            Err(e) => {
                quorate_net::warn_throttled!("cannot accept a command of staff: {e}");
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
    }
}

async fn answer(mut stream: UnixStream, store: Arc<Store>) -> io::Result<()> {
    let mut request = Vec::new();
    (&mut stream).take(REQUEST_BYTES_MAX).read_to_end(&mut request).await?;
    let task: Task = serde_json::from_slice(&request)?;
    let answer = quorate_platform::spawn_blocking(move || task.run(&store)).await?;
    stream.write_all(&serde_json::to_vec(&answer)?).await
}
