//! Accesses, events, and the expiry of an auditor's copy.

use super::super::*;
use super::world::*;
use quorate_log::{EntryKind, KeyOutcome};

const ALL: AccessQuery =
    AccessQuery { chat: None, account: None, order: None, period: Period::ALL };

#[test]
fn accesses_join_the_custodians_answers_and_are_selected_by_chat_person_order_and_date() {
    let mut w = World::honest();
    w.logs[2].read(T0 + 7 * DAY, 1, &[0]);
    w.logs[2].lines.last_mut().unwrap().entry.keys[0].outcome = KeyOutcome::Frozen;
    let (mut files, audit) = (w.files(), w.audit());
    let all = accesses(&files, &audit, &ALL);
    let made = &all.accesses[0];
    assert!(made.request.is_new_key && !made.keys.is_empty() && made.released_by.is_empty());
    let read = all.accesses.iter().find(|a| a.request.reason == "read").unwrap();
    assert_eq!((read.request.account, read.keys.len(), read.entries.len()), (Some(ANNA), 3, 5));
    assert_eq!(names(&read.released_by), "ch, is");
    assert_eq!(read.refused_by[&custodian("sg")], "frozen");
    for (query, reasons, gaps) in [
        (AccessQuery { chat: Some(CHAT.to_string()), ..ALL }, "read order", 0),
        (AccessQuery { chat: Some(OTHER.to_string()), ..ALL }, "", 0),
        (AccessQuery { chat: Some("01234567".into()), ..ALL }, "", 1),
        (AccessQuery { account: Some(short(&ANNA)), ..ALL }, "read", 0),
        (AccessQuery { order: Some(w.order.to_string()), ..ALL }, "order", 0),
        (AccessQuery { period: Period { from_ms: 0, to_ms: T0 + 8 * DAY }, ..ALL }, "read", 0),
    ] {
        let found = accesses(&files, &audit, &query);
        let (new, asked): (Vec<_>, Vec<_>) =
            found.accesses.iter().partition(|a| a.request.is_new_key);
        let is_for_chat = query.account.is_none() && query.order.is_none() && gaps == 0;
        assert_eq!(!new.is_empty(), is_for_chat, "{query:?}");
        let each: Vec<_> = asked.iter().map(|a| a.request.reason.as_str()).collect();
        assert_eq!((each.join(" ").as_str(), found.gaps.len()), (reasons, gaps), "{query:?}");
    }
    let later = Audit { period: Period { from_ms: NOW + DAY, to_ms: u64::MAX }, ..audit };
    assert_eq!(accesses(&files, &later, &ALL).gaps.len(), 1);
    let mut no_journal = w.files();
    no_journal.0.retain(|name, _| !name.starts_with("homes/"));
    assert!(!accesses(&no_journal, &w.audit_of(&no_journal).unwrap(), &ALL).gaps.is_empty());
    files.0.retain(|name, _| !name.starts_with("logs/ch/"));
    assert!(!accesses(&files, &w.audit_of(&files).unwrap(), &ALL).gaps.is_empty());
}

#[test]
fn a_name_selects_one_id_or_fails() {
    let labels =
        Labels::parse(&format!("id,name\r\n{ANNA},\"Meier, Anna\"\n{CHAT};x\n{OTHER},X")).unwrap();
    assert_eq!(labels.resolve("meier, anna"), Ok(ANNA.to_string()));
    assert!(labels.resolve("x").is_err() && labels.resolve("abc").is_err());
    assert!(Labels::parse("id,name\n12,short").is_err());
}

#[test]
fn an_event_is_delivered_once_also_after_an_outage_and_again_after_a_rewrite() {
    let (mut w, mut delivered) = (World::honest(), Delivered::default());
    let mut round =
        |w: &World, files: &Named| delivered.advance(files, &w.audit_of(files).unwrap(), &[]);
    w.logs[2].freeze(NOW - 2, EntryKind::Freeze);
    let first = serde_json::to_string(&round(&w, &w.files())).unwrap();
    assert!(first.contains("released 1 share of 1 chat under order a court, file 1"), "{first}");
    assert!(!first.contains(&short(&CHAT)) && !first.contains(&short(&ANNA)));
    let mut outage = w.files();
    outage.0.retain(|name, _| !name.starts_with("logs/ch/"));
    assert_eq!(round(&w, &outage)[0].event, crate::EventName::Inconclusive);
    assert_eq!(round(&w, &outage), []);
    w.logs[2].lines.last_mut().unwrap().entry.time_ms += 1;
    let kinds: Vec<_> = round(&w, &w.files()).into_iter().map(|event| event.kind).collect();
    assert_eq!(kinds, ["freeze"]);
}

#[test]
fn only_requests_that_are_12_months_old_may_lack_their_fields() {
    let mut w = World::honest();
    let read_ms = T0 + 7 * DAY;
    assert_eq!(w.audit().keep_until_ms(), Some(read_ms + 365 * DAY));
    let size = w.logs[0].lines.len() as u64;
    let expiry = Expiry { before_ms: read_ms + 1, size, ..Expiry::default() };
    let expired = expiry.commitments(&w.files(), (&custodian("ch"), size), 0).unwrap();
    assert_eq!(expired.len(), 4, "account, device, chat and grant of the first read");
    let cited = Expiry { evidence: (0..size).collect(), ..expiry.clone() };
    assert!(cited.commitments(&w.files(), (&custodian("ch"), size), 0).unwrap().is_empty());
    for line in &mut w.logs[0].lines {
        line.disclosed_fields.retain(|field| !expired.contains(&field.commitment()));
    }
    assert_eq!(w.codes(), ["opening_withheld"]);

    let mut files = w.files();
    files.0.insert(expiry_file(&custodian("ch")), serde_json::to_vec(&expiry).unwrap());
    let about: AuditInfo = read_json(&files, ABOUT).unwrap().unwrap();
    for (days, inconclusive) in [(363, true), (364, false)] {
        let about = AuditInfo { made_ms: read_ms + days * DAY, ..about.clone() };
        files.0.insert(ABOUT.into(), serde_json::to_vec(&about).unwrap());
        let audit = w.audit_of(&files).unwrap();
        assert_eq!(audit.open(), 0);
        assert_eq!(audit.inconclusive.iter().any(|u| u.check == Check::Entries), inconclusive);
    }
}
