//! Prepares the file of a message, so that a photo or video tells no place and no time.
//!
//! The cleaners keep only the parts that are known to affect picture or sound, and decode neither.
//! Equal input gives equal output, so a repeated command continues its upload.
//! The app has the same rules in `cli/web/src/lib/metadata/`.

mod format;
mod iso;
mod photo;

use format::Format;
use quorate_client::exit::Failure;
use quorate_client::objects::{self, Source};
use quorate_core::types::Secret;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Largest JPEG, PNG, WebP or GIF file that is cleaned. These formats are read into memory.
const PHOTO_BYTES_MAX: u64 = 100_000_000;
/// A name with more digits can hold a date, a time or coordinates. `IMG_1234` cannot.
const NAME_DIGITS_MAX: usize = 4;
const EXTENSION_CHARS_MAX: usize = 4;
/// Unlike `/tmp`, this directory is on a disk, so the copy of a large video takes no memory.
const COPY_DIRECTORY: &str = "/var/tmp";

/// Why a photo or video was not cleaned.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("it is damaged or incomplete")]
    Damaged,
    #[error("Quorate cannot clean {0}")]
    Unsupported(&'static str),
    #[error("it is a photo of over {} MB", PHOTO_BYTES_MAX / 1_000_000)]
    TooLarge,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What a cleaned file shows.
#[derive(Clone, Copy, Debug)]
enum Medium {
    Photo,
    Video,
}

/// The file that a message carries. Keep this value until the upload has ended.
pub(super) struct Attachment {
    pub(super) source: Source,
    /// The cleaned copy has no name on the disk, so it vanishes even if the command is killed.
    _copy: Option<File>,
}

impl Attachment {
    /// Cleans a photo or video, unless `is_original`. Any other file stays unchanged.
    pub(super) async fn of(
        path: &Path,
        is_original: bool,
        secret: &Secret<32>,
    ) -> Result<Self, Failure> {
        let source = Source::of(path, secret)?;
        // The upload explains why it takes no directory or pipe.
        if is_original || !path.is_file() {
            return Ok(Self { source, _copy: None });
        }
        let file = File::open(path).map_err(|e| Failure::file("read", path, &e))?;
        let cleaned = quorate_platform::spawn_blocking(move || clean(&file)).await;
        let cleaned = cleaned.map_err(Failure::internal)?.map_err(|why| explain(path, &why))?;
        let Some((copy, medium)) = cleaned else {
            return Ok(Self { source, _copy: None });
        };
        if Source::of(path, secret)?.key != source.key {
            let changed = io::Error::other("the file changed while it was read");
            return Err(Failure::file("read", path, &changed));
        }
        let source = Source {
            path: PathBuf::from(format!("/dev/fd/{}", copy.as_raw_fd())),
            // With the original's key, this upload could complete one that began with --original.
            key: objects::key(secret, &format!("cleaned {}", source.key)),
            name: source.name.as_deref().map(|name| name_without_time(name, medium)),
            ..source
        };
        Ok(Self { source, _copy: Some(copy) })
    }
}

fn explain(path: &Path, why: &Refusal) -> Failure {
    let what = format!("cannot remove the place and time from {}: {why}", path.display());
    let next = match why {
        Refusal::Io(_) => format!(
            "check that the file is readable, and that TMPDIR or {COPY_DIRECTORY} has space for a copy"
        ),
        _ => "convert it to JPEG or MP4, or add --original to send it with all that it reveals"
            .into(),
    };
    Failure::usage(what, next)
}

/// Returns a cleaned copy, or `None` if the file is no photo or video.
fn clean(file: &File) -> Result<Option<(File, Medium)>, Refusal> {
    let length = file.metadata()?.len();
    let mut start = vec![0; length.min(format::START_BYTES) as usize];
    file.read_exact_at(&mut start, 0)?;
    let clean_photo = match Format::of(&start) {
        Format::Other => return Ok(None),
        Format::Unsupported(name) => return Err(Refusal::Unsupported(name)),
        Format::Iso => {
            let Some(plan) = iso::plan(file, length)? else { return Ok(None) };
            let copy = temporary_file()?;
            plan.write(file, &copy)?;
            return Ok(Some((copy, plan.medium)));
        }
        Format::Jpeg => photo::clean_jpeg,
        Format::Png => photo::clean_png,
        Format::Webp => photo::clean_webp,
        Format::Gif => photo::clean_gif,
    };
    if length > PHOTO_BYTES_MAX {
        return Err(Refusal::TooLarge);
    }
    let mut data = Vec::with_capacity(length as usize);
    file.take(length).read_to_end(&mut data)?;
    let cleaned = clean_photo(data.into()).ok_or(Refusal::Damaged)?;
    let mut copy = temporary_file()?;
    copy.write_all(&cleaned)?;
    Ok(Some((copy, Medium::Photo)))
}

fn temporary_file() -> io::Result<File> {
    match std::env::var_os("TMPDIR") {
        Some(_) => tempfile::tempfile(),
        None => tempfile::tempfile_in(COPY_DIRECTORY).or_else(|_| tempfile::tempfile()),
    }
}

/// Replaces a name such as `PXL_20260501_101500.jpg` with `photo.jpg`.
///
/// Cameras and apps write dates in too many ways to recognise them, so this only counts digits.
fn name_without_time(name: &str, medium: Medium) -> String {
    let is_extension = |end: &str| {
        end.len() <= EXTENSION_CHARS_MAX
            && end.bytes().all(|byte| byte.is_ascii_alphanumeric())
            && end.bytes().any(|byte| byte.is_ascii_alphabetic())
    };
    let dot = name.rfind('.').filter(|dot| is_extension(&name[dot + 1..]));
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    match medium {
        _ if stem.chars().filter(|c| c.is_numeric()).count() <= NAME_DIGITS_MAX => name.to_owned(),
        Medium::Photo => format!("photo{extension}"),
        Medium::Video => format!("video{extension}"),
    }
}
