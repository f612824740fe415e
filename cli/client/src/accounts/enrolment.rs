//! Creates accounts and signs changes to them, until the custodians have accepted them.

use super::keystore::Keystore;
use super::registry::RegistryClient;
use super::signer::now_ms;
use super::trust::{Acceptance, TrustedCustodians};
use crate::deployment::read_limited;
use crate::exit::{Exit, Failure};
use quorate_authz::chain::{ChainId, STATEMENT_AGE_MS_MAX};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    AUTHORITIES_MAX, AccountChange, AccountGenesis, AccountPayload, AccountStatement,
    DEVICE_LIFE_MS_MAX,
};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{
    AccountId, AuthorityId, DeploymentId, Nonce, PublicKey, Secret, StatementHash,
};
use quorate_custody::unlock::Passphrase;
use quorate_net::layout::Layout;
use quorate_net::pki::Entity;
use quorate_net::pki::files::{self, Access};
use quorate_protocol::api::registry::{Account, Statement};
use quorate_protocol::api::{StatementAck, StatementAcks};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

/// Age in milliseconds at which an interrupted login signs its genesis anew.
const GENESIS_AGE_MS_MAX: u64 = STATEMENT_AGE_MS_MAX / 2;
/// Format of request files.
const REQUEST_FORMAT: u32 = 1;

fn wrong(what: impl std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Failed,
        "account",
        what.to_string(),
        "nothing was changed; correct it and run the command again",
    )
}

/// When a device that is added now expires at the latest.
pub fn record_ends_ms() -> u64 {
    now_ms() + DEVICE_LIFE_MS_MAX
}

/// Signs the genesis of an account, whose first device has this key.
pub fn found(
    deployment: &DeploymentId,
    authorities: BTreeSet<AuthorityId>,
    key: &SigningKey,
) -> Result<Envelope, Failure> {
    if !(1..=AUTHORITIES_MAX).contains(&authorities.len()) {
        return Err(Failure::usage(
            format!(
                "an account has 1 to {AUTHORITIES_MAX} identity authorities, not {}",
                authorities.len()
            ),
            "name each with --authority NAME; two of different entities, so that the account can be recovered",
        ));
    }
    let created_ms = now_ms();
    let genesis = AccountPayload::Genesis(AccountGenesis {
        deployment: *deployment,
        authorities,
        device: PublicKey(key.public()),
        expires_ms: created_ms + DEVICE_LIFE_MS_MAX,
        secret: None,
        created_ms,
        nonce: Nonce(rand::random()),
    });
    Ok(Envelope::sign(SIGN_ACCOUNT, deployment, &genesis, &[key]))
}

/// Signs the statement about the keystore's account that follows the one with this number and hash.
pub fn statement(
    keystore: &Keystore,
    (number, previous): (u64, StatementHash),
    change: AccountChange,
    keys: &[&SigningKey],
) -> Envelope {
    let statement = AccountPayload::Statement(AccountStatement {
        account: keystore.account,
        number: number + 1,
        previous,
        at_ms: now_ms(),
        change,
    });
    Envelope::sign(SIGN_ACCOUNT, &keystore.deployment, &statement, keys)
}

/// The failure when a home shows statements that do not follow those known here.
pub fn not_linked(what: String) -> Failure {
    Failure::new(
        Exit::Conflict,
        "chain",
        format!("the account's statements do not link: {what}"),
        "nothing was changed; try again, and if it stays so ask an authority for `quorate identity card`",
    )
}

/// Number and hash of `statement`. Fails unless it follows `head` in the keystore's account with valid signatures.
pub fn follows(
    keystore: &Keystore,
    head: (u64, StatementHash),
    statement: &Envelope,
) -> Result<(u64, StatementHash), Failure> {
    let payload = statement.read("account statement");
    let AccountPayload::Statement(s) = payload.map_err(|e| not_linked(e.to_string()))? else {
        return Err(not_linked("a second genesis".into()));
    };
    if (s.account, s.number, s.previous) != (keystore.account, head.0 + 1, head.1) {
        return Err(not_linked(format!("statement {} after {}", s.number, head.0)));
    }
    let signed = statement.signers(SIGN_ACCOUNT, &keystore.deployment);
    signed.map_err(|e| not_linked(e.to_string()))?;
    Ok((s.number, StatementHash(statement.hash())))
}

/// Number and hash of an account's tip at a custodian.
pub fn head_of(account: &Account) -> Result<(u64, StatementHash), Failure> {
    let hash = account.hash.parse();
    let hash = hash.map_err(|e| wrong(format!("the custodian's head of the account: {e}")))?;
    Ok((account.number, hash))
}

/// The key that an identity authority signs statements with.
pub fn statement_key(authority: &Entity) -> Result<SigningKey, Failure> {
    let key = authority.statement_key().map_err(wrong)?;
    Ok(SigningKey::from_seed(&Secret::take(&mut key.to_bytes())))
}

/// The identity authorities and custodians of an embedded deployment.
pub struct LocalAuthorities {
    authorities: Vec<(AuthorityId, Entity)>,
    /// The custodians' registry planes.
    pub registry: RegistryClient,
    /// The custodians' keys and policies.
    pub known: TrustedCustodians,
}

impl LocalAuthorities {
    /// Reads the authorities' keys from the deployment's directory.
    pub fn of(layout: &Layout) -> Result<Self, Failure> {
        let Some(first) = layout.authorities.first() else {
            return Err(Failure::usage(
                format!("the deployment in {} has no identity authority", layout.dir.display()),
                "make one whose topology names an [[authority]]; without one nobody can log in",
            ));
        };
        let mut authorities = Vec::new();
        for place in &layout.authorities {
            let id = AuthorityId::new(&place.name).map_err(wrong)?;
            authorities.push((id, Entity::open(&place.dir).map_err(wrong)?));
        }
        Ok(Self {
            authorities,
            registry: RegistryClient::of_layout(layout, &first.dir)?,
            known: TrustedCustodians::of_layout(layout)?,
        })
    }

    /// Their ids, at most as many as an account may have.
    pub fn ids(&self) -> BTreeSet<AuthorityId> {
        let ids = self.authorities.iter().map(|(id, _)| id.clone());
        ids.take(AUTHORITIES_MAX).collect()
    }

    /// Signs with `count` of the authorities in `of`.
    pub fn sign(
        &self,
        statement: &mut Envelope,
        of: &BTreeSet<AuthorityId>,
        count: usize,
    ) -> Result<(), Failure> {
        let known = self.authorities.iter().filter(|(id, _)| of.contains(id));
        let known: Vec<_> = known.take(count).collect();
        if known.len() < count {
            return Err(wrong(format!(
                "it takes {count} of the account's authorities, and {} are here",
                known.len()
            )));
        }
        for (_, authority) in known {
            let key = statement_key(authority)?;
            statement.add(SIGN_ACCOUNT, self.known.deployment(), &key);
        }
        Ok(())
    }
}

/// Logs a user in to an embedded deployment: makes the keystore in `dir` and creates the account. If it fails,
/// call it again: it continues with the same keystore.
pub async fn log_in(
    layout: &Layout,
    dir: &Path,
    name: &str,
    passphrase: Option<&Passphrase>,
) -> Result<(Keystore, Acceptance), Failure> {
    let hands = LocalAuthorities::of(layout)?;
    let mut keystore = match Keystore::exists(dir) {
        true => unfinished(dir, passphrase)?,
        false => {
            let key = SigningKey::generate(&mut rand::rng());
            let genesis = found(&layout.deployment, hands.ids(), &key)?;
            let mut keystore = Keystore::new(dir, name, genesis, key)?;
            if let Some(passphrase) = passphrase {
                keystore.seal(passphrase)?;
            }
            keystore.save()?;
            keystore
        }
    };
    let mut genesis = genesis_of(&keystore)?.clone();
    hands.sign(&mut genesis, &keystore.authorities.clone(), 1)?;
    let said = hands.registry.tell(None, &genesis).await;
    let judged = hands.known.judge(ChainId::Account(keystore.account), keystore.head, &said);
    judged.must_be_done("the enrolment", true)?;
    keystore.enrolled = true;
    keystore.save()?;
    Ok((keystore, judged))
}

fn genesis_of(keystore: &Keystore) -> Result<&Envelope, Failure> {
    let recovering = || {
        Failure::usage(
            format!("the keystore in {} waits for a recovery", keystore.dir.display()),
            "finish it with `quorate recover finish`",
        )
    };
    keystore.genesis().ok_or_else(recovering)
}

/// The keystore of a login that was interrupted.
fn unfinished(dir: &Path, passphrase: Option<&Passphrase>) -> Result<Keystore, Failure> {
    let mut keystore = Keystore::load(dir)?;
    if keystore.enrolled {
        return Err(Failure::new(
            Exit::Conflict,
            "already_logged_in",
            format!(
                "{} is logged in already, with the keystore in {}",
                keystore.name,
                dir.display()
            ),
            "use it, or log in under another --name",
        ));
    }
    if let Some(passphrase) = passphrase {
        keystore.open(passphrase)?;
    }
    refresh(&mut keystore)?;
    Ok(keystore)
}

/// Replaces a genesis that custodians would refuse as too old. The account gets a new id.
fn refresh(keystore: &mut Keystore) -> Result<(), Failure> {
    let Ok(AccountPayload::Genesis(g)) = genesis_of(keystore)?.read("account statement") else {
        return Err(wrong("the keystore's account has no genesis"));
    };
    if now_ms().saturating_sub(g.created_ms) < GENESIS_AGE_MS_MAX {
        return Ok(());
    }
    let key = SigningKey::from_seed(&keystore.key()?.seed());
    let genesis = found(&keystore.deployment, keystore.authorities.clone(), &key)?;
    *keystore = Keystore::new(&keystore.dir, &keystore.name, genesis, key)?;
    keystore.save()
}

/// A file with a statement that an identity authority is to sign and return.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SigningRequest {
    format: u32,
    /// The user's name, for whoever signs.
    pub name: String,
    /// The deployment.
    pub deployment: DeploymentId,
    /// The account; absent for a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<AccountId>,
    statement: Statement,
    /// The custodians' acknowledgements, once an authority has submitted the statement.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acks: Vec<StatementAck>,
}

impl SigningRequest {
    /// Asks for a signature under `statement`.
    pub fn new(
        name: &str,
        deployment: DeploymentId,
        account: Option<AccountId>,
        statement: &Envelope,
    ) -> Self {
        Self {
            format: REQUEST_FORMAT,
            name: name.to_owned(),
            deployment,
            account,
            statement: Statement::from(statement),
            acks: Vec::new(),
        }
    }

    /// Reads a request file.
    pub fn load(path: &Path) -> Result<Self, Failure> {
        let bytes = read_limited(path).map_err(|e| Failure::file("read", path, &e))?;
        let wrong = |e: &dyn std::fmt::Display| {
            Failure::usage(
                format!("{} is not a request file of this version: {e}", path.display()),
                "ask for the file that `quorate login` or `quorate device` wrote",
            )
        };
        let request: Self = serde_json::from_slice(&bytes).map_err(|e| wrong(&e))?;
        if request.format != REQUEST_FORMAT {
            return Err(wrong(&format!("format {}", request.format)));
        }
        request.payload()?;
        Ok(request)
    }

    /// Writes the request to `path`, and replaces what was there.
    pub fn save(&self, path: &Path) -> Result<(), Failure> {
        let text = serde_json::to_vec(self).map_err(wrong)?;
        files::replace(path, &text, Access::Public).map_err(wrong)
    }

    /// The statement.
    pub fn statement(&self) -> Envelope {
        Envelope::from(&self.statement)
    }

    /// Puts in the signed statement and the custodians' acknowledgements.
    pub fn answered(&mut self, statement: &Envelope, acks: Vec<StatementAck>) {
        self.statement = Statement::from(statement);
        self.acks = acks;
    }

    /// Adds a signature of `key`, unless it is there.
    pub fn sign(&mut self, key: &SigningKey) {
        let mut statement = self.statement();
        let public = hex::encode(key.public());
        if statement.signatures.iter().all(|s| s.key != public) {
            statement.add(SIGN_ACCOUNT, &self.deployment, key);
        }
        self.statement = Statement::from(&statement);
    }

    /// What the statement says. Fails for invalid signatures, and if it is about another account.
    pub fn payload(&self) -> Result<AccountPayload, Failure> {
        let statement = self.statement();
        let payload: AccountPayload = statement.read("account statement").map_err(wrong)?;
        let signed = statement.signers(SIGN_ACCOUNT, &self.deployment);
        signed.map_err(wrong)?;
        let (account, deployment) = match &payload {
            AccountPayload::Genesis(g) => (None, g.deployment),
            AccountPayload::Statement(s) => (Some(s.account), self.deployment),
        };
        if account != self.account || deployment != self.deployment {
            return Err(wrong("the request and the statement in it name different accounts"));
        }
        Ok(payload)
    }

    /// The custodians' acknowledgements, for [`TrustedCustodians::judge`].
    pub fn said(&self) -> StatementAcks {
        StatementAcks { acks: self.acks.clone(), refused: Vec::new(), unreachable: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const D: DeploymentId = DeploymentId([1; 16]);

    fn key(n: u8) -> SigningKey {
        SigningKey::from_seed(&Secret::take(&mut [n; 32]))
    }

    fn authorities() -> BTreeSet<AuthorityId> {
        [AuthorityId::new("id-ee").unwrap()].into()
    }

    #[test]
    fn a_request_carries_what_was_signed_and_nothing_else() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("request.json");
        let genesis = found(&D, authorities(), &key(1)).unwrap();
        let mut request = SigningRequest::new("anna", D, None, &genesis);
        request.sign(&key(2));
        request.sign(&key(2));
        request.save(&path).unwrap();
        let back = SigningRequest::load(&path).unwrap();
        assert_eq!(back.statement().signatures.len(), 2);
        assert_eq!(back.statement().payload, genesis.payload);
        let good = std::fs::read_to_string(&path).unwrap();
        let changes =
            [("\"format\":1", "\"format\":2"), ("id-ee", "id-jp"), ("01010101", "02020202")];
        for (from, to) in changes {
            std::fs::write(&path, good.replacen(from, to, 1)).unwrap();
            assert!(SigningRequest::load(&path).is_err(), "{from}");
        }
    }

    #[test]
    fn a_statement_follows_its_head_signed_and_in_its_own_account_only() {
        let tmp = tempfile::tempdir().unwrap();
        let genesis = found(&D, authorities(), &key(1)).unwrap();
        let keystore = Keystore::new(tmp.path(), "anna", genesis, key(1)).unwrap();
        let next = |at, by: &[&SigningKey]| statement(&keystore, at, AccountChange::Veto, by);
        let one = next(keystore.head, &[&key(1)]);
        let head = follows(&keystore, keystore.head, &one).unwrap();
        assert_eq!(head, (1, StatementHash(one.hash())));
        let two = next(head, &[&key(2)]);
        assert_eq!(follows(&keystore, head, &two).unwrap().0, 2);
        assert!(follows(&keystore, keystore.head, &two).is_err(), "one is missing");
        assert!(follows(&keystore, head, &one).is_err(), "again");
        let mut bent = two.clone();
        bent.payload = bent.payload.replace("veto", "veto ");
        assert!(follows(&keystore, head, &bent).is_err());
        let mut forged = two.clone();
        forged.signatures[0].signature = one.signatures[0].signature.clone();
        assert!(follows(&keystore, head, &forged).is_err());
        let genesis = keystore.genesis().unwrap();
        assert!(follows(&keystore, head, genesis).is_err());
    }

    #[test]
    fn a_genesis_that_grew_old_is_signed_anew_with_the_same_key() {
        let tmp = tempfile::tempdir().unwrap();
        let genesis = found(&D, authorities(), &key(1)).unwrap();
        let AccountPayload::Genesis(mut g) = genesis.read("account statement").unwrap() else {
            panic!("a genesis")
        };
        g.created_ms -= GENESIS_AGE_MS_MAX + 1;
        let old = Envelope::sign(SIGN_ACCOUNT, &D, &AccountPayload::Genesis(g), &[&key(1)]);
        let mut keystore = Keystore::new(tmp.path(), "anna", old, key(1)).unwrap();
        let before = keystore.account;
        refresh(&mut keystore).unwrap();
        assert_ne!(keystore.account, before);
        assert_eq!(keystore.key().unwrap().public(), key(1).public());
        let fresh = keystore.account;
        refresh(&mut keystore).unwrap();
        assert_eq!(keystore.account, fresh);
        keystore.enrolled = true;
        keystore.save().unwrap();
        let e = unfinished(tmp.path(), None).unwrap_err();
        assert_eq!(e.code, "already_logged_in");
        assert!(found(&D, BTreeSet::new(), &key(1)).is_err());
    }
}
