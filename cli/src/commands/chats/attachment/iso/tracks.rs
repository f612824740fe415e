//! Finds the frames of the tracks for picture and sound (ISO/IEC 14496-12, sections 8.7 and 8.8).
//!
//! All other tracks go. Cameras record their route as timed metadata, and drones as subtitles.

use super::{Kind, Part, Planner, Refusal, UNKNOWN_LAYOUT};
use mp4_atom::{Co64, Stco, Stsc, Stsz, StszSamples, Tfhd, Trex, Trun, TrunSamples};

/// The offset of the first sample entry in the body of `stsd`.
const ENTRY_AT: u64 = 8;
/// Each frame of these codecs is a JPEG file, which can have its own Exif data.
const MOTION_JPEG: [&Kind; 5] = [b"jpeg", b"mjpa", b"mjpb", b"dmb1", b"AVDJ"];

/// A number of samples that is stored in a fixed number of bytes.
struct Packet {
    samples: u64,
    bytes: u64,
}

impl Planner<'_> {
    /// Keeps the frames of a track. Returns false if the track is neither picture nor sound.
    pub(super) fn find_frames(&mut self, track: Part) -> Result<bool, Refusal> {
        let media = self.require(track, b"mdia")?;
        let is_sound = match self.handler(media)?.as_ref() {
            Some(b"soun") => true,
            Some(b"vide" | b"pict" | b"auxv") => false,
            _ => return Ok(false),
        };
        self.has_sound |= is_sound;
        self.has_video |= !is_sound;
        let header = self.require(track, b"tkhd")?;
        let id = self.field(header, self.after_times(header)? - header.body)?;
        self.tracks.insert(u32::from_be_bytes(id));

        let information = self.require(media, b"minf")?;
        let tables = self.require(information, b"stbl")?;
        let description = self.require(tables, b"stsd")?;
        match &self.field(description, ENTRY_AT + 4)? {
            b"encv" | b"enca" => return Err(Refusal::Unsupported("encrypted videos")),
            codec if MOTION_JPEG.contains(&codec) => {
                return Err(Refusal::Unsupported("Motion JPEG videos"));
            }
            _ => {}
        }
        let sizes = self.require(tables, b"stsz")?;
        let (packet, sizes) = match self.decode::<Stsz>(sizes)?.samples {
            StszSamples::Identical { size: 1, .. } if is_sound => {
                (Some(self.sound_packet(description)?), Vec::new())
            }
            StszSamples::Identical { size, .. } => {
                (Some(Packet { samples: 1, bytes: size.into() }), Vec::new())
            }
            StszSamples::Different { sizes } => (None, sizes),
        };
        let mut sizes = sizes.into_iter().map(u64::from);
        let runs = self.require(tables, b"stsc")?;
        let mut runs = self.decode::<Stsc>(runs)?.entries.into_iter().peekable();
        let mut samples: u64 = 0;
        for (chunk, offset) in (1..).zip(self.chunk_offsets(tables)?) {
            while let Some(run) = runs.next_if(|run| run.first_chunk <= chunk) {
                samples = run.samples_per_chunk.into();
            }
            let length = match &packet {
                Some(packet) => samples.div_ceil(packet.samples).saturating_mul(packet.bytes),
                None => sizes.by_ref().take(samples as usize).sum(),
            };
            self.keep_media(offset, length)?;
        }
        // A frame that is in no chunk would silently be lost.
        if sizes.next().is_some() { Err(Refusal::Damaged) } else { Ok(true) }
    }

    fn chunk_offsets(&mut self, tables: Part) -> Result<Vec<u64>, Refusal> {
        if let Some(wide) = self.find(tables, b"co64")? {
            return Ok(self.decode::<Co64>(wide)?.entries);
        }
        let narrow = self.require(tables, b"stco")?;
        Ok(self.decode::<Stco>(narrow)?.entries.into_iter().map(u64::from).collect())
    }

    /// Reads the real size of sound samples, which QuickTime's table gives as 1.
    fn sound_packet(&self, description: Part) -> Result<Packet, Refusal> {
        let short = |at: u64| self.field(description, ENTRY_AT + at).map(u16::from_be_bytes);
        let long = |at: u64| self.field(description, ENTRY_AT + at).map(u32::from_be_bytes);
        let (version, channels, bits) = (short(16)?, u32::from(short(24)?), u32::from(short(26)?));
        let (samples, bytes) = match (version, &self.field(description, ENTRY_AT + 4)?) {
            (0, b"raw " | b"twos" | b"sowt" | b"NONE") => (1, channels * bits.div_ceil(8)),
            (0, b"ulaw" | b"alaw") => (1, channels),
            (0, b"ima4") => (64, channels * 34),
            (1, _) => (long(36)?, long(44)?),
            (2, _) => (long(68)?, long(64)?),
            _ => return Err(UNKNOWN_LAYOUT),
        };
        if samples == 0 || bytes == 0 {
            return Err(UNKNOWN_LAYOUT);
        }
        Ok(Packet { samples: samples.into(), bytes: bytes.into() })
    }

    /// Returns whether a `tref` box points at a time code or at chapters.
    pub(super) fn names_removed_track(&mut self, references: Part) -> Result<bool, Refusal> {
        Ok(self.children(references)?.iter().any(|child| matches!(&child.kind, b"tmcd" | b"chap")))
    }

    pub(super) fn note_default_size(&mut self, defaults: Part) -> Result<(), Refusal> {
        let defaults: Trex = self.decode(defaults)?;
        self.default_sizes.insert(defaults.track_id, defaults.default_sample_size);
        Ok(())
    }

    pub(super) fn is_of_kept_track(&mut self, fragment: Part) -> Result<bool, Refusal> {
        let header = self.require(fragment, b"tfhd")?;
        Ok(self.tracks.contains(&self.decode::<Tfhd>(header)?.track_id))
    }

    /// Keeps the frames that a `moof` box lists.
    pub(super) fn find_fragment_frames(&mut self, moof: Part) -> Result<(), Refusal> {
        // A track's data can be placed relative to that of the track before, unless that one goes.
        let mut previous_end = Some(moof.start);
        for fragment in self.children(moof)?.into_iter().filter(|part| part.kind == *b"traf") {
            if !self.is_of_kept_track(fragment)? {
                previous_end = None;
                continue;
            }
            let header = self.require(fragment, b"tfhd")?;
            let header: Tfhd = self.decode(header)?;
            let implied = if header.default_base_is_moof { Some(moof.start) } else { previous_end };
            let base = header.base_data_offset.or(implied).ok_or(UNKNOWN_LAYOUT)?;
            let of_track = self.default_sizes.get(&header.track_id).copied();
            let default = header.default_sample_size.or(of_track).ok_or(Refusal::Damaged)?;
            let mut at = base;
            for run in self.children(fragment)?.into_iter().filter(|part| part.kind == *b"trun") {
                let run: Trun = self.decode(run)?;
                if let Some(offset) = run.data_offset {
                    at = base.checked_add_signed(offset.into()).ok_or(Refusal::Damaged)?;
                }
                let length = match run.samples {
                    TrunSamples::Inherited { count, .. } => u64::from(count) * u64::from(default),
                    TrunSamples::Explicit(samples) => {
                        samples.iter().map(|sample| u64::from(sample.size.unwrap_or(default))).sum()
                    }
                };
                at = self.keep_media(at, length)?;
            }
            previous_end = Some(at);
        }
        Ok(())
    }
}
