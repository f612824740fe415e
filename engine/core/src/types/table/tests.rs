use super::*;
use crate::crypto::message::record_keys::ListItem;
use crate::types::kv::MemKv;
use crate::types::{BlobId, ChatId, CustodianId};
use proptest::prelude::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Waiting,
    Sent,
}
crate::key_part!(
    enum Queue {
        Waiting = 0,
        Sent = 1,
    }
);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Page {
    queue: Queue,
    number: u32,
}
crate::key_part!(struct Page { queue, number });

struct Rules {
    in_backups: bool,
}

impl Rules {
    const fn of<K, R>(self, _: Table<K, R>) -> bool {
        self.in_backups
    }
}

type MixedKey = (CustodianId, Page, ListItem, u64, String);

crate::tables! {
    const TABLES: [bool] from Rules;

    ONE: Table<(), u64> = Table::new(1, "one"), { in_backups: true };
    PAIRS: Table<(u8, u8), Nothing> = Table::new(2, "pairs"), { in_backups: false };
    BYTES: Table<ChatId, Raw> = Table::new(3, "bytes").up_to(64), { in_backups: true };
    MIXED: Table<MixedKey, RawArray<2>> = Table::new(0xfe, "mixed"), { in_backups: true };
}

fn mixed_key() -> impl Strategy<Value = MixedKey> {
    let name = "[ab][a-]{0,2}".prop_map(|name| CustodianId::new(&name).unwrap());
    let queue = prop_oneof![Just(Queue::Waiting), Just(Queue::Sent)];
    let page = (queue, 255..257u32).prop_map(|(queue, number)| Page { queue, number });
    let item = prop_oneof![
        (255..257u64, 0..2u32).prop_map(|(id, revision)| ListItem::Record(id, revision)),
        (0..2u8).prop_map(|byte| ListItem::Object(BlobId([byte; 16]))),
    ];
    (name, page, item, prop_oneof![0..2u64, any::<u64>()], "[a\0]{0,2}")
}

proptest! {
    #[test]
    fn keys_round_trip_and_sort_like_their_values(
        mut keys in prop::collection::vec(mixed_key(), 0..60),
    ) {
        keys.sort();
        let stored: Vec<_> = keys.iter().map(|key| MIXED.key(key)).collect();
        prop_assert!(stored.is_sorted());
        for (key, stored) in keys.iter().zip(&stored) {
            prop_assert_eq!(&MIXED.decode_key(stored).unwrap(), key);
            prop_assert_eq!(&MIXED.key((&key.0, key.1, &key.2, key.3, key.4.as_str())), stored);
        }
    }

    #[test]
    fn a_damaged_key_is_an_error_or_another_key(key in mixed_key(), at: usize, byte: u8, cut: bool) {
        let mut stored = MIXED.key(&key);
        let at = at % stored.len();
        if cut { stored.truncate(at) } else { stored[at] = byte }
        if let Ok(other) = MIXED.decode_key(&stored) {
            prop_assert_eq!(MIXED.key(&other), stored);
        }
    }
}

#[test]
fn stored_bytes_are_frozen() {
    let mut kv = MemKv::default();
    let (name, page) = (CustodianId::new("ch").unwrap(), Page { queue: Queue::Sent, number: 2 });
    ONE.put(&mut kv, (), &7).unwrap();
    PAIRS.insert(&mut kv, (4, 5)).unwrap();
    MIXED.put(&mut kv, (name, page, ListItem::Record(3, 4), 5, "k"), &[8, 9]).unwrap();
    let stored = kv.0.iter().map(|(k, v)| format!("{} {}", hex::encode(k), hex::encode(v)));
    let mixed = "fe63680001000000020000000000000000030000000400000000000000056b 0809";
    assert_eq!(stored.collect::<Vec<_>>(), ["01 0107", "020405 ", mixed]);
}

#[test]
fn rows_round_trip_and_damage_is_an_error() {
    let (mut kv, chat) = (MemKv::default(), ChatId([1; 32]));
    BYTES.put(&mut kv, chat, b"raw").unwrap();
    assert_eq!(BYTES.get(&kv, chat).unwrap().unwrap(), b"raw");
    BYTES.delete(&mut kv, chat).unwrap();
    assert!(!BYTES.contains(&kv, chat).unwrap());

    ONE.put(&mut kv, (), &7).unwrap();
    assert_eq!(ONE.get(&kv, ()), Ok(Some(7)));
    let error = ONE.decode_row(vec![3, 7]).unwrap_err();
    assert_eq!(error.0, "table 0x01 (one): row: format version 3, this build reads 1");
    assert!(MIXED.decode_row(vec![1]).is_err());
    for key in [&[][..], &[2], &[2, 1], &[2, 1, 1, 1], &[3, 1, 1]] {
        assert!(PAIRS.decode_key(key).is_err(), "{key:?}");
    }
}

#[test]
fn scans_keep_to_their_bounds() {
    let mut kv = MemKv::default();
    let all = [(0, 0), (1, 0), (1, 7), (1, 255), (2, 0), (255, 255)];
    all.iter().for_each(|key| PAIRS.insert(&mut kv, key).unwrap());
    ONE.put(&mut kv, (), &1).unwrap();
    BYTES.put(&mut kv, ChatId([0; 32]), &[]).unwrap();

    let keys = |scan: Scan<(u8, u8), Nothing>| scan.keys(&kv, 9).unwrap();
    assert_eq!(keys(PAIRS.all()), all);
    assert_eq!(keys(PAIRS.under(1)), all[1..4]);
    assert_eq!(keys(PAIRS.between((1, 7), 2)), all[2..4]);
    assert_eq!(keys(PAIRS.under(255)), all[5..]);
    assert_eq!(keys(PAIRS.all().from(1).before(2)), all[1..4]);
    assert_eq!(keys(PAIRS.all().from((1, 7)).through((2, 0))), all[2..5]);
    assert_eq!(keys(PAIRS.all().through(255).resume(Some((1, 7)))), all[3..]);
    assert_eq!(keys(PAIRS.under(1).from(0).through(2)), all[1..4], "bounds only narrow");
    assert_eq!(keys(PAIRS.under(1).after((1, 255))), []);
    assert_eq!(keys(PAIRS.all().after_stored(&[]).after_stored(&[2, 1, 7])), all[3..]);
    assert_eq!(keys(PAIRS.under(1).from(2).before(1)), []);
    assert_eq!(PAIRS.under(1).reverse().keys(&kv, 2).unwrap(), [(1, 255), (1, 7)]);

    let round = |key: (u8, u8), _| Ok((key.1 == 0).then_some(key.0));
    assert_eq!(PAIRS.all().after((0, 0)).filter_map(&kv, 2, round).unwrap(), [1, 2]);
    assert_eq!(PAIRS.all().reverse().filter_map(&kv, 9, round).unwrap(), [2, 1, 0]);
}

#[test]
fn the_list_has_every_table_with_its_properties() {
    let found = Declared::find(TABLES, &PAIRS.key((1, 1))).unwrap();
    assert_eq!((TABLES.len(), found.id, found.properties), (4, PAIRS.id, false));
    assert!(Declared::find(TABLES, &[]).is_none());
    assert!(!Declared::is_unique(&[*found, *found], 2));
}
