//! The line of text with which a home invites other companies. It is public.

use quorate_core::types::DeploymentId;
use quorate_deployment::pki::Descriptor;

const PREFIX: &str = "invitation";
const CHECKSUM_CHARS: usize = 6;

/// Names a deployment and its home, so that the charter cannot come from somebody else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    pub deployment: DeploymentId,
    pub home: String,
    fingerprint: String,
}

impl Invitation {
    pub fn of(home: &Descriptor) -> Self {
        let fingerprint = home.fingerprint().replace('-', "");
        Self { deployment: home.deployment, home: home.id.clone(), fingerprint }
    }
}

impl std::fmt::Display for Invitation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = format!("{PREFIX}:{}:{}:{}", self.home, self.deployment, self.fingerprint);
        write!(f, "{text}:{}", &blake3::hash(text.as_bytes()).to_hex()[..CHECKSUM_CHARS])
    }
}

impl std::str::FromStr for Invitation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Email programs break long lines.
        let text = text.split_whitespace().collect::<String>().to_lowercase();
        let parse = || {
            let [_, home, deployment, fingerprint, _] = text.split(':').collect::<Vec<_>>()[..]
            else {
                return None;
            };
            let deployment = deployment.parse().ok()?;
            Some(Self { deployment, home: home.into(), fingerprint: fingerprint.into() })
        };
        parse().filter(|parsed| parsed.to_string() == text).ok_or_else(|| {
            format!(
                "it is incomplete or mistyped; copy the whole line that begins with \"{PREFIX}:\""
            )
        })
    }
}
