//! Tampering with a bundle is detected, even with recomputed hashes. Receipt proofs verify.

use super::super::*;
use super::world::*;
use quorate_core::types::CustodianId;
use quorate_log::publish::{Checkpoint, TileSource, TlogPolicy, tiles_of};
use quorate_protocol::receipt_proof::ReceiptProof;

fn pack(files: &Named) -> Vec<u8> {
    let listed = files.0.iter().map(|(name, b)| ManifestEntry::of(name.clone(), b));
    let (mut packer, mut out) = Packer::begin(listed.collect(), None).unwrap();
    while let Some(name) = packer.next_name().map(str::to_owned) {
        packer.file(&files.0[&name]).unwrap();
        out.extend(&files.0[&name]);
    }
    let id = packer.end();
    out.extend(id);
    out
}

#[test]
fn a_bundle_holds_its_files_and_is_audited_as_they_are() {
    let w = World::honest();
    let files = w.files();
    let bundle = Bundle::open(pack(&files)).unwrap();
    assert!(bundle.names().eq(files.0.keys().map(String::as_str)));
    for (name, bytes) in &files.0 {
        assert_eq!(bundle.read(name).unwrap().as_ref(), Some(bytes));
    }
    assert_eq!(bundle.read("none"), Ok(None));
    assert_eq!(w.audit_of(&bundle).unwrap(), w.audit());
    // The same files give the same bytes.
    assert_eq!(pack(&files), pack(&w.files()));
}

#[test]
fn one_byte_changed_anywhere_is_found() {
    let bytes = pack(&World::honest().files());
    for at in (0..bytes.len()).step_by(11).chain(bytes.len() - 40..bytes.len()) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(Bundle::open(changed).is_err(), "byte {at}");
    }
    for len in [0, 20, 40, bytes.len() - 1] {
        assert!(Bundle::open(bytes[..len].to_vec()).is_err(), "{len} bytes");
    }
    assert!(Bundle::open([&bytes[..], b"x"].concat()).is_err());
}

/// Signatures, roots and commitments expose a change even if the hashes are recomputed.
#[test]
#[ignore = "slow"]
fn one_byte_changed_and_all_hashes_made_anew_is_found() {
    let mut w = World::honest();
    w.audited();
    let files = w.files();
    let signed =
        |name: &&String| name.starts_with("logs/") || name.starts_with("homes/ae/receipts");
    for name in files.0.keys().filter(signed) {
        let len = files.0[name].len();
        for at in (0..len).step_by((len / 7).max(1)) {
            let mut forged = files.clone();
            forged.0.get_mut(name).unwrap()[at] ^= 1;
            let bundle = Bundle::open(pack(&forged)).unwrap();
            let found = w.audit_of(&bundle);
            assert!(!found.is_ok_and(|a| a.clean()), "{name}, byte {at}");
        }
    }
}

#[test]
fn what_is_no_bundle_is_refused() {
    let odd = |name: &str| Packer::begin(vec![ManifestEntry::of(name.into(), b"")], None).is_err();
    for name in ["", "/etc/passwd", "a/../b", "a//b", "A", "a b", "./a"] {
        assert!(odd(name), "{name:?}");
    }
    assert!(!odd("logs/ch/tile/0/x001/000.p/5"));
    let twice = vec![ManifestEntry::of("a".into(), b""), ManifestEntry::of("a".into(), b"")];
    assert!(Packer::begin(twice, None).is_err());
    let (mut packer, _) = Packer::begin(vec![ManifestEntry::of("a".into(), b"1")], None).unwrap();
    assert!(packer.file(b"2").is_err() && packer.file(b"1").is_err());
}

/// A bundle whose files are all zeros, and need no memory.
struct Zeros {
    header: Vec<u8>,
    files_bytes: u64,
    id: [u8; 32],
}

impl Bytes for Zeros {
    fn size(&self) -> u64 {
        self.header.len() as u64 + self.files_bytes + 32
    }
    fn at(&self, from: u64, len: usize) -> Result<Vec<u8>, String> {
        if from == self.size() - 32 {
            return Ok(self.id.to_vec());
        }
        let (mut bytes, rest) =
            (vec![0; len], self.header.get(from as usize..).unwrap_or_default());
        let shared = len.min(rest.len());
        bytes[..shared].copy_from_slice(&rest[..shared]);
        Ok(bytes)
    }
}

#[test]
#[ignore = "slow"]
fn the_manifest_of_a_long_log_can_exceed_64_mib() {
    const FILES: u64 = 260_000;
    let list = |file: &[u8]| {
        let entry = ManifestEntry::of(String::new(), file);
        Vec::from_iter(
            (0..FILES).map(|n| ManifestEntry { name: format!("{n:0160}"), ..entry.clone() }),
        )
    };
    let file = [0; 2_200];
    let (mut packer, header) = Packer::begin(list(&file), None).unwrap();
    assert!(header.len() > 64 << 20);
    (0..FILES).for_each(|_| packer.file(&file).unwrap());
    let bytes = Zeros { header, files_bytes: FILES * file.len() as u64, id: packer.end() };
    let last = format!("{:0160}", FILES - 1);
    assert_eq!(Bundle::open(bytes).unwrap().read(&last), Ok(Some(file.to_vec())));
    assert!(Packer::begin(list(&file[..2_000]), None).is_err(), "no reader would accept it");
}

pub(super) fn proof(w: &World, receipt: &ReceiptLine) -> ReceiptProof {
    let note = w.logs[0].checkpoint();
    let checkpoint = Checkpoint::parse(note.text()).unwrap();
    let files = w.files();
    let mut source = TileSource::new(checkpoint.size);
    for tile in tiles_of(checkpoint.size) {
        let ch = CustodianId::new("ch").unwrap();
        source.add(tile, &files.0[&log_file(&ch, &tile.to_string())]).unwrap();
    }
    ReceiptProof::make(receipt.clone(), &source, (note, checkpoint.size)).unwrap()
}

#[test]
fn a_receipt_with_its_proof_needs_only_a_policy() {
    let w = World::honest();
    let receipt = w.receipts.first().unwrap();
    let text = proof(&w, receipt).to_string();
    let read = ReceiptProof::parse(text.as_bytes()).unwrap();
    assert_eq!(read.receipt, *receipt);
    let proven = read.verify(&w.trust(), None).unwrap();
    assert_eq!((proven.deployment, proven.custodian.as_str()), (D, "ch"));
    // Every byte counts: the first line, the receipt, index, path, checkpoint, signature.
    for at in 0..text.len() {
        let mut changed = text.clone().into_bytes();
        changed[at] ^= 1;
        let holds = ReceiptProof::parse(&changed)
            .map_err(|e| e.to_string())
            .and_then(|p| p.verify(&w.trust(), None).map_err(|e| e.to_string()));
        assert!(holds.is_err(), "byte {at} of\n{text}");
    }
    // One policy trusts only other logs; another requires witnesses.
    let others = w.trust();
    let keys = others.logs().iter().filter(|k| !k.name().as_str().ends_with("/ch"));
    let text: String = keys.map(|k| format!("log {k}\n")).collect();
    let others = TlogPolicy::parse((text + "quorum none\n").as_bytes()).unwrap();
    assert!(read.verify(&others, None).is_err());
    // Another entry's receipt does not fit the path.
    let mut moved = receipt.clone();
    moved.entry += 1;
    assert!(proof(&w, &moved).verify(&w.trust(), None).is_err());
}
