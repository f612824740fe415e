//! Recognises photos and videos by their first bytes, because a file's name can be wrong.

/// How much of a file [`Format::of`] needs.
pub(super) const START_BYTES: u64 = 1024;
/// An MPEG transport stream has no signature, but each of its packets begins with the same byte.
const TRANSPORT_PACKETS_CHECKED: usize = 5;

const RAW: &str = "TIFF and RAW photos";

/// The offset and the bytes of each signature.
const SIGNATURES: &[(usize, &[u8], Format)] = &[
    (0, b"\xff\xd8\xff", Format::Jpeg),
    (0, b"\x89PNG\r\n\x1a\n", Format::Png),
    (0, b"GIF87a", Format::Gif),
    (0, b"GIF89a", Format::Gif),
    (4, b"ftypcrx ", Format::Unsupported(RAW)),
    (0, b"II*\0", Format::Unsupported(RAW)),
    (0, b"MM\0*", Format::Unsupported(RAW)),
    (0, b"II+\0", Format::Unsupported(RAW)),
    (0, b"MM\0+", Format::Unsupported(RAW)),
    (0, b"IIU\0", Format::Unsupported(RAW)),
    (0, b"IIRO\x08", Format::Unsupported(RAW)),
    (0, b"IIRS\x08", Format::Unsupported(RAW)),
    (0, b"MMOR\0", Format::Unsupported(RAW)),
    (0, b"\0MRM", Format::Unsupported(RAW)),
    (0, b"FOVb", Format::Unsupported(RAW)),
    (0, b"FUJIFILMCCD-RAW", Format::Unsupported(RAW)),
    (6, b"HEAPCCDR", Format::Unsupported(RAW)),
    (0, b"\0\0\0\x0cJXL ", Format::Unsupported("JPEG XL photos")),
    (0, b"\0\0\0\x0cjP  ", Format::Unsupported("JPEG 2000 photos")),
    (0, b"II\xbc\x01", Format::Unsupported("JPEG XR photos")),
    (0, b"8BPS\0", Format::Unsupported("Photoshop files")),
    (0, b"\x1a\x45\xdf\xa3", Format::Unsupported("Matroska and WebM videos")),
    (0, b"\x30\x26\xb2\x75\x8e\x66\xcf\x11", Format::Unsupported("Windows Media files")),
    (0, b"FLV\x01", Format::Unsupported("Flash videos")),
    (0, b"\0\0\x01\xba", Format::Unsupported("MPEG streams")),
    (0, b"\x06\x0e\x2b\x34\x02\x05\x01\x01", Format::Unsupported("MXF videos")),
    (28, b"\x80theora", Format::Unsupported("Ogg videos")),
    (28, b"fishead\0", Format::Unsupported("Ogg videos")),
];

/// The container of a file, which decides how it is cleaned.
#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    Jpeg,
    Png,
    Webp,
    Gif,
    /// HEIC, AVIF, MP4, MOV and 3GP, which share the boxes of ISO/IEC 14496-12.
    Iso,
    /// A format that can carry a place and has no cleaner. The text names it in the plural.
    Unsupported(&'static str),
    /// No photo or video, or one whose format cannot carry a place.
    Other,
}

impl Format {
    /// Recognises the format from the first [`START_BYTES`] of a file.
    pub(super) fn of(start: &[u8]) -> Self {
        let has = |at: usize, bytes: &[u8]| start.get(at..at + bytes.len()) == Some(bytes);
        // Cameras put a time of 4 bytes before each packet of 188.
        let has_packets = |first: usize, step: usize| {
            (0..TRANSPORT_PACKETS_CHECKED).all(|n| has(first + n * step, b"G"))
                && start.contains(&0)
        };
        // Older QuickTime files have no `ftyp`. The zero tells them from a text such as "The free".
        let first_boxes = [b"ftyp", b"moov", b"wide", b"free", b"skip", b"pnot"];
        let is_iso = has(4, b"mdat") || (has(0, b"\0") && first_boxes.iter().any(|b| has(4, *b)));
        match SIGNATURES.iter().find(|(at, bytes, _)| has(*at, bytes)) {
            Some((_, _, format)) => *format,
            None if is_iso => Self::Iso,
            None if has(0, b"RIFF") && has(8, b"WEBP") => Self::Webp,
            None if has(0, b"RIFF") && has(8, b"AVI ") => Self::Unsupported("AVI videos"),
            None if has_packets(0, 188) || has_packets(4, 192) => Self::Unsupported("MPEG streams"),
            None => Self::Other,
        }
    }
}
