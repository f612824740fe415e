//! Grants that a well-behaved client would not sign.

use super::{ChatId, Signer};
use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_client::now_ms;
use quorate_client::operation::Access;
use quorate_core::types::HomeId;

/// Signs a grant to read `chat` in one of the forms of the workload `grants`.
pub fn unusual_grant(signer: &Signer, form: &str, chat: ChatId) -> anyhow::Result<String> {
    let now_s = now_ms() / 1000;
    let ended_s = now_s - 60;
    let mut claims = signer.claims(&Access::read(vec![chat]));
    match form {
        "over" | "stretched" => (claims.not_before_s, claims.expires_s) = (now_s - 600, ended_s),
        "early" => (claims.not_before_s, claims.expires_s) = (now_s + 120, now_s + 900),
        "nothing" => claims.chats.clear(),
        "elsewhere" => claims.chats[0] = ChatId(rand::random()),
        "other-home" => claims.home = HomeId::new("elsewhere")?,
        _ => {}
    }
    let token = signer.sign_token(claims)?;
    match form {
        "stretched" => with_other_end(token.expose(), ended_s, now_s + 200),
        "bare" => Ok(token.grant().to_owned()),
        _ => Ok(token.expose().to_string()),
    }
}

/// Changes a grant's expiry, but keeps the old signature and the secret after it.
fn with_other_end(grant: &str, old_s: u64, new_s: u64) -> anyhow::Result<String> {
    let (signed, signature) = grant.rsplit_once('.').context("malformed grant")?;
    let (header, payload) = signed.split_once('.').context("malformed grant")?;
    let payload = String::from_utf8(URL_SAFE_NO_PAD.decode(payload)?)?;
    let old = format!("\"exp\":{old_s}");
    ensure!(payload.contains(&old), "the grant has no expiry");
    let payload = URL_SAFE_NO_PAD.encode(payload.replace(&old, &format!("\"exp\":{new_s}")));
    Ok(format!("{header}.{payload}.{signature}"))
}
