//! Simulates power cuts by shutting down an ext4 image in the kernel.
//!
//! The image is mounted through a loop device. `EXT4_IOC_SHUTDOWN` with "no log flush" makes the
//! kernel drop unsynced writes, and the process under test gets EIO and exits. After fsck and a
//! remount, only durable data remains.
//!
//! Needs root and loop devices (see [`missing`]). Without them tests skip, or fail under `CI=true`.

use anyhow::{Context, bail, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Maximum attempts, 50 ms apart, while waiting for an image to be released.
const UMOUNT_TRIES_MAX: u32 = 100;

/// Returns the prerequisite for power cuts that this machine lacks, if any.
pub fn missing() -> Option<String> {
    let id = Command::new("id").arg("-u").output().ok()?;
    if String::from_utf8_lossy(&id.stdout).trim() != "0" {
        return Some("not root".into());
    }
    if !Path::new("/dev/loop-control").exists() {
        return Some("no /dev/loop-control".into());
    }
    for tool in ["mkfs.ext4", "e2fsck", "losetup", "mount", "umount"] {
        if Command::new(tool).arg("--help").output().is_err() {
            return Some(format!("{tool} is not installed"));
        }
    }
    None
}

/// Returns true and prints the reason if `test` cannot run on this machine.
///
/// # Panics
/// When something is missing and `CI=true`.
pub fn skipped(test: &str) -> bool {
    let Some(why) = missing() else { return false };
    assert!(std::env::var("CI").as_deref() != Ok("true"), "{test} cannot run in CI: {why}");
    #[allow(clippy::print_stderr)]
    {
        eprintln!("SKIPPED {test}: {why}");
    }
    true
}

/// Runs a program; its output on failure is part of the error.
///
/// # Errors
/// When it cannot be started or does not succeed.
pub fn run(program: &str, args: &[&str]) -> anyhow::Result<Output> {
    let out = Command::new(program).args(args).output().with_context(|| program.to_owned())?;
    ensure!(
        out.status.success(),
        "{program} {args:?}: {}\n{}{}",
        out.status,
        String::from_utf8_lossy(&out.stdout),
        String::from_utf8_lossy(&out.stderr)
    );
    Ok(out)
}

fn text(p: &Path) -> anyhow::Result<&str> {
    p.to_str().with_context(|| format!("{} is not UTF-8", p.display()))
}

/// An ext4 file system in a file.
pub struct Image {
    file: PathBuf,
    mount: PathBuf,
    mounted: bool,
}

impl Image {
    /// Makes an image of `size_mib` in `dir`, with or without a journal, and mounts it.
    ///
    /// # Errors
    /// When a tool fails.
    pub fn create(dir: &Path, name: &str, size_mib: u64, journal: bool) -> anyhow::Result<Self> {
        let (file, mount) = (dir.join(format!("{name}.img")), dir.join(format!("{name}.mnt")));
        std::fs::File::create(&file)?.set_len(size_mib << 20)?;
        std::fs::create_dir_all(&mount)?;
        let mut args = vec!["-q", "-F", "-E", "lazy_itable_init=1,nodiscard"];
        if !journal {
            args.extend(["-O", "^has_journal"]);
        }
        args.push(text(&file)?);
        run("mkfs.ext4", &args)?;
        let mut image = Self { file, mount, mounted: false };
        image.mount()?;
        Ok(image)
    }

    /// Copies the contents of `place` into a new image and mounts it over `place`.
    ///
    /// # Errors
    /// When a tool fails.
    pub fn over(
        place: &Path,
        dir: &Path,
        name: &str,
        size_mib: u64,
        journal: bool,
    ) -> anyhow::Result<Self> {
        let mut image = Self::create(dir, name, size_mib, journal)?;
        let from = place.join(".");
        run("cp", &["-a", text(&from)?, text(&image.mount)?])?;
        image.unmount()?;
        image.mount = place.to_owned();
        image.mount()?;
        Ok(image)
    }

    /// Returns the mount point.
    pub fn dir(&self) -> &Path {
        &self.mount
    }

    /// Mounts the image through a loop device.
    ///
    /// # Errors
    /// When the kernel refuses it.
    pub fn mount(&mut self) -> anyhow::Result<()> {
        // A new process in its own mount namespace may still hold the shut-down file system.
        // Mounting before it lets go would reuse that dead instance.
        for _ in 0..UMOUNT_TRIES_MAX {
            run("mount", &["-o", "loop", text(&self.file)?, text(&self.mount)?])?;
            self.mounted = true;
            let read = std::fs::read_dir(&self.mount);
            if read.is_ok_and(|mut entries| entries.all(|entry| entry.is_ok())) {
                return Ok(());
            }
            self.unmount()?;
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        bail!("{} stays without power", self.mount.display())
    }

    /// Cuts the power, discarding all writes that have not reached the device.
    ///
    /// # Errors
    /// When the kernel refuses it.
    pub fn cut(&self) -> anyhow::Result<()> {
        ioctl::shutdown_no_flush(&std::fs::File::open(&self.mount)?).context("EXT4_IOC_SHUTDOWN")
    }

    /// Unmounts the image. All processes that used it must have exited.
    ///
    /// # Errors
    /// When it stays busy.
    pub fn unmount(&mut self) -> anyhow::Result<()> {
        for _ in 0..UMOUNT_TRIES_MAX {
            if run("umount", &[text(&self.mount)?]).is_ok() {
                self.mounted = false;
                return Ok(());
            }
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        bail!("{} stays busy", self.mount.display())
    }

    /// Checks and repairs the file system, as happens at boot.
    ///
    /// # Errors
    /// When it cannot be repaired.
    pub fn check(&self) -> anyhow::Result<()> {
        let file = text(&self.file)?;
        for how in ["-p", "-y"] {
            let out = Command::new("e2fsck").args([how, file]).output()?;
            // Exit codes: 0 clean, 1 repaired, 2 repaired and reboot needed, 4 or more failed.
            if out.status.code().is_some_and(|c| c < 4) {
                return Ok(());
            }
        }
        bail!("{file} cannot be repaired")
    }

    /// Recovers from a cut: unmounts, checks and mounts again.
    ///
    /// # Errors
    /// When one of them fails.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.unmount()?;
        self.check()?;
        self.mount()
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        if self.mounted {
            let _ = Command::new("umount").arg("-l").arg(&self.mount).output();
        }
    }
}

/// A tmpfs, used to back a sparse image with less space than the image claims.
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    /// Creates `dir` and mounts a tmpfs of `size_mib` on it.
    ///
    /// # Errors
    /// When the kernel refuses it.
    pub fn mount(dir: &Path, size_mib: u64) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        run("mount", &["-t", "tmpfs", "-o", &format!("size={size_mib}m"), "tmpfs", text(dir)?])?;
        Ok(Self(dir.to_owned()))
    }

    /// Resizes the tmpfs to `size_mib`.
    ///
    /// # Errors
    /// When the kernel refuses it.
    pub fn grow(&self, size_mib: u64) -> anyhow::Result<()> {
        run("mount", &["-o", &format!("remount,size={size_mib}m"), text(&self.0)?])?;
        Ok(())
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

#[allow(unsafe_code)]
mod ioctl {
    //! Wraps the ext4 shutdown ioctl.
    use std::os::fd::AsRawFd;

    /// `EXT4_IOC_SHUTDOWN`, `_IOR('X', 125, __u32)`: linux/fs/ext4/ext4.h.
    const EXT4_IOC_SHUTDOWN: libc::c_ulong = 0x8004_587D;
    /// `EXT4_GOING_FLAGS_NOLOGFLUSH`: neither journal nor data are flushed.
    const NO_LOG_FLUSH: u32 = 2;

    pub fn shutdown_no_flush(mount: &std::fs::File) -> std::io::Result<()> {
        let flags: u32 = NO_LOG_FLUSH;
        // SAFETY: the descriptor is open for the length of the call, and the
        // kernel reads one u32 through the pointer, which outlives the call.
        let r = unsafe { libc::ioctl(mount.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &raw const flags) };
        if r == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
    }
}
