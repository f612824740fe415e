//! A node's disk: an ext4 file system in a file, over a loop device.

use super::{run, text};
use anyhow::{Context, bail, ensure};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub const SUFFIX: &str = ".quorate.img";
/// Attempts are 50 ms apart.
const UMOUNT_TRIES_MAX: u32 = 100;
const BLOCK: usize = 4096;
/// Free space that remains on a "full" file system.
const FULL_LEFT_KIB: u64 = 16;

/// An image mounted over a node's directory.
#[derive(Debug)]
pub struct Image {
    pub file: PathBuf,
    pub mount: PathBuf,
    mounted: bool,
    /// For a thinly provisioned image, the tmpfs behind it. Shrinking that makes fsync fail.
    thin: Option<PathBuf>,
}

impl Image {
    /// Creates an image in `dir` with the contents of `place`, and mounts it over `place`.
    pub fn over(
        place: &Path,
        dir: &Path,
        name: &str,
        size_mib: u64,
        thin: bool,
    ) -> anyhow::Result<Self> {
        let mut at = dir.to_owned();
        let mut backing = None;
        if thin {
            at = dir.join(format!("{name}.thin"));
            std::fs::create_dir_all(&at)?;
            let size = format!("size={}m", size_mib + 16);
            run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", text(&at)?])?;
            backing = Some(at.clone());
        }
        let file = at.join(format!("{name}{SUFFIX}"));
        std::fs::File::create(&file)?.set_len(size_mib << 20)?;
        let options = "lazy_itable_init=1,nodiscard";
        run("mkfs.ext4", &["-q", "-F", "-E", options, text(&file)?])?;
        let fresh = dir.join(format!("{name}.mnt"));
        std::fs::create_dir_all(&fresh)?;
        let mut image = Self { file, mount: fresh.clone(), mounted: false, thin: backing };
        image.mount()?;
        run("cp", &["-a", text(&place.join("."))?, text(&fresh)?])?;
        image.unmount()?;
        std::fs::remove_dir(&fresh)?;
        image.mount = place.to_owned();
        image.mount()?;
        Ok(image)
    }

    /// Mounts a snapshot of the image at `place`.
    pub fn copied(&self, place: &Path) -> anyhow::Result<Self> {
        let file = self.file.with_extension("second");
        self.copy_to(&file)?;
        std::fs::create_dir_all(place)?;
        let mut copy = Self { file, mount: place.to_owned(), mounted: false, thin: None };
        copy.mount()?;
        Ok(copy)
    }

    /// Writes a consistent snapshot while the node keeps running.
    pub fn copy_to(&self, file: &Path) -> anyhow::Result<()> {
        let mount = text(&self.mount)?;
        run("fsfreeze", &["--freeze", mount])?;
        let copied = run("cp", &["--sparse=always", text(&self.file)?, text(file)?]);
        run("fsfreeze", &["--unfreeze", mount])?;
        copied.map(drop)
    }

    pub fn is_thin(&self) -> bool {
        self.thin.is_some()
    }

    /// Returns a placeholder for a disk that the harness does not manage.
    pub fn foreign(place: &Path) -> Self {
        Self { file: PathBuf::new(), mount: place.to_owned(), mounted: false, thin: None }
    }

    fn mount(&mut self) -> anyhow::Result<()> {
        let (file, mount) = (text(&self.file)?, text(&self.mount)?);
        run("mount", &["-o", "loop", file, mount])?;
        self.mounted = true;
        Ok(())
    }

    fn unmount(&mut self) -> anyhow::Result<()> {
        let mut why = String::new();
        for _ in 0..UMOUNT_TRIES_MAX {
            match run("umount", &[text(&self.mount)?]) {
                Ok(_) => {
                    self.mounted = false;
                    return Ok(());
                }
                Err(e) => why = format!("{e:#}"),
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        bail!("{} stays busy: {why}", self.mount.display())
    }

    /// Simulates a power cut, which loses all unsynced data.
    pub fn cut(&self) -> anyhow::Result<()> {
        crate::machine::sys::cut_power(&self.mount)
            .with_context(|| format!("cut the power of {}", self.mount.display()))
    }

    /// Unmounts, repairs and remounts the image. Its node must have exited.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.detach()?;
        let file = text(&self.file)?;
        let sound = ["-p", "-y"].iter().any(|how| {
            let out = Command::new("e2fsck").args([how, file]).output();
            // 0 means clean, 1 and 2 mean repaired.
            out.is_ok_and(|o| o.status.code().is_some_and(|c| c < 4))
        });
        ensure!(sound, "{file} cannot be repaired");
        self.mount()
    }

    /// Unmounts the image if it is mounted. Its node must have exited.
    pub fn detach(&mut self) -> anyhow::Result<()> {
        if self.mounted { self.unmount() } else { Ok(()) }
    }

    fn filler(&self) -> PathBuf {
        self.mount.join("filler.quorate-jepsen")
    }

    /// Fills the file system, and returns the number of bytes written.
    pub fn fill(&self) -> anyhow::Result<u64> {
        let mut file = std::fs::File::create(self.filler())?;
        let (mut size, mut filled) = (4 << 20, 0);
        let zeros = vec![0u8; size];
        while size >= (FULL_LEFT_KIB as usize) << 10 {
            match file.write_all(&zeros[..size]) {
                Ok(()) => filled += size as u64,
                Err(e) if e.kind() == std::io::ErrorKind::StorageFull => size /= 2,
                Err(e) => return Err(e.into()),
            }
        }
        // Force the delayed allocation of the blocks.
        let _ = file.sync_all();
        ensure!(filled > 0, "{} was already full", self.mount.display());
        Ok(filled)
    }

    pub fn drain(&self) -> anyhow::Result<()> {
        match std::fs::remove_file(self.filler()) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(e.into()),
            _ => {}
        }
        // Sync the directory, or the next power cut would restore the file.
        Ok(std::fs::File::open(&self.mount)?.sync_all()?)
    }

    /// Shrinks the backing tmpfs, so that writes to new blocks succeed but fsync fails.
    pub fn starve(&self) -> anyhow::Result<()> {
        let at = self.thin.as_deref().context("the image is not thinly provisioned")?;
        // A tmpfs cannot shrink below its current usage.
        let out = run("df", &["-k", "--output=used", text(at)?])?;
        let printed = String::from_utf8_lossy(&out.stdout).into_owned();
        let used: u64 = printed
            .lines()
            .nth(1)
            .and_then(|l| l.trim().parse().ok())
            .context("df printed no number")?;
        let size = format!("remount,size={}k", used + FULL_LEFT_KIB);
        run("mount", &["-o", &size, text(at)?])?;
        Ok(())
    }

    pub fn feed(&self, size_mib: u64) -> anyhow::Result<()> {
        let at = self.thin.as_deref().context("the image is not thinly provisioned")?;
        let size = format!("remount,size={}m", size_mib + 16);
        run("mount", &["-o", &size, text(at)?])?;
        Ok(())
    }
}

/// Copies an image without its all-zero blocks. Adjacent data stays adjacent.
pub fn without_holes(from: &Path, to: &Path) -> anyhow::Result<()> {
    let mut from = std::fs::File::open(from)?;
    let mut to = std::io::BufWriter::new(std::fs::File::create(to)?);
    let (zeros, mut chunk) = ([0; BLOCK], Vec::with_capacity(BLOCK * 256));
    loop {
        chunk.clear();
        if (&mut from).take(BLOCK as u64 * 256).read_to_end(&mut chunk)? == 0 {
            return Ok(to.flush()?);
        }
        for block in chunk.chunks(BLOCK).filter(|block| !zeros.starts_with(block)) {
            to.write_all(block)?;
        }
    }
}

/// Flips one bit of a file at `offset`.
pub fn flip(file: &Path, offset: u64, bit: u8) -> anyhow::Result<()> {
    let f = std::fs::File::options().read(true).write(true).open(file)?;
    let mut byte = [0u8];
    f.read_exact_at(&mut byte, offset)?;
    f.write_all_at(&[byte[0] ^ (1 << (bit % 8))], offset)?;
    Ok(f.sync_all()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::Directory;

    #[test]
    fn a_stolen_disk_keeps_what_is_there_and_its_order() {
        let dir = Directory::new("holes");
        let block = |byte: u8| vec![byte; BLOCK];
        let image = [block(0), block(1), block(0), block(0), block(2), block(3)].concat();
        dir.write("image", &image);
        without_holes(&dir.0.join("image"), &dir.0.join("stolen")).unwrap();
        let stolen = std::fs::read(dir.0.join("stolen")).unwrap();
        assert_eq!(stolen, [block(1), block(2), block(3)].concat());
    }
}
