//! Embeds in a page what is needed to render it again, and compares two pages.

use quorate_core::types::PublicKey;
use quorate_review::Period;
use serde::{Deserialize, Serialize};

const ELEMENT: &str = "<meta name=\"quorate-report\" content=\"";
/// Characters shown on each side of a difference.
const CONTEXT_CHARS: usize = 50;

/// An auditor's statement about a bundle.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SignedStatement {
    pub note: String,
    pub key: PublicKey,
    /// The name under which the custodians admitted the key.
    pub name: Option<String>,
}

impl SignedStatement {
    pub fn signer(&self) -> String {
        let stranger = || "somebody whom the logs do not show as an auditor".into();
        self.name.as_ref().map_or_else(stranger, |name| format!("auditor {name}"))
    }
}

/// Everything on a page that does not come from the bundle.
#[derive(Debug, Serialize, Deserialize)]
pub struct PageInputs {
    pub period: Period,
    pub signed: Option<SignedStatement>,
}

impl PageInputs {
    pub(super) fn element(&self) -> String {
        format!("{ELEMENT}{}\">", hex::encode(serde_json::json!(self).to_string()))
    }

    /// Reads them from a page, without verifying them.
    pub fn read(page: &str) -> Option<Self> {
        let (content, _) = page.split_once(ELEMENT)?.1.split_once('"')?;
        serde_json::from_slice(&hex::decode(content).ok()?).ok()
    }
}

/// Describes the first difference. Only line endings may differ, because mail programs change them.
pub fn difference(claimed: &str, own: &str) -> Option<String> {
    let claimed = claimed.replace("\r\n", "\n");
    if claimed == own {
        return None;
    }
    let same = claimed.chars().zip(own.chars()).take_while(|(a, b)| a == b).count();
    let line = 1 + own.chars().take(same).filter(|c| *c == '\n').count();
    let [claimed, own] = [claimed.as_str(), own].map(|page| {
        let around = page.chars().skip(same.saturating_sub(CONTEXT_CHARS)).take(2 * CONTEXT_CHARS);
        around.collect::<String>().replace('\n', " ")
    });
    Some(format!(
        "line {line} was changed, or another version of quorate wrote the page\n    report: {claimed}\n    bundle: {own}"
    ))
}
