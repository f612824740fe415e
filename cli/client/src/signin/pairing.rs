//! Both sides of pairing. The service relays the messages, and neither side trusts it.
//!
//! Each side fixes its input before it learns the other's. The methods consume their state, so that
//! no nonce can be used for a second code.

use super::http::bad_answer;
use super::service::SignIn;
use crate::accounts::Keystore;
use crate::accounts::enrolment::device_expiry_ms;
use crate::accounts::submission::payload_of;
use crate::exit::{Exit, Failure};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, device_id};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::types::{AccountId, DeviceId, PublicKey};
use quorate_signin::api::{Bytes32, Call, Pairing, PairingState, Pairings, WAIT_MS_MAX};
use quorate_signin::pairing;
use std::time::Duration;

/// As long as a login is fresh.
const PAIRING_WAIT: Duration = Duration::from_secs(15 * 60);
/// Bounds the rate of calls if the service does not wait.
const POLL_PAUSE: Duration = Duration::from_millis(100);

fn ended(why: &str) -> Failure {
    let next = "run `quorate login` on the new device again";
    Failure::new(Exit::Denied, "pairing_ended", format!("the pairing ended: {why}"), next)
}

impl SignIn {
    /// Waits until `decide` has a result for the list of requests.
    async fn poll<T>(
        &self,
        decide: impl Fn(Vec<Pairing>) -> Option<Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let polled = async {
            let mut after = None;
            loop {
                let call = Call::Pairings { after, wait_ms: Some(WAIT_MS_MAX) };
                let Pairings { version, pairings } = self.call(call).await?;
                if let Some(result) = decide(pairings) {
                    return result;
                }
                after = Some(version);
                tokio::time::sleep(POLL_PAUSE).await;
            }
        };
        let late = |_| Err(ended("the other device did not answer in 15 minutes"));
        tokio::time::timeout(PAIRING_WAIT, polled).await.unwrap_or_else(late)
    }

    /// Waits until the request of `device` has the fields that `pick` wants.
    async fn poll_one<T>(
        &self,
        device: DeviceId,
        pick: impl Fn(Pairing) -> Option<T>,
    ) -> Result<T, Failure> {
        self.poll(|all| match all.into_iter().find(|pairing| pairing.device == device) {
            None => Some(Err(ended("the request has expired"))),
            Some(p) if p.state == PairingState::Rejected => Some(Err(ended("it was rejected"))),
            Some(pairing) => pick(pairing).map(Ok),
        })
        .await
    }

    /// On a live device: waits until new devices ask for approval, and returns their requests.
    pub async fn pairing_requests(&self) -> Result<Vec<Pairing>, Failure> {
        self.poll(|mut all| {
            all.retain(|pairing| pairing.state == PairingState::Requested);
            (!all.is_empty()).then_some(Ok(all))
        })
        .await
    }

    fn paired_account(&self) -> Result<AccountId, Failure> {
        self.account.ok_or_else(|| Failure::internal("pairing needs an account"))
    }
}

/// The request of a new device, which has a fresh login.
pub struct NewPairing<'a> {
    service: &'a SignIn,
    account: AccountId,
    nonce: Bytes32,
}

impl<'a> NewPairing<'a> {
    /// Asks the account's devices for approval. They show `label`.
    pub async fn request(service: &'a SignIn, label: &str) -> Result<Self, Failure> {
        let (account, nonce) = (service.paired_account()?, Bytes32(rand::random()));
        let commitment = pairing::commitment(&service.public(), &nonce);
        let call = Call::PairRequest { commitment, label: Some(label.to_owned()) };
        service.call::<Pairing>(call).await?;
        Ok(Self { service, account, nonce })
    }

    /// Returns the text of the QR code.
    pub fn qr_text(&self) -> String {
        pairing::qr_text(&self.account, &device_id(&self.service.public()))
    }

    /// Waits for the approval, and returns `add_device` with the signatures of both devices.
    ///
    /// Calls `show_code` once, unless the other device scans the QR code.
    pub async fn wait(self, show_code: impl FnOnce(&str)) -> Result<Envelope, Failure> {
        let Self { service, account, nonce } = self;
        let (public, device) = (service.public(), device_id(&service.public()));
        let answered = |p: Pairing| match p.statement {
            Some(_) => Some(None),
            None => p.approver_nonce.map(Some),
        };
        if let Some(approver_nonce) = service.poll_one(device, answered).await? {
            service.call::<Pairing>(Call::PairReveal { nonce }).await?;
            show_code(&pairing::code(&account, &public, &nonce, &approver_nonce));
        }
        let mut statement = service.poll_one(device, |pairing| pairing.statement).await?;
        let s = payload_of(&statement).map_err(|e| bad_answer(e.what))?;
        let adds_this =
            matches!(s.change, AccountChange::AddDevice { public: p, .. } if p == public);
        if s.account != account || !adds_this {
            return Err(bad_answer("the approval does not add this device to the account"));
        }
        statement.add(SIGN_ACCOUNT, &service.deployment, &service.key);
        Ok(statement)
    }
}

/// A live device's answer to one request.
pub struct Approval<'a> {
    service: &'a SignIn,
    public: PublicKey,
}

impl<'a> Approval<'a> {
    /// Answers a request, and returns the short code. Call it only when the user asks for it.
    pub async fn with_code(
        service: &'a SignIn,
        request: &Pairing,
    ) -> Result<(Self, String), Failure> {
        let Pairing { public, commitment, .. } = *request;
        let (device, own_nonce) = (device_id(&public), Bytes32(rand::random()));
        service.call::<Pairing>(Call::PairAnswer { device, nonce: own_nonce }).await?;
        let nonce = service.poll_one(device, |pairing| pairing.nonce).await?;
        if pairing::commitment(&public, &nonce) != commitment {
            return Err(ended("the request was changed on its way"));
        }
        let code = pairing::code(&service.paired_account()?, &public, &nonce, &own_nonce);
        Ok((Self { service, public }, code))
    }

    /// Finds the request whose key a scanned QR code names.
    pub fn with_qr(service: &'a SignIn, requests: &[Pairing], text: &str) -> Result<Self, Failure> {
        let (account, scanned) = (service.paired_account()?, pairing::read_qr_text(text));
        let request = requests.iter().find(|p| scanned == Some((account, device_id(&p.public))));
        let request =
            request.ok_or_else(|| ended("no request to this account has that QR code"))?;
        Ok(Self { service, public: request.public })
    }

    /// Returns the new device.
    pub fn device(&self) -> DeviceId {
        device_id(&self.public)
    }

    /// Signs for the new device, which then submits the statement.
    ///
    /// `keystore` is this device's. It records the addition, so that signing out spares it.
    pub async fn approve(self, keystore: &mut Keystore) -> Result<(), Failure> {
        let by = device_id(&self.service.public());
        let change =
            AccountChange::AddDevice { public: self.public, expires_ms: device_expiry_ms(), by };
        let (device, statement) = (self.device(), self.service.sign_next(change, &[]).await?);
        keystore.known.learn(&statement);
        keystore.save()?;
        self.service.call::<Pairing>(Call::PairApprove { device, statement }).await.map(drop)
    }

    /// Ends the request.
    pub async fn reject(self) -> Result<(), Failure> {
        self.service.call::<Pairing>(Call::PairReject { device: self.device() }).await.map(drop)
    }
}
