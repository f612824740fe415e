//! Signs and verifies a device's calls.

use crate::api::{Bytes32, LoginId, Request};
use crate::refusal::{Refusal, SignInCode};
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::labels::{LOGIN_ID, SIGN_SIGN_IN};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{DeploymentId, PublicKey, WallMs};

/// Largest difference between the clocks of a device and the service.
const CLOCK_MS_MAX: u64 = 5 * 60_000;

/// Identifies a login. The issuer's length comes first, so no two pairs have the same input.
pub fn login_id(issuer: &str, subject: &str) -> LoginId {
    let length = (issuer.len() as u64).to_be_bytes();
    let input = [&length, issuer.as_bytes(), subject.as_bytes()].concat();
    Bytes32(blake3::derive_key(LOGIN_ID, &input))
}

impl Request {
    /// Returns the body of `POST /v1/calls`.
    pub fn sign(&self, deployment: &DeploymentId, device: &SigningKey) -> Envelope {
        Envelope::sign(SIGN_SIGN_IN, deployment, self, &[device])
    }

    /// Returns a request to the service at `url`, and the device that signed it.
    pub fn verify(
        envelope: &Envelope,
        deployment: &DeploymentId,
        url: &str,
        now_ms: WallMs,
    ) -> Result<(Self, PublicKey), Refusal> {
        let one = "a call has exactly one signature";
        SignInCode::Signature.unless(envelope.signatures.len() == 1, one)?;
        let device = envelope.signers(SIGN_SIGN_IN, deployment)?.pop_first();
        let device = device.ok_or_else(|| SignInCode::Signature.because(one))?;
        let request: Self = envelope.read("call")?;
        if request.service != url {
            return Err(SignInCode::Signature.because(format!("this service is {url}")));
        }
        let clock = "the device's clock is more than five minutes off";
        SignInCode::Clock.unless(request.at_ms.abs_diff(now_ms) <= CLOCK_MS_MAX, clock)?;
        Ok((request, PublicKey(device)))
    }
}
