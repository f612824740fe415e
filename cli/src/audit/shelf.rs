//! Tiles as files, under the very paths of the standard.

use super::files::Dir;
use quorate_client::exit::Failure;
use quorate_log::publish::{Published, Tile, TileSource, tiles_of};
use quorate_review::Files;
use std::path::Path;

/// The checkpoint that was believed the last time.
const CHECKPOINT: &str = "checkpoint";

/// A directory with one log's tiles. What lies there is checked like anything else.
#[derive(Clone, Debug)]
pub struct Shelf(Dir);

impl Shelf {
    /// In this directory; made when it is missing.
    pub fn open(dir: &Path) -> Result<Self, Failure> {
        Dir::open(dir).map(Self)
    }

    pub fn has(&self, tile: &Tile) -> bool {
        self.0.path(&tile.to_string()).is_file()
    }

    /// Puts a tile here, whole or not at all.
    pub fn put(&self, tile: &Tile, bytes: &[u8]) -> Result<(), Failure> {
        self.0.write(&tile.to_string(), bytes)
    }

    /// The checkpoint that was believed the last time, as it was kept.
    pub fn checkpoint(&self) -> Result<Option<Vec<u8>>, Failure> {
        let unread = |e: String| Failure::usage(e, "name another directory with --keep");
        self.0.read(CHECKPOINT).map_err(unread)
    }

    /// Keeps a checkpoint that was believed.
    pub fn keep_checkpoint(&self, note: &str) -> Result<(), Failure> {
        self.0.write(CHECKPOINT, note.as_bytes())
    }

    /// All hashes of a tree, for proofs; tiles that are missing or malformed are left out.
    pub fn source(&self, size: u64) -> TileSource {
        let mut out = TileSource::new(size);
        for tile in tiles_of(size) {
            if let Ok(bytes) = self.tile(&tile) {
                // A proof that needs it will say that it is not there.
                let _ = out.add(tile, &bytes);
            }
        }
        out
    }
}

impl Published for Shelf {
    fn tile(&self, tile: &Tile) -> Result<Vec<u8>, String> {
        let bytes = self.0.read(&tile.to_string())?;
        bytes.ok_or_else(|| "there is no such file".into())
    }
}
