//! An account that nobody uses between its recoveries, and thieves who try to get into it.

use crate::deployment::{CLIENT, DAY_MS, DIR};
use crate::machine::now_ms;
use crate::model::DormantAccount;
use crate::violation::Invariant;
use crate::world::World;
use quorate_authz::chain::ChainId;
use quorate_authz::identity::{AccountChange, account_id};
use quorate_client::accounts::Signer;
use quorate_client::accounts::enrolment::{
    LocalAuthorities, device_expiry_ms, sign_genesis_with_code, sign_statement,
};
use quorate_client::{Deployment, Failure};
use quorate_core::crypto::recovery_code::RecoveryCode;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, HomeId, PublicKey, StatementHash};
use quorate_protocol::code::ErrorCode;
use std::path::Path;

/// A later recovery could meet an account that has closed for its absence.
const ABSENCE_MS_MAX: u64 = 500 * DAY_MS;
/// An honest home can serve a revoked device from its leases for 35 s.
const LEASE_MS: u64 = 40_000;

fn new_key() -> SigningKey {
    SigningKey::generate(&mut rand::rng())
}

fn copy(key: &SigningKey) -> SigningKey {
    SigningKey::from_seed(&key.seed())
}

fn open() -> Result<(Deployment, LocalAuthorities), Failure> {
    let deployment = Deployment::find(Some(Path::new(DIR)))?;
    let local = LocalAuthorities::of(&deployment.layout()?.unwrap())?;
    Ok((deployment, local))
}

async fn sign_up() -> Result<DormantAccount, Failure> {
    let ((_, local), device) = (open()?, new_key());
    let code = RecoveryCode::generate(&mut rand::rng());
    let mut genesis = sign_genesis_with_code(
        local.trusted.deployment(),
        &local.home,
        local.ids(),
        &device,
        Some(&code),
        quorate_client::now_ms(),
    )?;
    local.sign(&mut genesis, &local.ids(), 1)?;
    let (account, acks) = (account_id(&genesis), local.registry.submit(None, &genesis).await);
    let tip = (0, StatementHash(genesis.hash()));
    local
        .trusted
        .judge_updated(ChainId::Account(account), tip, &acks)
        .await
        .require_done("genesis", true)?;
    Ok(DormantAccount { account, device, code: code.key(), used_code: None, seen_ms: now_ms() })
}

/// Submits a change with the signatures of `keys` and of so many authorities.
fn submit(
    w: &mut World,
    (account, change): (AccountId, AccountChange),
    keys: &[&SigningKey],
    authorities: usize,
) -> Option<Result<(), Failure>> {
    let keys = Vec::from_iter(keys.iter().map(|key| copy(key)));
    w.run_process(CLIENT, async move {
        let (deployment, local) = open()?;
        let card = local.registry.card(account).await?;
        let keys = Vec::from_iter(&keys);
        let mut statement = sign_statement((card.deployment, account), card.tip(), change, &keys);
        local.sign(&mut statement, &card.authorities, authorities)?;
        let submitter = deployment.submitter(None)?;
        let answer = submitter.submit(&statement, tokio::time::Instant::now()).await?;
        submitter.confirm(&statement, &answer).map(drop)
    })
}

fn can_read(w: &mut World, account: AccountId, key: &SigningKey) -> bool {
    let key = copy(key);
    let read = w.run_process(CLIENT, async move {
        let (deployment, local) = open()?;
        let home = HomeId::new(&deployment.file.homes[0].name).unwrap();
        let signer = Signer::new(account, key, *local.trusted.deployment(), home);
        Ok::<_, Failure>(deployment.client(Some(signer))?.inbox().await?)
    });
    matches!(read, Some(Ok(_)))
}

fn public(key: &SigningKey) -> PublicKey {
    PublicKey(key.public())
}

fn recovery(
    of: &DormantAccount,
    [device, code, next]: [&SigningKey; 3],
) -> (AccountId, AccountChange) {
    let change = AccountChange::RecoverWithCode {
        public: public(device),
        expires_ms: device_expiry_ms(),
        code: public(code),
        next_code: public(next),
        revoke_others: true,
        drop: [].into(),
    };
    (of.account, change)
}

/// Takes the account out of the model, or creates one.
fn take_account(w: &mut World) -> Option<DormantAccount> {
    let known = w.model.dormant.take().filter(|owner| now_ms() < owner.seen_ms + ABSENCE_MS_MAX);
    known.or_else(|| w.run_process(CLIENT, sign_up())?.ok())
}

/// Each thief has all but one of the things that a change needs.
pub fn attack(w: &mut World) -> Option<()> {
    let owner = take_account(w)?;
    let (device, next) = (new_key(), new_key());
    let with_code = || recovery(&owner, [&device, &owner.code, &next]);
    let (code, next_code) = (Some(public(&owner.code)), public(&next));
    let replace = (owner.account, AccountChange::SetCode { code, next_code });
    let close = (owner.account, AccountChange::Close);
    let mut attacks = vec![
        ("a stolen device and two authorities", close, vec![&owner.device], 2),
        ("two authorities", with_code(), vec![&device, &next], 2),
        (
            "the code and a stolen device",
            with_code(),
            vec![&device, &next, &owner.code, &owner.device],
            0,
        ),
        ("a stolen device and an authority", replace, vec![&owner.device, &next], 1),
    ];
    if let Some(used) = &owner.used_code {
        let again = recovery(&owner, [&device, used, &next]);
        attacks.push(("a used code and an authority", again, vec![&device, used, &next], 1));
    }
    for (what, change, keys, authorities) in attacks {
        w.tell(format!("a thief with {what} attacks the recovery code"));
        if matches!(submit(w, change, &keys, authorities), Some(Ok(()))) {
            w.violate(Invariant::Permission, None, format!("a thief with {what} took an account"));
            return None;
        }
    }
    w.model.dormant = Some(owner);
    Some(())
}

/// After an unknown outcome the model forgets the account, because either code may be valid.
pub fn recover(w: &mut World) -> Option<()> {
    let owner = take_account(w)?;
    let (device, code) = (new_key(), new_key());
    let keys = [&device, &owner.code, &code];
    if let Err(failure) = submit(w, recovery(&owner, keys), &keys, 1)? {
        w.tell(format!("a recovery with the code fails: {:.100}", failure.what));
        // Faults, and revisions that withdraw an authority, explain other refusals.
        let rules = ["wrong_code", "same_code", "too_often", "too_many", "closed"];
        if matches!(&failure.code, ErrorCode::Statement(code) if rules.contains(&code.to_string().as_str()))
        {
            w.violate(Invariant::Progress, None, format!("the code was refused: {}", failure.what));
        }
        return None;
    }
    w.run_for(LEASE_MS);
    let reads = if can_read(w, owner.account, &device) { "reads" } else { "cannot read yet" };
    w.tell(format!("an account is recovered with its code, and the new device {reads}"));
    if can_read(w, owner.account, &owner.device) {
        w.violate(Invariant::Permission, None, "a device that a recovery revoked still reads");
    }
    let DormantAccount { account, code: used, .. } = owner;
    let seen_ms = now_ms();
    w.model.dormant =
        Some(DormantAccount { account, device, code, used_code: Some(used), seen_ms });
    Some(())
}
