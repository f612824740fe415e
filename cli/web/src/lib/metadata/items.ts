// Finds the images of a HEIC or AVIF file (ISO/IEC 23008-12).

import { type Boxes, type Part, type Span, VERSION_BYTES, unknownLayout } from "./boxes.ts";

/** Coded images, and images that are composed of others. A JPEG item could have its own Exif data. */
const IMAGES = /^(hvc1|lhv1|av01|avc1|vvc1|grid|iden|iovl|tmap)$/;
/** Exif, XMP and embedded videos, vendors' data, and items that were removed before. */
const DESCRIPTIONS = /^(Exif|mime|uri |free)$/;

/** Returns the id of an image, and undefined for an item that describes one. */
export async function imageId(boxes: Boxes, entry: Part): Promise<number | undefined> {
  const { item_ID: id, item_type: type = "" } = await boxes.decode(entry, "infe");
  if (DESCRIPTIONS.test(type)) return undefined;
  if (!IMAGES.test(type)) throw unknownLayout();
  return id;
}

/** Returns where the data of the images in a `meta` box is. */
export async function findImages(boxes: Boxes, meta: Part): Promise<Span[]> {
  const images = new Set<number | undefined>();
  for (const entry of await boxes.children(await boxes.require(meta, "iinf")))
    images.add(await imageId(boxes, entry));
  const locations = await boxes.require(meta, "iloc");
  // Without lengths, an item takes the whole file, and a small table can list billions.
  if (!((await boxes.number(locations, VERSION_BYTES, 1)) & 0x0f)) throw unknownLayout();
  const [inline] = await boxes.children(meta, "idat");
  const { items } = await boxes.decode(locations, "iloc");
  return items
    .filter((item) => images.has(item.item_ID))
    .flatMap((item) => {
      const origin = [0, inline?.body][item.construction_method];
      if (origin === undefined || item.data_reference_index) throw unknownLayout();
      return item.extents.map(({ extent_offset: offset, extent_length: length }) => {
        if (!length) throw unknownLayout();
        return boxes.span(origin + item.base_offset + offset, length);
      });
    });
}
