//! Pins the bytes of raft's own data. An upgrade of openraft must not change them.

use crate::acknowledged::LogEnd;
use crate::plain::*;
use crate::storage::snapshot::AppliedState;
use crate::{Command, Entry, LeaderId, LogId, Membership, StoredMembership, Vote};
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, EntryPayload};
use quorate_core::types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Debug;

const LEADER: LeaderId = LeaderId { term: 7, node_id: 2 };
const VOTE: Vote = Vote { leader_id: LEADER, committed: true };
const MEMBERS: &str = "01 020102 03 010161 020162 030163";

fn id(index: u64) -> LogId {
    LogId::new(LEADER, index)
}

fn members() -> Membership {
    let nodes = [(1, "a"), (2, "b"), (3, "c")].map(|(id, address)| (id, BasicNode::new(address)));
    Membership::new(vec![[1, 2].into()], BTreeMap::from(nodes)).unwrap()
}

/// Returns version 1, followed by these hex digits.
fn bytes(digits: &str) -> Vec<u8> {
    hex::decode(format!("01{}", digits.replace(' ', ""))).unwrap()
}

/// Checks that `value` is encoded as `digits`, and that decoding and converting lose nothing.
#[track_caller]
fn check<P, T>(value: T, digits: &str)
where
    P: From<T> + Serialize + DeserializeOwned,
    T: TryFrom<P, Error: Debug>,
{
    let decoded: P = codec::decode("value", 1, &bytes(digits)).unwrap();
    for value in [value, T::try_from(decoded).unwrap()] {
        assert_eq!(codec::encode(1, &P::from(value)), bytes(digits));
    }
}

#[test]
fn stored_votes_members_and_positions_keep_their_bytes() {
    check::<PlainVote, _>(VOTE, "070201");
    assert_eq!(codec::encode(1, &PlainMembers::from(&members())), bytes(MEMBERS));
    let members = StoredMembership::new(Some(id(4)), members());
    for (state, digits) in [
        (AppliedState::default(), "00 00 00 00".into()),
        (
            AppliedState { applied: Some(id(300)), members },
            format!("010702fb2c01 01070204 {MEMBERS}"),
        ),
    ] {
        assert_eq!(state.encode(), bytes(&digits));
        assert_eq!(AppliedState::decode(&bytes(&digits)).unwrap(), state);
    }
    assert!(AppliedState::decode(&bytes("00 00 010101 00")).is_err(), "a voter has no address");
}

#[test]
fn raft_messages_keep_their_bytes() {
    let entries = vec![
        Entry { log_id: id(5), payload: EntryPayload::Blank },
        Entry { log_id: id(6), payload: EntryPayload::Normal(Command(vec![0xfe, 0xff])) },
        Entry { log_id: id(7), payload: EntryPayload::Membership(members()) },
    ];
    let (last, leader_commit) = (Some(id(4)), Some(id(3)));
    check::<PlainAppend, _>(
        AppendEntriesRequest { vote: VOTE, prev_log_id: last, entries, leader_commit },
        &format!("070201 01070204 03 07020500 0702060102feff 07020702{MEMBERS} 01070203"),
    );
    for (result, digits) in [
        (Ok(last), "00"),
        (Err(AppendError::Conflict { log_id: id(4), hint: None }), "01"),
        (Err(AppendError::HigherVote(VOTE)), "02 070201"),
    ] {
        assert_eq!(codec::encode(1, &PlainAppendReply::from(result)), bytes(digits));
    }
    let vote = Vote::new(8, 3);
    let request = VoteRequest { vote, last_log_id: last, leadership_transfer_from: Some(VOTE) };
    check::<PlainVoteRequest, _>(request, "080300 01070204 01070201");
    check::<PlainVoteReply, _>(VoteResponse::new(vote, last, true), "080300 01 01070204");
    check::<PlainTransfer, _>(TransferLeaderRequest::new(VOTE, 3, last), "070201 03 01070204");
    check::<LogEnd, _>(LogEnd { log: last, leader: Some(LEADER) }, "01070204 010702");
}
