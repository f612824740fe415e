//! Cleans JPEG, PNG, WebP and GIF files in memory. Each cleaner returns `None` for a damaged file.
//!
//! Phones append videos and further images with metadata of their own, so each result ends where
//! the first picture does.

use bytes::Bytes;
use img_parts::jpeg::markers::{APP0, APP1, APP2, APP14, EOI, RST0, RST7, SOF0, SOI, SOS};
use img_parts::png::{Png, PngChunk};
use img_parts::riff::{RiffChunk, RiffContent};
use img_parts::webp::WebP;

const EXIF_PREFIX: &[u8] = b"Exif\0\0";
const ORIENTATION_TAG: u16 = 0x112;
/// Exif data with one field, the orientation, whose value is at [`ORIENTATION_AT`].
const ORIENTATION_ONLY: &[u8; 26] =
    b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x01\0\0\0\0\0\0";
const ORIENTATION_AT: usize = 18;
/// The optional chunks that decide how a PNG looks. The others describe it.
const PNG_KEPT: [&[u8; 4]; 13] = [
    b"tRNS", b"gAMA", b"cHRM", b"sRGB", b"iCCP", b"cICP", b"mDCV", b"cLLI", b"sBIT", b"pHYs",
    b"acTL", b"fcTL", b"fdAT",
];
const WEBP_KEPT: [&[u8; 4]; 6] = [b"VP8 ", b"VP8L", b"ALPH", b"ICCP", b"ANIM", b"ANMF"];
const WEBP_XMP_FLAG: u8 = 4;
/// The extensions of a GIF for the timing of a frame, for loops and for the colour profile.
const GIF_KEPT: [&[u8]; 4] =
    [b"\xf9", b"\xff\x0bNETSCAPE2.0", b"\xff\x0bANIMEXTS1.0", b"\xff\x0bICCRGBG1012"];

/// Reads the orientation from the first directory of Exif data (TIFF 6.0, section 2).
fn orientation(exif: &[u8]) -> Option<u16> {
    let tiff = exif.strip_prefix(EXIF_PREFIX).unwrap_or(exif);
    let is_little = tiff.starts_with(b"II");
    let short = |at: usize| {
        let bytes = *tiff.get(at..)?.first_chunk()?;
        Some(if is_little { u16::from_le_bytes(bytes) } else { u16::from_be_bytes(bytes) })
    };
    let (high, low) = if is_little { (short(6)?, short(4)?) } else { (short(4)?, short(6)?) };
    let table = (usize::from(high) << 16) | usize::from(low);
    let mut fields = (0..usize::from(short(table)?)).map(|n| table + 2 + n * 12);
    short(fields.find(|at| short(*at) == Some(ORIENTATION_TAG))? + 8)
}

/// Returns Exif data that has nothing but the orientation of `exif`.
fn orientation_only(exif: &[u8]) -> Bytes {
    let mut kept = ORIENTATION_ONLY.to_vec();
    if let Some(value) = orientation(exif) {
        kept[ORIENTATION_AT..][..2].copy_from_slice(&value.to_be_bytes());
    }
    kept.into()
}

/// Cleans a JPEG file (ITU-T T.81, annex B).
///
/// The parser of `img_parts` stops at the first scan, and would keep everything after it.
pub(super) fn clean_jpeg(data: Bytes) -> Option<Bytes> {
    let mut out = vec![0xff, SOI];
    let mut rest = data.get(2..)?;
    let mut has_scan = false;
    let mut is_in_scan = false;
    loop {
        // In a scan, 0xff is also followed by zero, by a restart marker, or by itself as padding.
        let is_marker = |at: &usize| !matches!(rest.get(at + 1), Some(0 | 0xff | RST0..=RST7));
        let (skipped, segment) = rest.split_at(memchr::memchr_iter(0xff, rest).find(is_marker)?);
        if is_in_scan {
            out.extend(skipped);
        }
        let marker = *segment.get(1)?;
        if marker == EOI {
            out.extend([0xff, EOI]);
            return has_scan.then(|| out.into());
        }
        if marker < SOF0 || marker == SOI {
            return None;
        }
        let length = usize::from(u16::from_be_bytes(*segment.get(2..)?.first_chunk()?));
        let body = segment.get(4..2 + length)?;
        let is_kept = match marker {
            APP0 => body.starts_with(b"JFIF\0"),
            APP2 => body.starts_with(b"ICC_PROFILE\0"),
            APP14 => body.starts_with(b"Adobe"),
            _ => marker < APP0,
        };
        if is_kept {
            out.extend(&segment[..2 + length]);
        } else if marker == APP1 && body.starts_with(EXIF_PREFIX) {
            out.extend([0xff, APP1, 0, (2 + EXIF_PREFIX.len() + ORIENTATION_ONLY.len()) as u8]);
            out.extend(EXIF_PREFIX);
            out.extend(orientation_only(body));
        }
        is_in_scan = marker == SOS;
        has_scan |= is_in_scan;
        rest = &segment[2 + length..];
    }
}

/// Cleans a PNG file.
pub(super) fn clean_png(data: Bytes) -> Option<Bytes> {
    let mut png = Png::from_bytes(data).ok()?;
    png.chunk_by_type(*b"IEND")?;
    png.chunks_mut().retain_mut(|chunk| match &chunk.kind() {
        b"eXIf" => {
            *chunk = PngChunk::new(*b"eXIf", orientation_only(chunk.contents()));
            true
        }
        // A capital first letter marks a chunk that a decoder needs.
        kind => kind[0].is_ascii_uppercase() || PNG_KEPT.contains(&kind),
    });
    Some(png.encoder().bytes())
}

/// Cleans a WebP file (RFC 9649, section 2.7).
pub(super) fn clean_webp(data: Bytes) -> Option<Bytes> {
    let mut webp = WebP::from_bytes(data).ok()?;
    let mut kept = Vec::new();
    for chunk in webp.chunks() {
        let Some(body) = chunk.content().data() else { continue };
        let body = match &chunk.id() {
            b"VP8X" => {
                let mut header = body.to_vec();
                *header.first_mut()? &= !WEBP_XMP_FLAG;
                header.into()
            }
            b"EXIF" => orientation_only(body),
            id if WEBP_KEPT.contains(&id) => body.clone(),
            _ => continue,
        };
        kept.push(RiffChunk::new(chunk.id(), RiffContent::Data(body)));
    }
    *webp.chunks_mut() = kept;
    Some(webp.encoder().bytes())
}

/// Cleans a GIF file (GIF89a, sections 15 to 27).
pub(super) fn clean_gif(data: Bytes) -> Option<Bytes> {
    let palette_bytes = |flags: u8| if flags & 0x80 == 0 { 0 } else { 6_usize << (flags & 7) };
    let (header, mut rest) = data.split_at_checked(13 + palette_bytes(*data.get(10)?))?;
    let mut out = header.to_vec();
    loop {
        let (mut end, is_kept) = match *rest.first()? {
            b',' => (11 + palette_bytes(*rest.get(9)?), true),
            b'!' => (2, GIF_KEPT.iter().any(|kept| rest[1..].starts_with(kept))),
            b';' => {
                out.push(b';');
                return Some(out.into());
            }
            _ => return None,
        };
        // The data comes in pieces that each begin with their length, and the last one is empty.
        while *rest.get(end)? != 0 {
            end += 1 + usize::from(rest[end]);
        }
        if is_kept {
            out.extend(&rest[..=end]);
        }
        rest = &rest[end + 1..];
    }
}
