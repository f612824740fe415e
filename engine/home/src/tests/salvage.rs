//! A shard continues without some of its records.

use super::fixtures::{MARGINS, Shard, record, write};
use crate::command::{NewRecord, Reply};
use crate::rows::table;
use crate::salvage::repair;
use crate::{SMALL_RECORD_BYTES_MAX, read};
use quorate_core::types::StatementHash;

#[test]
fn lost_records_count_as_deleted_unless_their_deletion_is_pending() {
    let mut shard = Shard::new(MARGINS);
    shard.sessions();
    let chat = shard.chat("a");
    shard.profile(chat, 100);
    let key = shard.open(20, chat, 1);
    let append = |shard: &mut Shard, id: u64| {
        let sealed = vec![1; SMALL_RECORD_BYTES_MAX + id as usize % 2];
        let new = NewRecord { sealed, ..record(id, &id.to_string(), 1) };
        assert!(matches!(shard.apply(30, write(key, id, vec![new])), Reply::Written(_)));
    };
    (1..5).for_each(|id| append(&mut shard, id));
    for ids in (0..5u64).flat_map(|from| (from + 1..=5).map(move |to| from..to)) {
        let (from, to) = table::RECORD.between((chat, ids.start), (chat, ids.end)).into_bounds();
        let (mut shard, gap) = (shard.clone(), from..to);
        shard.kv.0.retain(|key, _| !gap.contains(key));
        let (mut pending, gaps) = (shard.kv.clone(), [gap]);
        table::WITHHELD_MESSAGE.put(&mut pending, (chat, 2, StatementHash([1; 32])), &2).unwrap();
        assert_eq!(repair(&mut pending, &gaps).is_err(), ids.contains(&2));

        assert_eq!(repair(&mut shard.kv, &gaps), Ok([(chat, ids.end - ids.start)].into()));
        append(&mut shard, 5);
        let listed = read::headers(&shard.kv, &chat, 1..9, 9).unwrap();
        assert!(listed.iter().map(|(id, _)| *id).eq((1..6).filter(|id| !ids.contains(id))));
        assert_eq!(read::chat(&shard.kv, &chat).unwrap().unwrap().deleted, 5 - listed.len() as u64);
    }
}
