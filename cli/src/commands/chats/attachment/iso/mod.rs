//! Cleans HEIC, AVIF, MP4 and MOV files, which consist of boxes (ISO/IEC 14496-12).
//!
//! Tables in these files point at absolute offsets, so nothing moves. The copy begins as zeros, and
//! gets only the boxes that a player needs and the data that a kept track or image points at. Every
//! other box becomes an empty `free` box. That also removes what no table points at, such as the
//! GPS records that dashcams put between frames. Only the tables are read into memory.

mod items;
mod tracks;

use super::{Medium, Refusal};
use mp4_atom::{Atom, Decode, Header};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Largest table that is read. It lists the sizes of 8 million frames.
const TABLE_BYTES_MAX: u64 = 32 << 20;
/// Most boxes and runs of frames in one file. Ten hours of video have fewer.
const PIECES_MAX: usize = 1 << 22;
const HEADER_BYTES_MIN: u64 = 8;
const HEADER_BYTES_MAX: u64 = 16;
/// Length of the version and flags with which many boxes begin.
const VERSION_BYTES: u64 = 4;
const TOO_COMPLEX: Refusal = Refusal::Unsupported("files with so many frames or parts");
const UNKNOWN_LAYOUT: Refusal = Refusal::Unsupported("this variant of HEIF, MP4 or MOV");

type Kind = [u8; 4];

/// Returns whether a `child` of the box `parent` affects picture or sound.
fn is_needed(parent: &Kind, child: &Kind) -> bool {
    let lists = |kinds: &str| kinds.split(' ').any(|kind| kind.as_bytes() == child);
    match parent {
        b"moov" => lists("mvhd trak mvex"),
        b"trak" => lists("tkhd tref tapt edts mdia"),
        b"mdia" => lists("mdhd hdlr elng minf"),
        b"minf" => lists("vmhd smhd nmhd hdlr dinf stbl"),
        b"stbl" => lists("stsd stts ctts cslg stsc stsz stco co64 stss stps sdtp sbgp sgpd subs"),
        b"mvex" => lists("mehd trex"),
        b"moof" => lists("mfhd traf"),
        b"traf" => lists("tfhd tfdt trun sdtp sbgp sgpd subs"),
        b"meta" => lists("hdlr dinf pitm iinf iref iprp iloc idat grpl"),
        b"iinf" => lists("infe"),
        b"iprp" => lists("ipco ipma"),
        // A decoder refuses an image that lacks a property of its codec, so unknown ones stay.
        b"ipco" => !lists("udes altt crtt mdft taic itai uuid free skip"),
        _ => false,
    }
}

/// Where a box is in the file.
#[derive(Clone, Copy, Debug)]
struct Part {
    kind: Kind,
    start: u64,
    body: u64,
    end: u64,
}

/// Describes the cleaned copy of a file.
pub(super) struct Plan {
    pub(super) medium: Medium,
    length: u64,
    /// The bytes that the copy has from the file, in order.
    copied: Vec<Range<u64>>,
    /// The offsets at which the copy has the word `free`.
    freed: Vec<u64>,
}

impl Plan {
    /// Writes the cleaned copy of `file` to the empty file `copy`.
    pub(super) fn write(&self, mut file: &File, mut copy: &File) -> io::Result<()> {
        for range in &self.copied {
            file.seek(SeekFrom::Start(range.start))?;
            copy.seek(SeekFrom::Start(range.start))?;
            io::copy(&mut file.take(range.end - range.start), &mut copy)?;
        }
        for at in &self.freed {
            copy.write_all_at(b"free", *at)?;
        }
        copy.set_len(self.length)
    }
}

/// Decides what the copy keeps. Returns `None` for a file that has only sound.
pub(super) fn plan(file: &File, length: u64) -> Result<Option<Plan>, Refusal> {
    let mut planner = Planner {
        file,
        pieces: 0,
        copied: Vec::new(),
        freed: Vec::new(),
        data: Vec::new(),
        media: Vec::new(),
        tracks: BTreeSet::new(),
        default_sizes: BTreeMap::new(),
        has_image: false,
        has_video: false,
        has_sound: false,
    };
    let length = planner.keep_top_level(length)?;
    let medium = match planner {
        Planner { has_image: true, .. } => Medium::Photo,
        Planner { has_video: true, .. } => Medium::Video,
        Planner { has_sound: true, .. } => return Ok(None),
        _ => return Err(Refusal::Damaged),
    };
    let Planner { mut copied, mut freed, data, media, .. } = planner;
    for range in &media {
        let holder = data.get(data.partition_point(|body| body.end < range.end));
        holder.filter(|body| body.start <= range.start).ok_or(Refusal::Damaged)?;
    }
    copied.extend(media);
    copied.retain(|range| range.start < length);
    freed.retain(|at| *at < length);
    copied.sort_unstable_by_key(|range| range.start);
    copied.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches {
            last.end = last.end.max(next.end);
        }
        touches
    });
    Ok(Some(Plan { medium, length, copied, freed }))
}

struct Planner<'a> {
    file: &'a File,
    pieces: usize,
    copied: Vec<Range<u64>>,
    freed: Vec<u64>,
    /// The bodies of the boxes that hold frames and images, in order.
    data: Vec<Range<u64>>,
    /// The frames and images that stay. Each must lie within one range of `data`.
    media: Vec<Range<u64>>,
    /// The ids of the tracks that stay.
    tracks: BTreeSet<u32>,
    /// For each track, the size of a frame in a fragment that gives none.
    default_sizes: BTreeMap<u32, u32>,
    has_image: bool,
    has_video: bool,
    has_sound: bool,
}

impl Planner<'_> {
    /// Plans the whole file, and returns the end of the last box that stays.
    fn keep_top_level(&mut self, length: u64) -> Result<u64, Refusal> {
        let (mut at, mut end) = (0, 0);
        // Cameras append data that is no box, and whole videos that begin with their own `ftyp`.
        while let Some(part) = self.part_at(at, length)?
            && (part.kind != *b"ftyp" || end == 0)
        {
            let is_kept = match &part.kind {
                b"ftyp" | b"styp" | b"moov" | b"moof" | b"mdat" | b"sidx" | b"mfra" => true,
                b"meta" => self.find_images(part)?,
                _ => false,
            };
            if is_kept {
                self.keep(part)?;
                end = part.end;
            } else {
                self.free(part);
            }
            at = part.end;
        }
        Ok(end)
    }

    /// Keeps a box, without the parts of it that only describe the recording.
    fn keep(&mut self, part: Part) -> Result<(), Refusal> {
        match &part.kind {
            b"trak" if !self.find_frames(part)? => self.free(part),
            b"traf" if !self.is_of_kept_track(part)? => self.free(part),
            b"tref" if self.names_removed_track(part)? => self.free(part),
            b"moof" => {
                self.find_fragment_frames(part)?;
                self.keep_children(part)?;
            }
            b"moov" | b"trak" | b"mdia" | b"minf" | b"stbl" | b"mvex" | b"traf" | b"meta"
            | b"iinf" | b"iprp" | b"ipco" => self.keep_children(part)?,
            b"mvhd" | b"tkhd" | b"mdhd" => {
                let after_times = self.after_times(part)?;
                self.copied.extend([part.start..part.body + VERSION_BYTES, after_times..part.end]);
            }
            // The handler's type is followed by a free text, into which some programs write a date.
            b"hdlr" => self.copied.push(part.start..part.end.min(part.body + 12)),
            b"infe" => self.keep_item_entry(part)?,
            b"mdat" | b"idat" => {
                self.copied.push(part.start..part.body);
                self.data.push(part.body..part.end);
            }
            b"trex" => {
                self.note_default_size(part)?;
                self.copied.push(part.start..part.end);
            }
            _ => self.copied.push(part.start..part.end),
        }
        Ok(())
    }

    fn keep_children(&mut self, parent: Part) -> Result<(), Refusal> {
        self.copied.push(parent.start..self.first_child(parent)?);
        for child in self.children(parent)? {
            if !is_needed(&parent.kind, &child.kind) {
                self.free(child);
            } else if parent.kind == *b"ipco" {
                // A property can have any type, so looking into it would allow endless nesting.
                self.copied.push(child.start..child.end);
            } else {
                self.keep(child)?;
            }
        }
        Ok(())
    }

    /// Keeps only the size of a box.
    fn free(&mut self, part: Part) {
        self.copied.extend([part.start..part.start + 4, part.start + 8..part.body]);
        self.freed.push(part.start + 4);
    }

    /// Keeps `length` bytes of frames or of an image, and returns their end.
    fn keep_media(&mut self, start: u64, length: u64) -> Result<u64, Refusal> {
        self.count_piece()?;
        let end = start.checked_add(length).ok_or(Refusal::Damaged)?;
        self.media.extend((length > 0).then_some(start..end));
        Ok(end)
    }

    fn count_piece(&mut self) -> Result<(), Refusal> {
        self.pieces += 1;
        if self.pieces > PIECES_MAX { Err(TOO_COMPLEX) } else { Ok(()) }
    }

    /// Returns the box at `start`, unless the bytes there are no box that ends by `limit`.
    fn part_at(&mut self, start: u64, limit: u64) -> Result<Option<Part>, Refusal> {
        self.count_piece()?;
        let bytes = self.read(start..limit.min(start + HEADER_BYTES_MAX))?;
        let mut rest = bytes.as_slice();
        let Ok(header) = Header::decode(&mut rest) else { return Ok(None) };
        let body = start + (bytes.len() - rest.len()) as u64;
        let end = header.size.map_or(limit, |size| body.saturating_add(size as u64));
        Ok((end <= limit).then_some(Part { kind: header.kind.into(), start, body, end }))
    }

    fn first_child(&self, parent: Part) -> Result<u64, Refusal> {
        let skipped = match &parent.kind {
            // QuickTime's `meta` has no version, and begins with the size of its first child.
            b"meta" if self.field(parent, 0)? == [0; 4] => VERSION_BYTES,
            b"iinf" if self.field(parent, 0)? == [0] => VERSION_BYTES + 2,
            b"iinf" => VERSION_BYTES + 4,
            _ => 0,
        };
        Ok(parent.end.min(parent.body + skipped))
    }

    fn children(&mut self, parent: Part) -> Result<Vec<Part>, Refusal> {
        let mut children = Vec::new();
        let mut at = self.first_child(parent)?;
        while parent.end - at >= HEADER_BYTES_MIN {
            let child = self.part_at(at, parent.end)?.ok_or(Refusal::Damaged)?;
            children.push(child);
            at = child.end;
        }
        Ok(children)
    }

    fn find(&mut self, parent: Part, kind: &Kind) -> Result<Option<Part>, Refusal> {
        Ok(self.children(parent)?.into_iter().find(|child| child.kind == *kind))
    }

    fn require(&mut self, parent: Part, kind: &Kind) -> Result<Part, Refusal> {
        self.find(parent, kind)?.ok_or(UNKNOWN_LAYOUT)
    }

    /// Returns the type of the content of a `mdia` or `meta` box, such as `vide`.
    fn handler(&mut self, parent: Part) -> Result<Option<Kind>, Refusal> {
        self.find(parent, b"hdlr")?.map(|handler| self.field(handler, 8)).transpose()
    }

    /// Returns the offset that follows the times of creation and of change in a header box.
    fn after_times(&self, header: Part) -> Result<u64, Refusal> {
        let times = if self.field(header, 0)? == [1] { 16 } else { 8 };
        let after = header.body + VERSION_BYTES + times;
        if after <= header.end { Ok(after) } else { Err(Refusal::Damaged) }
    }

    /// Reads `N` bytes at the offset `at` of a box's body.
    fn field<const N: usize>(&self, part: Part, at: u64) -> Result<[u8; N], Refusal> {
        let start = part.body + at;
        let bytes = self.read(start..part.end.min(start + N as u64))?;
        bytes.try_into().map_err(|_| Refusal::Damaged)
    }

    fn decode<T: Atom>(&self, part: Part) -> Result<T, Refusal> {
        let body = self.read(part.body..part.end)?;
        T::decode_body(&mut body.as_slice()).map_err(|_| Refusal::Damaged)
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<u8>, Refusal> {
        let length = range.end.saturating_sub(range.start);
        if length > TABLE_BYTES_MAX {
            return Err(TOO_COMPLEX);
        }
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes)
    }
}
