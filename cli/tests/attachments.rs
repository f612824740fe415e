//! Sends photos and videos with the real binary, and checks what an in-memory home receives.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod support;

use serde_json::Value;
use std::process::{Command, Output, Stdio};
use support::{FakeHome, keystore_in};

const PLACE: &[u8] = b"+59.437+024.753/";
/// A time of creation in a header box.
const TIME: &[u8] = b"WHEN";
const PIXELS: &[u8] = b"pixels";
const SOUND: &[u8] = b"stereo sound";
const PROFILE: &[u8] = b"colour profile";
/// The Exif field that turns a picture by 90 degrees, in big-endian order.
const TURNED: &[u8] = b"\x01\x12\0\x03\0\0\0\x01\0\x06";

struct Chat {
    home: FakeHome,
    dir: tempfile::TempDir,
    id: String,
}

impl Chat {
    fn new() -> Self {
        let (home, dir) = (FakeHome::start(), tempfile::tempdir().unwrap());
        home.deployment(dir.path(), &[]);
        let mut chat = Self { home, dir, id: String::new() };
        let id = chat.run(&["chat", "create", "photos"]).stdout;
        chat.id = String::from_utf8(id).unwrap().trim().to_owned();
        chat
    }

    fn run(&self, args: &[&str]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(args)
            .current_dir(self.dir.path())
            .env("QUORATE_DEPLOYMENT", self.dir.path())
            .env("QUORATE_KEYSTORE", keystore_in(self.dir.path()))
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        let out = self.run(&[&["--json"], args].concat());
        assert!(out.status.success(), "{args:?}: {}", String::from_utf8_lossy(&out.stderr));
        // The result follows the progress of an upload.
        serde_json::Deserializer::from_slice(&out.stdout).into_iter().last().unwrap().unwrap()
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.dir.path().join(name), bytes).unwrap();
    }

    /// Returns the name and the bytes of an object.
    fn object(&self, id: &Value) -> (String, Vec<u8>) {
        let shelf = self.home.shared.objects.lock().unwrap();
        let item = &shelf.items[&(self.id.clone(), id.as_str().unwrap().to_owned())];
        (item.request.name.clone().unwrap(), item.chunks.values().flatten().copied().collect())
    }

    /// Sends a file, and returns the name and the bytes that its message refers to.
    fn send(&self, name: &str, bytes: &[u8], options: &[&str]) -> (String, Vec<u8>) {
        self.write(name, bytes);
        let send = ["message", "send", &self.id, "look", "--file", name];
        let id = self.json(&[&send, options].concat())["id"].to_string();
        let message = self.json(&["message", "get", &self.id, &id]);
        let files = message["content"][quorate_core::types::content::FILES].as_object().unwrap();
        self.object(files.values().next().unwrap())
    }
}

fn count(bytes: &[u8], part: &[u8]) -> usize {
    bytes.windows(part.len()).filter(|window| *window == part).count()
}

fn exif() -> Vec<u8> {
    [b"II*\0\x08\0\0\0\x01\0\x12\x01\x03\0\x01\0\0\0\x06\0\0\0\0\0\0\0", PLACE].concat()
}

/// A motion photo with two scans and a comment between them.
fn jpeg() -> Vec<u8> {
    let segment = |marker: u8, parts: &[&[u8]]| {
        let body = parts.concat();
        [&[0xff, marker, 0, body.len() as u8 + 2], &body[..]].concat()
    };
    [
        b"\xff\xd8".to_vec(),
        segment(0xe1, &[b"Exif\0\0", &exif()]),
        segment(0xe1, &[b"http://ns.adobe.com/xap/1.0/\0", PLACE, b"\xff\xd9"]),
        segment(0xe2, &[b"ICC_PROFILE\0\x01\x01", PROFILE]),
        segment(0xda, &[]),
        b"\xff\0\xff\xd0".to_vec(),
        segment(0xfe, &[PLACE]),
        segment(0xda, &[]),
        [PIXELS, b"\xff\xd9"].concat(),
        mp4(),
    ]
    .concat()
}

fn png() -> Vec<u8> {
    let chunks: [(&[u8; 4], &[u8]); 5] = [
        (b"iCCP", PROFILE),
        (b"eXIf", &exif()),
        (b"IDAT", PIXELS),
        (b"iTXt", PLACE),
        (b"IEND", b""),
    ];
    let chunks = chunks.map(|(kind, body)| {
        img_parts::png::PngChunk::new(*kind, body.to_vec().into()).encoder().bytes()
    });
    [b"\x89PNG\r\n\x1a\n", &chunks.concat()[..], PLACE].concat()
}

fn webp() -> Vec<u8> {
    let chunk =
        |kind: &[u8], body: &[u8]| [kind, &(body.len() as u32).to_le_bytes(), body].concat();
    let chunks = [
        b"WEBP".to_vec(),
        chunk(b"VP8X", b"\x2c\0\0\0\0\0\0\0\0\0"),
        chunk(b"ICCP", PROFILE),
        chunk(b"VP8L", PIXELS),
        chunk(b"EXIF", &exif()),
        chunk(b"XMP ", PLACE),
    ];
    chunk(b"RIFF", &chunks.concat())
}

fn gif() -> Vec<u8> {
    let header = b"GIF89a\x01\0\x01\0\0\0\0!\xfe\x10";
    [header, PLACE, b"\0,\0\0\0\0\x01\0\x01\0\0\x02\x06", PIXELS, b"\0;", PLACE].concat()
}

fn atom(kind: &[u8; 4], parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&(body.len() as u32 + 8).to_be_bytes(), kind, &body[..]].concat()
}

fn words(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// The offsets of the parts of [`iso_start`].
const PIXELS_AT: u32 = 24;
const PLACE_AT: u32 = PIXELS_AT + PIXELS.len() as u32;
const SOUND_AT: u32 = PLACE_AT + PLACE.len() as u32;

/// No table points at the second place.
fn iso_start(brand: &[u8]) -> Vec<u8> {
    [atom(b"ftyp", &[brand, &[0; 4]]), atom(b"mdat", &[PIXELS, PLACE, SOUND, PLACE])].concat()
}

fn handler(kind: &[u8]) -> Vec<u8> {
    atom(b"hdlr", &[&[0; 8], kind, &[0; 12], TIME, b"\0"])
}

/// A track with one chunk of `samples`. Its description is that of 16-bit stereo sound.
fn track(id: u32, kind: &[u8], at: u32, samples: u32, size: usize) -> Vec<u8> {
    let entry = atom(b"sowt", &[&[0; 16], b"\0\x02\0\x10", &[0; 8]]);
    let tables = [
        atom(b"stsd", &[&words(&[0, 1]), &entry]),
        atom(b"stsc", &[&words(&[0, 1, 1, samples, 1])]),
        atom(b"stsz", &[&words(&[0, size as u32, samples])]),
        atom(b"stco", &[&words(&[0, 1, at])]),
    ];
    let information = atom(b"minf", &[&atom(b"stbl", &[&tables.concat()])]);
    let times = [&[0; 4], TIME, TIME].concat();
    let media = atom(b"mdia", &[&atom(b"mdhd", &[&times]), &handler(kind), &information]);
    atom(b"trak", &[&atom(b"tkhd", &[&times, &words(&[id])]), &media, &atom(b"udta", &[PLACE])])
}

fn mp4() -> Vec<u8> {
    let movie: [&[u8]; 6] = [
        &atom(b"mvhd", &[&[1, 0, 0, 0], &TIME.repeat(4)]),
        &track(1, b"vide", PIXELS_AT, 1, PIXELS.len()),
        &track(2, b"meta", PLACE_AT, 1, PLACE.len()),
        &track(3, b"soun", SOUND_AT, 3, 1),
        &atom(b"udta", &[&atom(b"\xa9xyz", &[PLACE]), &atom(b"loci", &[PLACE])]),
        &atom(b"meta", &[&handler(b"mdta"), &atom(b"ilst", &[PLACE])]),
    ];
    [iso_start(b"qt  "), atom(b"moov", &movie), atom(b"uuid", &[PLACE]), PLACE.to_vec()].concat()
}

fn fragmented_mp4() -> Vec<u8> {
    let fragment = |id: u32, at: u32, size: usize| {
        let header = atom(b"tfhd", &[&words(&[1, id, 0, at])]);
        atom(b"traf", &[&header, &atom(b"trun", &[&words(&[0x200, 1, size as u32])])])
    };
    let defaults = atom(b"mvex", &[&atom(b"trex", &[&words(&[0, 1, 1, 0, 0, 0])])]);
    let movie =
        atom(b"moov", &[&track(1, b"vide", 0, 0, 0), &track(2, b"sbtl", 0, 0, 0), &defaults]);
    let fragments = [fragment(1, PIXELS_AT, PIXELS.len()), fragment(2, PLACE_AT, PLACE.len())];
    [iso_start(b"iso5"), movie, atom(b"moof", &[&fragments.concat()])].concat()
}

/// A motion photo whose second item is its Exif data.
fn heic() -> Vec<u8> {
    let entry = |id: u32, kind: &[u8]| atom(b"infe", &[&words(&[2 << 24, id << 16]), kind, b"\0"]);
    let location = |id: u32, at: u32, size: usize| {
        [&words(&[id << 16])[..], b"\0\x01", &words(&[at, size as u32])].concat()
    };
    let locations = [location(1, PIXELS_AT, PIXELS.len()), location(2, PLACE_AT, PLACE.len())];
    let properties = atom(b"ipco", &[&atom(b"udes", &[PLACE]), &atom(b"colr", &[PROFILE])]);
    let meta: [&[u8]; 5] = [
        &[0; 4],
        &handler(b"pict"),
        &atom(b"iinf", &[b"\0\0\0\0\0\x02", &entry(1, b"hvc1"), &entry(2, b"Exif")]),
        &atom(b"iloc", &[b"\0\0\0\0\x44\0\0\x02", &locations.concat()]),
        &atom(b"iprp", &[&properties]),
    ];
    [iso_start(b"heic"), atom(b"meta", &meta), atom(b"mpvd", &[&mp4()])].concat()
}

#[test]
fn a_photo_or_video_loses_its_place_and_time_and_keeps_its_looks() {
    let chat = Chat::new();
    let cases: [(&str, Vec<u8>, &[&[u8]]); 7] = [
        ("a.jpg", jpeg(), &[PIXELS, PROFILE, TURNED, b"\xff\0\xff\xd0"]),
        ("a.png", png(), &[PIXELS, PROFILE, TURNED]),
        ("a.webp", webp(), &[PIXELS, PROFILE, TURNED]),
        ("a.gif", gif(), &[PIXELS]),
        ("a.heic", heic(), &[PIXELS, PROFILE]),
        ("misnamed.txt", mp4(), &[PIXELS, SOUND]),
        ("fragments.mp4", fragmented_mp4(), &[PIXELS]),
    ];
    for (name, original, kept) in cases {
        let (_, sent) = chat.send(name, &original, &[]);
        assert_eq!((count(&sent, PLACE), count(&sent, TIME)), (0, 0), "{name}");
        assert!(kept.iter().all(|part| count(&sent, part) == 1), "{name}: {sent:?}");
        assert_eq!(chat.send(name, &sent, &[]).1, sent, "{name} can be sent on");
    }
    let (_, video) = chat.send("a.mov", &mp4(), &[]);
    assert!(video[SOUND_AT as usize..].starts_with(SOUND), "the tables' offsets stay right");
}

#[test]
fn a_name_with_a_time_is_replaced() {
    let chat = Chat::new();
    for (name, bytes, sent) in [
        ("PXL_20260501_101500.MP.jpg", jpeg(), "photo.jpg"),
        ("Bild 1.5.26, 9.05", jpeg(), "photo"),
        ("VID-20260501-WA0001.mp4", mp4(), "video.mp4"),
        ("IMG_1234.HEIC", heic(), "IMG_1234.HEIC"),
        ("notes 2026-05-01.txt", b"The free text".to_vec(), "notes 2026-05-01.txt"),
    ] {
        assert_eq!(chat.send(name, &bytes, &[]).0, sent);
    }
}

#[test]
fn originals_objects_and_other_files_keep_their_bytes() {
    let chat = Chat::new();
    let name = "20260501_101500.mp4";
    assert_eq!(chat.send(name, &mp4(), &["--original"]), (name.to_owned(), mp4()));
    let stored = chat.json(&["object", "put", &chat.id, name]);
    assert_eq!(chat.object(&stored["id"]), (name.to_owned(), mp4()));
    let song = [iso_start(b"M4A "), atom(b"moov", &[&track(1, b"soun", SOUND_AT, 3, 4)])].concat();
    assert_eq!(chat.send("song.m4a", &song, &[]).1, song);
    assert_eq!(chat.send("empty", b"", &[]).1, b"");
}

#[test]
fn a_file_that_expires_before_its_message_is_sent_again() {
    let chat = Chat::new();
    chat.home.shared.objects.lock().unwrap().to_expire = 1;
    assert_eq!(chat.send("notes.txt", b"late", &[]).1, b"late");
    assert_eq!(chat.home.shared.objects.lock().unwrap().to_expire, 0);
}

#[test]
fn an_object_from_before_a_timer_does_not_stand_for_a_new_upload() {
    let chat = Chat::new();
    chat.write("notes.txt", b"same");
    let put = |ttl_s| {
        chat.home.shared.store.lock().unwrap().rooms.get_mut(&chat.id).unwrap().ttl_s = ttl_s;
        chat.json(&["object", "put", &chat.id, "notes.txt"])["id"].clone()
    };
    let [lasting, timed, repeated, shorter] = [None, Some(60), Some(60), Some(5)].map(put);
    assert!(lasting != timed && timed == repeated && timed != shorter);
    let objects = chat.home.shared.objects.lock().unwrap();
    assert!(objects.items.values().all(|item| !item.request.for_message));
}

#[test]
fn a_file_that_cannot_be_cleaned_is_refused() {
    let chat = Chat::new();
    let astray = [iso_start(b"isom"), atom(b"moov", &[&track(1, b"vide", PIXELS_AT, 1, 999)])];
    for (bytes, cause) in [
        (exif(), "TIFF and RAW"),
        (b"\x1a\x45\xdf\xa3".to_vec(), "Matroska"),
        (jpeg()[..120].to_vec(), "damaged"),
        (png()[..60].to_vec(), "damaged"),
        (webp()[..60].to_vec(), "damaged"),
        (gif()[..40].to_vec(), "damaged"),
        (heic()[..120].to_vec(), "damaged"),
        (mp4()[..200].to_vec(), "damaged"),
        (astray.concat(), "damaged"),
    ] {
        chat.write("file", &bytes);
        let out = chat.run(&["message", "send", &chat.id, "look", "--file", "file"]);
        let error = String::from_utf8(out.stderr).unwrap();
        assert!(error.contains(cause) && error.contains("--original"), "{cause}: {error}");
        assert_eq!(out.status.code(), Some(2));
    }
    assert!(chat.home.shared.objects.lock().unwrap().items.is_empty());
}

#[test]
fn a_repeated_command_uploads_once_and_never_continues_an_original() {
    let chat = Chat::new();
    chat.write("a.mp4", &mp4());
    let send = ["message", "send", &chat.id, "look", "--file", "a.mp4", "--key", "k"];
    let uploads = || chat.home.shared.objects.lock().unwrap().items.len();
    assert_eq!(chat.json(&send)["id"], chat.json(&send)["id"]);
    assert_eq!(uploads(), 1);
    chat.run(&[&send[..], &["--original"]].concat());
    assert_eq!(uploads(), 2);
}
