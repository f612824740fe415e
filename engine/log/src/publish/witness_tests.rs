//! Tests the C2SP witness request format and every refusal.

use super::*;
use crate::testkit::{Naive, naive};
use crate::{Hash, consistency_proof, leaf_hash};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::Secret;

/// The example of C2SP tlog-witness.
const ASKED: &str = "old 20852014
PlRNCrwHpqhGrupue0L7gxbjbMiKA9temvuZZDDpkaw=
jrJZDmY8Y7SyJE0MWLpLozkIVMSMZcD5kvuKxPC3swk=
5+pKlUdi2LeF/BcMHBn+Ku6yhPGNCswZZD1X/6QgPd8=
/6WVhPs2CwSsb5rYBH5cjHV/wSmA79abXAwhXw3Kj/0=

example.com/behind-the-sofa
20852163
CsUYapGGPo4dkMgIAUqom/Xajj7h2fB2MPA3j2jxq2I=

\u{2014} example.com/behind-the-sofa Az3grlgtzPICa5OS8npVmf1Myq/5IZniMp+ZJurmRDeOoRDe4URYN7u5/Zhcyv2q1gGzGku9nTo+zyWE+xeMcTOAYQ8=
\u{2014} example.com/behind-the-sofa opLqBQsREYCgu6xQkYQwJr9fo45a62DN9EdmHXnZdXNqlcVGlCum2Wks+49/V6267UEjw6QUXTS5Rovnzv++qbSzm9Q=
";

#[test]
fn the_example_of_the_witness_standard_is_read_and_printed() {
    let asked = Submission::parse(ASKED.as_bytes()).unwrap();
    assert_eq!((asked.old, asked.proof.len()), (20_852_014, 4));
    assert_eq!(asked.note.signatures().len(), 2);
    assert_eq!(asked.to_string(), ASKED);
}

#[test]
fn what_is_no_request_is_refused() {
    let (header, note) = ASKED.split_once("\n\n").unwrap();
    let line = header.lines().nth(1).unwrap();
    let most = [line; PROOF_HASHES_MAX].join("\n");
    let most = format!("old 1\n{most}\n\n{note}");
    assert!(Submission::parse(most.as_bytes()).is_ok());
    for bad in [
        String::new(),
        note.to_owned(),
        ASKED.replace("old 2", "old 02"),
        ASKED.replace("old 2", "old  2"),
        ASKED.replace("old 20852014", "old -1"),
        ASKED.replace("old 20852014", "old 99999999999999999999"),
        ASKED.replace("pkaw=\n", "pkaw=\r\n"),
        ASKED.replace("pkaw=\n", "\n"),
        ASKED.replace("old 20852014\n", "old 20852014\nAAAA\n"),
        most.replace("old 1\n", &format!("old 1\n{line}\n")),
        format!("{header}\n\n"),
    ] {
        let read = Submission::parse(bad.as_bytes());
        assert!(matches!(read, Err(WitnessRefusal::Form(_))), "{bad}");
    }
}

fn leaves(count: u64, fork: u64) -> Vec<Hash> {
    let leaf = |n: u64| leaf_hash(format!("{n} {}", u8::from(n >= fork)).as_bytes());
    (0..count).map(leaf).collect()
}

fn checkpoint_of(leaves: &[Hash]) -> Checkpoint {
    let name = KeyName::new("example.com/log").unwrap();
    Checkpoint::new(&name, leaves.len() as u64, naive(leaves))
}

#[test]
fn each_refusal_has_its_reason_and_the_honest_log_goes_on() {
    let log = leaves(12, 99);
    let of = |n: usize| checkpoint_of(&log[..n]);
    let proof = |old, new: u64| consistency_proof(&Naive(&log), old, new).unwrap();
    let (size, root) = (of(7).size, of(7).root);
    let seen = SeenCheckpoint { size, root, time_s: 5 };
    let decide = |old, proof: &[Hash], new: &Checkpoint| {
        let said = decide_checkpoint(Some(&seen), old, proof, new);
        said.map_err(|e| e.to_string().split(' ').take(3).collect::<Vec<_>>().join(" "))
    };
    assert_eq!(decide(7, &proof(7, 12), &of(12)), Ok(()));
    assert_eq!(decide(7, &[], &of(7)), Ok(()), "said again");
    let no = |text: &str| Err(text.to_owned());
    assert_eq!(decide(7, &[], &of(5)), no("the old size"));
    assert_eq!(decide(5, &[], &of(5)), no("the newest checkpoint"));
    assert_eq!(decide(0, &[], &of(12)), no("the newest checkpoint"));
    assert_eq!(decide(7, &proof(6, 12), &of(12)), no("inconsistent with the"));
    assert_eq!(decide(7, &[], &of(12)), no("inconsistent with the"));
    assert_eq!(decide(7, &[root], &of(7)), no("inconsistent with the"));
    let other = leaves(12, 3);
    assert_eq!(decide(7, &[], &checkpoint_of(&other[..7])), no("another root was"));
    let forged = consistency_proof(&Naive(&other), 7, 12).unwrap();
    assert_eq!(decide(7, &forged, &checkpoint_of(&other)), no("inconsistent with the"));

    // The first checkpoint needs no consistency proof.
    assert_eq!(decide_checkpoint(None, 0, &[], &of(9)), Ok(()));
    let with_proof = decide_checkpoint(None, 0, &[root], &of(9));
    assert!(matches!(with_proof, Err(WitnessRefusal::Proof(_))));
    let ahead = decide_checkpoint(None, 4, &proof(4, 9), &of(9));
    assert_eq!(ahead, Err(WitnessRefusal::OldSize { seen: 0 }));
}

#[test]
fn only_what_was_recorded_is_cosigned() {
    let key = SigningKey::from_seed(&Secret::take(&mut [7; 32]));
    let name = KeyName::new("example.com/witness").unwrap();
    let log = leaves(4, 99);
    let new = checkpoint_of(&log);
    let seen = SeenCheckpoint { size: 4, root: new.root, time_s: 1_700_000_000 };
    let mut note = new.to_note().unwrap();
    let line = seen.cosign(&note, &name, &key).unwrap();
    note.add(line).unwrap();
    let of = VerifierKey::new(name.clone(), SignatureKind::CosignatureV1, key.public());
    let signed = note.verify(&[of]).unwrap();
    assert_eq!(signed[0].time_s, Some(1_700_000_000));
    for other in [checkpoint_of(&log[..3]), checkpoint_of(&leaves(4, 2))] {
        let other = other.to_note().unwrap();
        assert_eq!(seen.cosign(&other, &name, &key), None);
    }
}
