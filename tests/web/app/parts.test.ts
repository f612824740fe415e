// Parts of the app and the SDK that need a browser, but no deployment.

import { type Browser, type Page, launch } from "@quorate/harness/browser";
import { build } from "esbuild";
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { after, before, it } from "node:test";

declare const parts: typeof import("../../../cli/web/src/lib/metadata/index.ts") &
  typeof import("../../../cli/typescript/src/browser/store.ts");

let browser: Browser, page: Page;

before(async () => {
  const contents = `export * from "./web/src/lib/metadata/index.ts";
    export * from "./typescript/src/browser/store.ts";`;
  const stdin = { contents, resolveDir: fileURLToPath(new URL("../../../cli", import.meta.url)) };
  const built = await build({ stdin, bundle: true, write: false, globalName: "parts" });
  browser = await launch();
  page = await browser.newPage();
  await page.route("**", (route) => route.fulfill({ contentType: "text/html", body: "" }));
  await page.goto("http://localhost/");
  await page.addScriptTag({
    content: `globalThis.__name = (f) => f;${built.outputFiles[0]!.text}`,
  });
});

after(() => browser?.close());

const PLACE = "59.437N 24.753E";
const latin1 = (text: string) => Buffer.from(text, "latin1");
/** Exif data, little-endian, that turns the picture by 90 degrees and has the place after it. */
const TIFF = latin1(`II*\0\x08\0\0\0\x01\0\x12\x01\x03\0\x01\0\0\0\x06\0\0\0\0\0\0\0${PLACE} `);

function segment(marker: number, ...body: Buffer[]): Buffer {
  const length = Buffer.concat(body).length + 2;
  return Buffer.concat([Buffer.of(0xff, marker, length >> 8, length), ...body]);
}

/** The checksum is wrong, so a browser uses an `eXIf` chunk only if it was written anew. */
const pngChunk = (name: string, body: Buffer) =>
  Buffer.concat([Buffer.of(0, 0, 0, body.length), latin1(name), body, Buffer.alloc(4)]);

const riffChunk = (name: string, body: Buffer) =>
  Buffer.concat([latin1(name), Buffer.of(body.length, 0, 0, 0), body]);

const ADD_METADATA: Record<string, (plain: Buffer) => Buffer[]> = {
  "image/jpeg": (plain) => [
    plain.subarray(0, 2),
    segment(0xe1, latin1("Exif\0\0"), TIFF),
    segment(0xe1, latin1(`http://ns.adobe.com/xap/1.0/\0${PLACE}\xff\xd9`)),
    segment(0xfe, latin1(PLACE)),
    plain.subarray(2),
    latin1(`a video from ${PLACE}`),
  ],
  "image/png": (plain) => [
    plain.subarray(0, 33),
    pngChunk("eXIf", TIFF),
    pngChunk("tEXt", latin1(`Comment\0${PLACE}`)),
    plain.subarray(33),
    latin1(PLACE),
  ],
  "image/webp": (plain) => {
    const added = Buffer.concat([riffChunk("EXIF", TIFF), riffChunk("XMP ", latin1(`${PLACE} `))]);
    plain.writeUInt32LE(plain.length + added.length - 8, 4);
    plain[20]! |= 0b1100;
    return [plain, added];
  },
};

for (const [type, addMetadata] of Object.entries(ADD_METADATA)) {
  it(`an ${type} loses its place, and keeps its orientation`, async () => {
    const url = await page.evaluate((type) => {
      const canvas = Object.assign(document.createElement("canvas"), { width: 64, height: 32 });
      canvas.getContext("2d")!.fillText("Quorate", 4, 20);
      return canvas.toDataURL(type);
    }, type);
    const photo = Buffer.concat(addMetadata(Buffer.from(url.split(",")[1]!, "base64")));
    const { bytes, size } = await page.evaluate(
      async (given) => {
        const file = await parts.withoutMetadata(new File([Uint8Array.from(given)], "photo"));
        const { width, height } = await createImageBitmap(file);
        return { bytes: [...new Uint8Array(await file.arrayBuffer())], size: [width, height] };
      },
      [...photo],
    );
    assert(photo.includes(PLACE) && !Buffer.from(bytes).includes(PLACE));
    assert(Buffer.from(bytes).includes(latin1("\x01\x12\0\x03\0\0\0\x01\0\x06")));
    // Browsers differ in whether they turn a WebP image.
    assert.deepEqual(type === "image/webp" ? size.sort() : size, [32, 64]);
  });
}

it("the store works again after the browser has closed or refused its database", async () => {
  const values = await page.evaluate(async () => {
    const store = parts.browserStore("test");
    const open = indexedDB.open.bind(indexedDB);
    let request: IDBOpenDBRequest;
    indexedDB.open = (...args) => (request = open(...args));
    await store.set("name", "kept");
    // Safari closes the connections of a tab in the background, and sends no event.
    request!.result.close();
    const afterClose = await store.get("name").catch(String);

    const other = parts.browserStore("test");
    indexedDB.open = () => {
      throw new DOMException("The connection is lost.", "UnknownError");
    };
    const meanwhile = await other.get("name").catch(() => "failed");
    indexedDB.open = open;
    return [afterClose, meanwhile, await other.get("name").catch(String)];
  });
  assert.deepEqual(values, ["kept", "failed", "kept"]);
});
