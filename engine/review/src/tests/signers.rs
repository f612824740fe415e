//! Who signed the statements of accounts: in sentences, and in the report.

use super::super::*;
use super::world::*;
use quorate_core::types::AuthorityId;
use quorate_log::{ChainLink, Event, Signer};

const LATE: u64 = T0 + 12 * DAY;

fn authority(name: &str) -> Signer {
    Signer::Authority(AuthorityId::new(name).unwrap())
}

fn put(log: &mut Made, change: &str, signers: &[Signer]) {
    let link = ChainLink { signers: signers.iter().cloned().collect(), ..link(0, change) };
    log.put(Event::AccountStatement(link), LATE, |l| l.person(ANNA, PHONE));
}

#[test]
fn a_revocation_is_the_users_act_only_if_a_device_signed_it() {
    let (account, device) = (short(&ANNA), short(&PHONE));
    let by = |who: &str| format!("{who} revoked device {device} of account {account}");
    let own = format!("account {account} revoked device {device}");
    for (signers, expected) in [
        (vec![authority("ee")], by("identity authority ee")),
        (
            vec![authority("ee"), authority("jp")],
            by("identity authority ee, identity authority jp"),
        ),
        (vec![Signer::Device], own.clone()),
        (
            vec![Signer::Device, authority("ee")],
            format!("{own} (signed by a device, identity authority ee)"),
        ),
        (vec![], by("repeated, without effect: somebody")),
    ] {
        let mut log = World::honest().logs.remove(0);
        put(&mut log, "revoke", &signers);
        let Line { entry, disclosed_fields, .. } = log.last();
        assert_eq!(Narrator::new(D, Labels::default()).describe(entry, disclosed_fields), expected);
    }
}

#[test]
fn the_report_counts_what_each_authority_signed_once_and_without_the_fields() {
    let mut w = World::honest();
    for log in &mut w.logs {
        let first = log.lines.len();
        put(log, "revoke", &[authority("ee")]);
        put(log, "revoke", &[]);
        put(log, "revoke", &[Signer::Device, authority("ee")]);
        put(log, "genesis", &[Signer::Device, authority("jp")]);
        put(log, "recover_begin", &[authority("ee"), authority("jp")]);
        put(log, "recover_finish", &[Signer::Device, authority("jp")]);
        put(log, "add_device", &[Signer::Device, authority("jp")]);
        log.last().entry.refused = Some("unsigned".into());
        log.lines[first..].iter_mut().for_each(|line| line.disclosed_fields.clear());
    }
    let figures = report(&w.audit(), &w.parties, &w.files()).figures;
    let of = |id: &str| {
        ["signed", "accounts", "devices", "recoveries", "revocations", "revocations_alone"].map(
            |kind| figures.iter().find(|f| f.name == format!("authority_{kind}/{id}")).unwrap().all,
        )
    };
    assert_eq!(of("ee"), [3, 0, 0, 1, 2, 1].map(Some));
    assert_eq!(of("jp"), [3, 1, 1, 1, 0, 0].map(Some));
}
