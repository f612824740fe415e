//! Three releases of a machine whose table `notes` changes at levels 4 and 5.

use super::*;
use crate::types::kv::MemKv;
use crate::types::table::{First, Migrate, Table, level};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct NoteV2 {
    likes: u32,
    text: String,
}

impl Migrate for NoteV2 {
    const VERSION: u8 = 2;
    const LEVEL: u32 = 4;
    type Previous = First<String>;

    fn from_previous(First(text): First<String>) -> Self {
        Self { likes: 0, text }
    }

    fn into_previous(self) -> First<String> {
        First(self.text)
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct NoteV3 {
    is_pinned: bool,
    note: NoteV2,
}

impl Migrate for NoteV3 {
    const VERSION: u8 = 3;
    const LEVEL: u32 = 5;
    type Previous = NoteV2;

    fn from_previous(note: NoteV2) -> Self {
        Self { is_pinned: false, note }
    }

    fn into_previous(self) -> NoteV2 {
        self.note
    }
}

const NOTES_V1: Table<u8, String> = Table::new(1, "notes");
const NOTES_V2: Table<u8, NoteV2> = Table::new(1, "notes").migrated();
const NOTES_V3: Table<u8, NoteV3> = Table::new(1, "notes").migrated();
const UNCHANGED: Table<u8, String> = Table::new(2, "unchanged");
/// Changes only at level 4.
const DRAFTS: Table<u8, NoteV2> = Table::new(3, "drafts").migrated();

const ROWS: u8 = 20;

/// A release, named by its table `notes`.
struct Release(TableId);

impl Machine for Release {
    fn apply(&self, _: &mut dyn Kv, _: Position, command: &[u8]) -> Result<Vec<u8>, KvError> {
        Ok(command.to_vec())
    }

    fn tables(&self) -> Vec<TableId> {
        vec![DRAFTS.id, UNCHANGED.id, self.0]
    }
}

fn note(n: u8) -> NoteV2 {
    NoteV2 { likes: 0, text: format!("note {n}") }
}

fn populated() -> MemKv {
    let mut kv = MemKv::default();
    for n in 0..ROWS {
        NOTES_V1.put(&mut kv, n, &note(n).text).unwrap();
        UNCHANGED.put(&mut kv, n, &note(n).text).unwrap();
        DRAFTS.put(&mut kv, n, &note(n)).unwrap();
    }
    kv
}

/// Applies a step in a new process, which has nothing but the rows. Returns whether all is done.
fn step(kv: &mut MemKv, notes: TableId, level: u32, rows_max: u32) -> bool {
    let step = MigrationStep { level, rows_max, bytes_max: u32::MAX };
    apply_command(&Release(notes), kv, Position::default(), &step.encode()).unwrap();
    Progress::read(kv).unwrap().has_reached(level)
}

fn count(kv: &MemKv, table: TableId, version: u8) -> usize {
    kv.0.iter().filter(|(key, value)| key[0] == table.number && value[0] == version).count()
}

#[test]
fn until_the_level_is_raised_a_new_release_writes_the_bytes_of_the_old_one() {
    let (old, mut new) = (populated(), populated());
    for n in 0..ROWS {
        assert_eq!(NOTES_V2.get(&old, n), Ok(Some(note(n))));
        NOTES_V3.put(&mut new, n, &NoteV3::from_previous(note(n))).unwrap();
    }
    assert!(step(&mut new, NOTES_V2.id, 3, 100));
    assert_eq!(new, old);
}

#[test]
fn a_migration_continues_after_a_crash_after_each_step() {
    let mut expected = populated();
    assert!(step(&mut expected, NOTES_V2.id, 4, u32::MAX));
    let counts = [(NOTES_V2.id, 2), (UNCHANGED.id, 1), (DRAFTS.id, 2)];
    assert_eq!(counts.map(|(table, version)| count(&expected, table, version)), [20; 3]);
    assert_eq!(Progress::read(&expected).unwrap().rows, 40);
    assert!(NOTES_V1.get(&expected, 0).is_err());

    for rows_max in 1..=41 {
        let (mut kv, mut steps) = (populated(), 1);
        while !step(&mut kv, NOTES_V2.id, 4, rows_max) {
            let migrated = count(&kv, NOTES_V2.id, 2) + count(&kv, DRAFTS.id, 2);
            assert_eq!(migrated, steps * rows_max as usize);
            for table in [NOTES_V2, DRAFTS] {
                assert_eq!(table.all().values(&kv, 99), Ok((0..ROWS).map(note).collect()));
            }
            steps += 1;
        }
        assert_eq!(kv, expected, "{rows_max} rows in a step");
    }
}

#[test]
fn writes_during_a_migration_are_kept_on_both_sides_of_the_cursor() {
    let mut kv = populated();
    step(&mut kv, NOTES_V2.id, 4, 10);
    let liked = |n| NoteV2 { likes: 7, ..note(n) };
    for n in [2, 15] {
        NOTES_V2.put(&mut kv, n, &liked(n)).unwrap();
    }
    NOTES_V2.delete(&mut kv, 10).unwrap();
    assert!(step(&mut kv, NOTES_V2.id, 4, 100));
    assert_eq!(
        [2, 15, 10].map(|n| NOTES_V2.get(&kv, n).unwrap()),
        [Some(liked(2)), Some(liked(15)), None]
    );
    assert_eq!(count(&kv, NOTES_V2.id, 2), 19);
}

#[test]
fn the_release_after_the_next_can_take_over_after_any_step() {
    for done in 0..=40 {
        let (mut kv, mut at_later_node) = (populated(), populated());
        step(&mut kv, NOTES_V2.id, 4, done);
        step(&mut at_later_node, NOTES_V3.id, 4, done);
        assert_eq!(kv, at_later_node);

        while !step(&mut kv, NOTES_V3.id, 5, 7) {
            let notes = (0..ROWS).map(note).map(NoteV3::from_previous);
            assert_eq!(NOTES_V3.all().values(&kv, 99), Ok(notes.collect()));
        }
        assert_eq!((count(&kv, NOTES_V3.id, 3), count(&kv, DRAFTS.id, 2)), (20, 20));

        // A former leader's step changes nothing.
        let before = kv.clone();
        step(&mut kv, NOTES_V3.id, 4, 100);
        assert_eq!((level(&kv), &kv), (Ok(5), &before));
    }
}

#[test]
fn a_step_ends_with_the_row_that_reaches_its_bytes() {
    let mut kv = populated();
    let step = MigrationStep { level: 4, rows_max: 100, bytes_max: 11 };
    step.apply(&mut kv, vec![NOTES_V2.id]).unwrap();
    // Each row has 10 bytes.
    assert_eq!(count(&kv, NOTES_V2.id, 2), 2);
}

#[test]
fn a_damaged_row_stops_no_migration() {
    let mut kv = populated();
    kv.put(&NOTES_V1.key(5), &[1, 200]).unwrap();
    assert!(step(&mut kv, NOTES_V2.id, 4, 100));
    assert_eq!(count(&kv, NOTES_V2.id, 2), 19);
    assert!(NOTES_V2.get(&kv, 5).is_err());
}

#[test]
fn other_commands_reach_the_machine() {
    for command in [&b"\x01own"[..], STEP_PREFIX] {
        let mut kv = MemKv::default();
        let reply = apply_command(&Release(NOTES_V2.id), &mut kv, Position::default(), command);
        assert_eq!((reply.unwrap(), kv), (command.to_vec(), MemKv::default()));
    }
}
