//! Tiles: a log as immutable files (C2SP tlog-tiles).
//!
//! Tile `n` of level `l` holds up to 256 hashes, each the root of `256^l`
//! entries. So any proof is computed from a few files, and full ones never change.

use crate::ENTRY_BYTES_MAX;
use crate::merkle::{Hash, perfect_root};
use crate::proof::{NodeSource, ProofError};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

/// Hashes or entries in a full tile.
pub const WIDTH: u16 = 256;
/// Levels of the tree that a tile spans.
const HEIGHT: u8 = 8;
/// The highest level that a path may name.
const LEVEL_MAX: u8 = 63;
/// Longest path, in bytes: the largest index takes seven elements.
const PATH_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TileError {
    #[error("{0:?} is not the path of a tile")]
    Path(String),
    #[error("{tile}: {bytes} bytes, expected {expected}")]
    Length { tile: Tile, bytes: usize, expected: usize },
    #[error("{tile}: the bundle is truncated or too long at entry {at}")]
    Bundle { tile: Tile, at: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TileKind {
    /// Hashes of this level; 0 for leaf hashes.
    Hashes(u8),
    /// Entries as they were hashed.
    Entries,
}

impl TileKind {
    fn level(self) -> u8 {
        match self {
            Self::Hashes(level) => level,
            Self::Entries => 0,
        }
    }
}

/// Identifies a tile. Its text form is the tile's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tile {
    pub kind: TileKind,
    /// Its number within the level.
    pub index: u64,
    /// How many hashes or entries, 1 to 256.
    pub width: u16,
}

impl Tile {
    /// Returns the index of its first entry or hash within its level.
    pub fn start(&self) -> u64 {
        self.index.saturating_mul(u64::from(WIDTH))
    }
    /// Whether a tree of `size` leaves has this tile with exactly this width.
    pub fn is_in(&self, size: u64) -> bool {
        Self::at(self.kind, self.index, size) == Some(*self)
    }
    /// Whether a tree of `size` leaves has this tile with at least this width.
    pub fn fits(&self, size: u64) -> bool {
        Self::at(self.kind, self.index, size).is_some_and(|t| t.width >= self.width)
    }

    /// Returns tile `index` of a tree of `size` leaves, if the tree has it.
    pub fn at(kind: TileKind, index: u64, size: u64) -> Option<Self> {
        let hashes = size.checked_shr(u32::from(kind.level()) * u32::from(HEIGHT))?;
        let start = index.checked_mul(u64::from(WIDTH))?;
        let left = hashes.checked_sub(start).filter(|n| *n > 0)?;
        let width = u16::try_from(left).map_or(WIDTH, |n| n.min(WIDTH));
        Some(Self { kind, index, width })
    }
}

impl fmt::Display for Tile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            TileKind::Hashes(level) => write!(f, "tile/{level}")?,
            TileKind::Entries => f.write_str("tile/entries")?,
        }
        let (mut n, mut parts) = (self.index, Vec::new());
        loop {
            parts.push(n % 1000);
            n /= 1000;
            if n == 0 {
                break;
            }
        }
        while let Some(part) = parts.pop() {
            let more = if parts.is_empty() { "" } else { "x" };
            write!(f, "/{more}{part:03}")?;
        }
        if self.width < WIDTH {
            write!(f, ".p/{}", self.width)?;
        }
        Ok(())
    }
}

impl FromStr for Tile {
    type Err = TileError;
    fn from_str(text: &str) -> Result<Self, TileError> {
        // Only the canonical spelling is accepted, so that each tile has exactly one path.
        let tile = parse_path(text).filter(|tile| tile.to_string() == text);
        tile.ok_or_else(|| TileError::Path(text.chars().take(PATH_BYTES_MAX).collect()))
    }
}

/// Reads the numbers in a tile's path without checking how they are spelled.
fn parse_path(text: &str) -> Option<Tile> {
    if text.len() > PATH_BYTES_MAX {
        return None;
    }
    let (kind, rest) = text.strip_prefix("tile/")?.split_once('/')?;
    let kind = match kind {
        "entries" => TileKind::Entries,
        level => TileKind::Hashes(level.parse().ok().filter(|level| *level <= LEVEL_MAX)?),
    };
    let (path, width) = match rest.split_once(".p/") {
        None => (rest, WIDTH),
        Some((path, width)) => (path, width.parse().ok().filter(|w| (1..WIDTH).contains(w))?),
    };
    Some(Tile { kind, index: path.replace(['x', '/'], "").parse().ok()?, width })
}

/// Lists a tree's hash tiles, lowest level first. Entry bundles mirror level 0.
pub fn tiles_of(size: u64) -> impl Iterator<Item = Tile> {
    tiles_from(0, size)
}

/// Like [`tiles_of`], without the full tiles that cover only entries before `from`.
pub fn tiles_from(from: u64, size: u64) -> impl Iterator<Item = Tile> {
    (0..HEIGHT).flat_map(move |level| {
        let first = (from.min(size) >> (level * HEIGHT)) / u64::from(WIDTH);
        (first..).map_while(move |index| Tile::at(TileKind::Hashes(level), index, size))
    })
}

/// Builds the content of a hash tile.
pub fn tile_hashes(src: &dyn NodeSource, tile: &Tile) -> Result<Vec<u8>, ProofError> {
    let mut out = Vec::with_capacity(usize::from(tile.width) * 32);
    for n in 0..u64::from(tile.width) {
        out.extend(src.node(tile.kind.level().saturating_mul(HEIGHT), tile.start() + n)?);
    }
    Ok(out)
}

/// Concatenates entries, each prefixed with its length.
///
/// # Panics
/// If an entry has 64 KiB or more, which [`ENTRY_BYTES_MAX`] rules out.
pub fn encode_bundle<'a>(entries: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for entry in entries {
        let len = u16::try_from(entry.len()).expect("an entry has at most 60 KiB");
        out.extend(len.to_be_bytes());
        out.extend(entry);
    }
    out
}

const _: () = assert!(ENTRY_BYTES_MAX <= u16::MAX as usize);

/// Splits a bundle, which must contain exactly `tile.width` entries.
pub fn decode_bundle<'a>(tile: &Tile, bytes: &'a [u8]) -> Result<Vec<&'a [u8]>, TileError> {
    let mut rest = bytes;
    let mut out = Vec::with_capacity(usize::from(tile.width));
    let broken = |at: usize| TileError::Bundle { tile: *tile, at };
    while out.len() < usize::from(tile.width) {
        let at = out.len();
        let (len, after) = rest.split_first_chunk::<2>().ok_or_else(|| broken(at))?;
        let len = usize::from(u16::from_be_bytes(*len));
        let (entry, after) = after.split_at_checked(len).ok_or_else(|| broken(at))?;
        out.push(entry);
        rest = after;
    }
    if rest.is_empty() { Ok(out) } else { Err(broken(out.len())) }
}

pub(super) fn hashes(tile: &Tile, bytes: &[u8]) -> Result<Vec<Hash>, TileError> {
    let expected = usize::from(tile.width) * 32;
    if bytes.len() != expected {
        return Err(TileError::Length { tile: *tile, bytes: bytes.len(), expected });
    }
    Ok(bytes.as_chunks::<32>().0.to_vec())
}

/// Finds the tile, and the range of hashes in it, that make up a perfect subtree.
pub(super) fn locate(level: u8, index: u64, size: u64) -> Option<(Tile, std::ops::Range<usize>)> {
    let (tile_level, up) = (level / HEIGHT, level % HEIGHT);
    let first = index.checked_mul(1 << up)?;
    let number = first / u64::from(WIDTH);
    let tile = Tile::at(TileKind::Hashes(tile_level), number, size)?;
    let from = usize::try_from(first % u64::from(WIDTH)).ok()?;
    let to = from + (1 << up);
    (to <= usize::from(tile.width)).then_some((tile, from..to))
}

/// Reads a tree's hashes from untrusted tiles. A wrong tile yields an invalid proof.
pub struct TileSource {
    size: u64,
    tiles: BTreeMap<Tile, Vec<Hash>>,
}

impl TileSource {
    pub fn new(size: u64) -> Self {
        Self { size, tiles: BTreeMap::new() }
    }
    /// Adds a tile. Fails if it is not part of the tree or has the wrong length.
    pub fn add(&mut self, tile: Tile, bytes: &[u8]) -> Result<(), TileError> {
        if !tile.is_in(self.size) {
            return Err(TileError::Path(tile.to_string()));
        }
        self.tiles.insert(tile, hashes(&tile, bytes)?);
        Ok(())
    }
}

impl NodeSource for TileSource {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        let missing = |reason: &str| ProofError::Source { level, index, reason: reason.into() };
        let (tile, range) =
            locate(level, index, self.size).ok_or_else(|| missing("outside the tree"))?;
        let hashes = self.tiles.get(&tile).and_then(|t| t.get(range));
        let hashes = hashes.ok_or_else(|| missing(&format!("{tile} was not read")))?;
        Ok(perfect_root(hashes))
    }
}

/// A dummy source that records which tiles a proof needs. Discard the resulting proof.
pub struct TileRecorder {
    size: u64,
    tiles: RefCell<BTreeSet<Tile>>,
}

impl TileRecorder {
    pub fn new(size: u64) -> Self {
        Self { size, tiles: RefCell::default() }
    }
    pub fn into_tiles(self) -> BTreeSet<Tile> {
        self.tiles.into_inner()
    }
}

impl NodeSource for TileRecorder {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        let found = locate(level, index, self.size).ok_or_else(|| ProofError::Source {
            level,
            index,
            reason: "outside the tree".into(),
        })?;
        self.tiles.borrow_mut().insert(found.0);
        Ok([0; 32])
    }
}
