//! Finds the images of a HEIC or AVIF file, and removes its other items (ISO/IEC 23008-12).

use super::{Kind, Part, Planner, Refusal, UNKNOWN_LAYOUT, VERSION_BYTES};
use mp4_atom::{Iloc, ItemInfoEntry};
use std::collections::BTreeSet;

/// Coded images, and images that are composed of others. A JPEG item could have its own Exif data.
const IMAGES: [&Kind; 9] =
    [b"hvc1", b"lhv1", b"av01", b"avc1", b"vvc1", b"grid", b"iden", b"iovl", b"tmap"];
/// Exif, XMP and embedded videos, vendors' data, and items that were removed before.
const DESCRIPTIONS: [&Kind; 4] = [b"Exif", b"mime", b"uri ", b"free"];

impl Planner<'_> {
    /// Keeps the data of the images in a `meta` box. Returns false if the box is not for images.
    pub(super) fn find_images(&mut self, meta: Part) -> Result<bool, Refusal> {
        if self.handler(meta)? != Some(*b"pict") {
            return Ok(false);
        }
        let mut images = BTreeSet::new();
        let list = self.require(meta, b"iinf")?;
        for entry in self.children(list)? {
            images.extend(self.image_id(entry)?);
        }
        let locations = self.require(meta, b"iloc")?;
        // Without lengths, an item takes the whole file, and a small table can list billions.
        if self.field::<1>(locations, VERSION_BYTES)?[0] & 0x0f == 0 {
            return Err(UNKNOWN_LAYOUT);
        }
        let inline = self.find(meta, b"idat")?;
        let locations = self.decode::<Iloc>(locations)?.item_locations;
        for item in locations.iter().filter(|item| images.contains(&item.item_id)) {
            let origin = match (item.data_reference_index, item.construction_method, inline) {
                (0, 0, _) => 0,
                (0, 1, Some(inline)) => inline.body,
                _ => return Err(UNKNOWN_LAYOUT),
            };
            for extent in &item.extents {
                if extent.length == 0 {
                    return Err(UNKNOWN_LAYOUT);
                }
                let start = origin.saturating_add(item.base_offset).saturating_add(extent.offset);
                self.keep_media(start, extent.length)?;
                self.has_image = true;
            }
        }
        Ok(true)
    }

    /// Keeps an item's entry without its name.
    ///
    /// Any item but an image gets a type that readers skip, because some refuse empty Exif data.
    pub(super) fn keep_item_entry(&mut self, entry: Part) -> Result<(), Refusal> {
        let id_bytes = if self.field(entry, 0)? == [2] { 2 } else { 4 };
        let type_at = entry.body + VERSION_BYTES + id_bytes + 2;
        if self.image_id(entry)?.is_some() {
            self.copied.push(entry.start..type_at + 4);
        } else {
            self.copied.push(entry.start..type_at);
            self.freed.push(type_at);
        }
        Ok(())
    }

    /// Returns the id of an image, and `None` for an item that describes one.
    fn image_id(&self, entry: Part) -> Result<Option<u32>, Refusal> {
        let entry: ItemInfoEntry = self.decode(entry)?;
        match entry.item_type.map(Kind::from) {
            Some(kind) if IMAGES.contains(&&kind) => Ok(Some(entry.item_id)),
            Some(kind) if DESCRIPTIONS.contains(&&kind) => Ok(None),
            _ => Err(UNKNOWN_LAYOUT),
        }
    }
}
