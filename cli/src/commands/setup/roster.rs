//! A custodian's officers as its directory knows them, for checks without a node.

use super::company::{Company, failed};
use quorate_authz::envelope::Envelope;
use quorate_client::client::Client;
use quorate_client::exit::Failure;
use quorate_deployment::pki::files::{self, Access};
use quorate_protocol::api::officers::GetOfficers;
use serde::{Deserialize, Serialize};

const ROSTER_FILE: &str = "roster.json";

#[derive(Serialize, Deserialize)]
pub(super) struct KnownRoster {
    quorum: usize,
    /// The officers' public keys, as text.
    keys: Vec<String>,
}

impl KnownRoster {
    /// Loads the officers that the nodes named last, or else the first ones.
    pub fn load(company: &Company) -> Result<Self, Failure> {
        let path = company.dir.join(ROSTER_FILE);
        if let Some(first) = company.own.first_officers.as_ref().filter(|_| !path.exists()) {
            let keys = first.officers.iter().map(|officer| officer.public.to_string()).collect();
            return Ok(Self { quorum: first.quorum.into(), keys });
        }
        let invalid = |e| failed(format!("{}: {e}", path.display()));
        serde_json::from_slice(&files::read(&path)?).map_err(invalid)
    }

    /// Fetches and stores the present officers, if any are appointed.
    pub async fn fetch(company: &Company, nodes: &Client) -> Result<Option<Self>, Failure> {
        let Some(view) = nodes.call(&GetOfficers {}).await?.roster else { return Ok(None) };
        let keys = view.officers.into_iter().map(|officer| officer.public).collect();
        let roster = Self { quorum: view.quorum, keys };
        let json = serde_json::to_vec_pretty(&roster).map_err(Failure::internal)?;
        files::replace(&company.dir.join(ROSTER_FILE), &json, Access::Public)?;
        Ok(Some(roster))
    }

    /// Checks that the signers are a quorum of officers. It verifies no signature.
    pub fn check(&self, statement: &Envelope) -> Result<(), String> {
        let (signed, quorum) = (statement.signatures.len(), self.quorum);
        match statement.signatures.iter().find(|signature| !self.keys.contains(&signature.key)) {
            Some(other) => Err(format!("the key {} is not one of your officers", other.key)),
            None if signed < quorum => {
                Err(format!("{signed} officers have signed, but {quorum} must"))
            }
            None => Ok(()),
        }
    }
}
