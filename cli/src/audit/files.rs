//! An audit's files on disk: a directory that is kept, or one bundle.

use quorate_client::exit::{Exit, Failure};
use quorate_review::{Bundle, BundleError, Bytes, FILE_BYTES_MAX, Files, Listed, Packer};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug)]
pub struct Dir(PathBuf);

impl Dir {
    /// In this directory; made when it is missing.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(path).map_err(|e| Failure::file("make", path, &e))?;
        Ok(Self(path.to_owned()))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Writes a file, whole or not at all.
    pub fn write(&self, name: &str, bytes: &[u8]) -> Result<(), Failure> {
        let path = self.path(name);
        let failed = |e: &std::io::Error| Failure::file("write", &path, e);
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir).map_err(|e| failed(&e))?;
        }
        let mut part = path.clone().into_os_string();
        part.push(".part");
        std::fs::write(&part, bytes).map_err(|e| failed(&e))?;
        std::fs::rename(&part, &path).map_err(|e| failed(&e))
    }

    /// Removes a file, if it is there.
    pub fn remove(&self, name: &str) -> Result<bool, Failure> {
        let path = self.path(name);
        match std::fs::remove_file(&path) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
            Err(e) => Err(Failure::file("remove", &path, &e)),
        }
    }
}

impl Files for Dir {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let file = match File::open(self.path(name)) {
            Ok(file) => file,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(format!("{name}: {e}")),
        };
        let mut out = Vec::new();
        let read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut out);
        match read {
            Ok(n) if n as u64 > FILE_BYTES_MAX => Err(format!("{name} is over 64 MiB")),
            Ok(_) => Ok(Some(out)),
            Err(e) => Err(format!("{name}: {e}")),
        }
    }
}

pub struct OnDisk {
    file: File,
    len: u64,
}

impl Bytes for OnDisk {
    fn len(&self) -> u64 {
        self.len
    }
    fn at(&self, from: u64, len: usize) -> Result<Vec<u8>, String> {
        let mut out = vec![0; len];
        let read = self.file.read_exact_at(&mut out, from);
        read.map(|()| out).map_err(|e| e.to_string())
    }
}

pub enum Given {
    Dir(Dir),
    /// A bundle, whose hashes hold.
    Bundle(Bundle<OnDisk>),
}

fn bundle_failure(path: &Path, e: &BundleError) -> Failure {
    let exit = match e {
        BundleError::Read(_) => Exit::Usage,
        BundleError::Form(_) | BundleError::Damaged(_) => Exit::Failed,
    };
    Failure::new(
        exit,
        "bundle",
        format!("{}: {e}", path.display()),
        "nothing of it is to be believed; ask whoever made it for the last 32 bytes' hash, and compare",
    )
}

impl Given {
    /// Opens a directory or a bundle, and reads a bundle whole.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        if path.is_dir() {
            return Dir::open(path).map(Self::Dir);
        }
        let opened = File::open(path).and_then(|file| {
            let len = file.metadata()?.len();
            Ok(OnDisk { file, len })
        });
        let bytes = opened.map_err(|e| Failure::file("read", path, &e))?;
        let bundle = Bundle::open(bytes).map_err(|e| bundle_failure(path, &e))?;
        Ok(Self::Bundle(bundle))
    }

    /// The bundle's hash; a directory has none.
    pub fn id(&self) -> Option<String> {
        match self {
            Self::Dir(_) => None,
            Self::Bundle(bundle) => Some(hex::encode(bundle.id())),
        }
    }
}

impl Files for Given {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        match self {
            Self::Dir(dir) => dir.read(name),
            Self::Bundle(bundle) => bundle.read(name),
        }
    }
}

/// Packs those of `names` that are in `dir` into a new bundle; its hash.
pub fn pack(dir: &Dir, names: Vec<String>, out: &Path) -> Result<String, Failure> {
    let unread = |what: String| Failure::new(Exit::Failed, "file", what, "run the export again");
    let mut listed = Vec::new();
    for name in names {
        if let Some(bytes) = dir.read(&name).map_err(unread)? {
            listed.push(Listed::of(name, &bytes));
        }
    }
    let failed = |e: &std::io::Error| Failure::file("write", out, e);
    let wrong = |e: &BundleError| unread(e.to_string());
    let mut part = out.as_os_str().to_owned();
    part.push(".part");
    let mut file = File::create(&part).map_err(|e| failed(&e))?;
    let (mut packer, head) = Packer::begin(listed).map_err(|e| wrong(&e))?;
    file.write_all(&head).map_err(|e| failed(&e))?;
    while let Some(name) = packer.wants().map(str::to_owned) {
        let bytes = dir.read(&name).map_err(unread)?.unwrap_or_default();
        packer.file(&bytes).map_err(|e| wrong(&e))?;
        file.write_all(&bytes).map_err(|e| failed(&e))?;
    }
    let id = packer.end();
    let done = file.write_all(&id).and_then(|()| file.sync_all());
    done.and_then(|()| std::fs::rename(&part, out)).map_err(|e| failed(&e))?;
    Ok(hex::encode(id))
}
