//! Checks of a revision that matter only if a deployment has several homes.
//!
//! Each home moves its keys by itself, and each can write revisions. So the author of a revision
//! does not know all that the others need, or whether one of them has written another one.

use super::company::{Company, refused};
use super::status::{ONE_ATTEMPT, is_on_other_branch};
use crate::commands::admin::moves::require_unneeded;
use quorate_client::client::Client;
use quorate_client::exit::Failure;
use quorate_core::types::CustodianId;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::charter::Charter;
use quorate_platform::join_few;
use quorate_protocol::api::audit::GetCharter;
use quorate_protocol::api::officers::CharterView;

#[derive(Debug, clap::Args)]
pub(super) struct RivalArgs {
    /// With several homes: go on although this custodian says that it has a competing revision
    #[arg(long, value_name = "NAME")]
    ignore_custodian: Vec<CustodianId>,
}

impl RivalArgs {
    /// Fails if a custodian has a revision in effect that contradicts `charter`.
    ///
    /// Accepting both would divide the custodians until everybody accepts a merge.
    /// The phone call rules that out; this check catches a call that not everybody attended.
    /// With `is_new`, the caller has just written `charter`, so a later one contradicts it too.
    pub async fn check(
        &self,
        company: &Company,
        charter: &Charter,
        is_new: bool,
    ) -> Result<(), Failure> {
        let accepted = company.accepted.charter.as_ref();
        if accepted.is_none_or(|known| known.homes().count() == 1) {
            return Ok(());
        }
        let mut custodians = company.trusted()?.custodians();
        custodians
            .retain(|id, _| !charter.lost.contains(id) && !self.ignore_custodian.contains(id));
        let answers = join_few(custodians.values().map(|member| in_effect_at(member))).await;
        for (id, known) in custodians.keys().zip(answers) {
            let Some(known) = known else { continue };
            if is_on_other_branch(charter, &known) || (is_new && known.number > charter.revision) {
                let (number, hash) = (known.number, known.hash.escape_debug());
                return Err(refused(
                    format!("{id} has another revision {number} in effect, with the hash {hash}"),
                    format!(
                        "nothing was changed; get that revision from the home that wrote it. If nobody has accepted a competing one, have everybody accept it, and write your change again. Otherwise a home runs `quorate setup revise --merge CHARTER` with each one that it has not accepted. If {id} lies, add --ignore-custodian {id}"
                    ),
                ));
            }
        }
        Ok(())
    }
}

/// Returns the newest revision that a node of `custodian` reports, if any answers.
async fn in_effect_at(custodian: &Descriptor) -> Option<CharterView> {
    let ask = async |address: String| {
        let url = [format!("https://{address}")];
        let node = Client::new(&url, custodian.ca_pem.as_bytes(), None, ONE_ATTEMPT).ok()?;
        node.call(&GetCharter {}).await.ok()?.in_effect
    };
    let answers = join_few(custodian.addresses(|ports| ports.audit).into_iter().map(ask)).await;
    answers.into_iter().flatten().max_by_key(|view| view.number)
}

/// Fails while keys of `home` depend on `custodian`.
pub(super) async fn require_moved(
    company: &Company,
    home: &str,
    custodian: &CustodianId,
) -> Result<(), Failure> {
    let nodes = company.deployment()?.operator(home)?;
    let named = |e: Failure| Failure { what: format!("home {home}: {}", e.what), ..e };
    require_unneeded(&nodes, custodian).await.map_err(named)
}

/// Lists the custodians that `charter` removes, if another home than `company` may have written it.
pub(super) fn removed_custodians(company: &Company, charter: &Charter) -> Vec<CustodianId> {
    let concerns =
        |known: &&Charter| known.homes().count() > 1 && known.home(&company.own.id).is_some();
    let members = company.accepted.charter.iter().filter(concerns).flat_map(|c| c.members.values());
    let removed = members.filter(|member| !charter.members.contains_key(&member.id));
    removed.filter_map(Descriptor::custodian).collect()
}
