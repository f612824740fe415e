//! Keeps the specification of the protocol between companies true.

use crate::api::{require_current, require_vectors};
use quorate_core::types::bound::Layouts;
use quorate_core::types::codec;
use quorate_core::types::numbered::Numbered;
use quorate_custodian_node::{ExchangeReply, ExchangeRequest};
use quorate_log::publish::WitnessRefusal;
use quorate_net::peer::descriptors::DescriptorMessage;
use quorate_net::peer::{ServiceError, services};
use quorate_protocol::erasure::{EraseOutcome, KeptReason};
use quorate_protocol::peer::{
    AbandonOutcome, CustodianReply, CustodianRequest, Refusal, ReshareReply, ReshareRequest,
    StoreOutcome,
};
use quorate_protocol::reshare::{KeyRefusal, MoveRefusal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const PAGE: &str = include_str!("../../../docs/peer-protocol.md");

fn name_of<T>() -> &'static str {
    std::any::type_name::<T>().rsplit("::").next().unwrap()
}

/// The layouts of all messages, and their vectors.
#[derive(Default)]
struct Specification {
    layouts: Layouts,
    vectors: Vec<Value>,
}

impl Specification {
    fn push<T: DeserializeOwned + Numbered>(&mut self, what: &str, bytes: &[u8], valid: bool) {
        let name = name_of::<T>();
        assert_eq!(codec::decode::<T>(name, 1, bytes).is_ok(), valid, "{name}: {what}");
        let bytes = hex::encode(bytes);
        self.vectors.push(json!({"type": name, "what": what, "bytes": bytes, "valid": valid}));
    }

    fn add<T: Serialize + DeserializeOwned + Numbered>(&mut self) {
        let examples = self.layouts.add::<T>();
        let examples = Vec::from_iter(examples.iter().map(|value| codec::encode(1, value)));
        let mut variants = T::VARIANTS.to_vec();
        variants.sort_by_key(|(_, number)| *number);
        for (variant, number) in variants {
            let bytes = examples.iter().find(|bytes| bytes[1] == number).expect(variant);
            self.push::<T>(variant, bytes, true);
        }
        let is_open = T::unrecognised().is_some();
        self.push::<T>("an unknown number", &[1, 250, 2, 7, 7], is_open);
        self.push::<T>("fields that are cut short", &[1, 250, 2, 7], false);
        self.push::<T>("a byte after the fields", &[&examples[0][..], &[0]].concat(), false);
    }
}

#[test]
fn the_layouts_and_vectors_of_messages_between_companies_are_current() {
    let mut all = Specification::default();
    all.add::<CustodianRequest>();
    all.add::<CustodianReply>();
    all.add::<ReshareRequest>();
    all.add::<ReshareReply>();
    all.add::<ExchangeRequest>();
    all.add::<ExchangeReply>();
    all.add::<DescriptorMessage>();
    all.add::<ServiceError>();
    all.add::<StoreOutcome>();
    all.add::<Refusal>();
    all.add::<AbandonOutcome>();
    all.add::<EraseOutcome>();
    all.add::<KeptReason>();
    all.add::<MoveRefusal>();
    all.add::<KeyRefusal>();
    all.add::<WitnessRefusal>();
    let head = "The messages between companies. docs/peer-protocol.md explains the notation.";
    require_current("peer-messages.txt", &format!("{head}\n\n{}", all.layouts.text()));
    require_vectors("peer", &json!({"messages": all.vectors}));
}

/// Returns the number and the name in the first two cells of each row under a heading.
fn rows(heading: &str) -> Vec<(&'static str, u8)> {
    let (_, section) = PAGE.split_once(&format!("# {heading}\n")).expect(heading);
    let row = |line: &'static str| {
        let (number, rest) = line.strip_prefix("| ")?.split_once(" | `")?;
        Some((rest.split_once('`')?.0, number.parse::<u8>().ok()?))
    };
    section.lines().take_while(|line| !line.starts_with('#')).filter_map(row).collect()
}

#[test]
fn the_page_has_each_request_and_refusal_with_its_number() {
    fn check<T: Numbered>(heading: &str, is_listed: fn(u8) -> bool) {
        let mut variants = T::VARIANTS.to_vec();
        variants.retain(|(_, number)| is_listed(*number));
        variants.sort_by_key(|(_, number)| *number);
        assert_eq!(rows(heading), variants, "{heading}");
    }
    check::<ServiceError>("Errors", |_| true);
    check::<CustodianRequest>("Requests of homes", |_| true);
    check::<CustodianReply>("Failures", |number| number < 10);
    check::<ReshareRequest>("Steps of a move", |_| true);
    check::<ExchangeRequest>("Requests of custodians", |_| true);
    check::<StoreOutcome>("Storing", |number| number > 0);
    check::<Refusal>("Releasing", |number| number > 0);
    check::<KeptReason>("Erasing", |number| number > 0);
    let expected = [
        ("custodian", services::CUSTODIAN),
        ("feature_level", services::FEATURE_LEVEL),
        ("exchange", services::CUSTODIAN_EXCHANGE),
        ("clock", services::CLOCK),
        ("descriptors", services::DESCRIPTORS),
        ("condition", services::CONDITION),
    ];
    assert_eq!(rows("Services"), expected.map(|(name, id)| (name, u8::try_from(id).unwrap())));
}

#[test]
fn an_unknown_refusal_spoils_no_reply_and_is_neither_a_success_nor_final() {
    let read = |bytes: &[u8]| codec::decode::<CustodianReply>("reply", 1, bytes).unwrap();
    // Two outcomes: number 200 with two bytes of fields, and `Stored`.
    let stored = vec![StoreOutcome::Unrecognised, StoreOutcome::Stored];
    assert_eq!(read(&[1, 11, 7, 2, 200, 2, 7, 7, 1, 0]), CustodianReply::Store(stored));
    let mut ack = quorate_home::command::EpochAck::new(quorate_protocol::peer::KeyRef {
        chat: quorate_core::types::ChatId([1; 32]),
        key_id: quorate_core::types::KeyId([1; 16]),
    });
    ack.add(quorate_core::types::CustodianId::new("ch").unwrap(), StoreOutcome::Unrecognised);
    assert!(ack.acked.is_empty() && ack.lost.is_empty());

    // An unknown outcome, an unknown reason, and an unknown code of a deletion's refusal.
    for bytes in [&[1, 200, 0][..], &[1, 2, 2, 200, 0], &[1, 2, 4, 4, 2, 1, b'x']] {
        let outcome: EraseOutcome = codec::decode("outcome", 1, bytes).unwrap();
        assert_eq!(outcome, EraseOutcome::Kept(KeptReason::Unrecognised));
    }
}
