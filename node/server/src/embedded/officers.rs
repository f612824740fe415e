//! Creates the officers of a local deployment, and signs what its custodians need to start.

use quorate_authz::officers::{Action, Keyring};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::policy::load;
use quorate_net::clock::system_clock;
use quorate_net::config::Config;
use quorate_net::layout::Layout;
use quorate_net::pki::approvals::{
    self, FIRST_STATEMENTS_FILE, LOCAL_OFFICERS, LOCAL_OFFICERS_DIR,
};
use quorate_net::pki::files::{self, Access};
use quorate_net::pki::{Descriptor, TrustStore, facts};

/// Writes the officers' keys, and their approval of every entity and policy for each custodian.
///
/// `descriptors` are in the order of `layout.clusters`, followed by the authorities.
pub(super) fn appoint(
    layout: &Layout,
    descriptors: &[Descriptor],
    policy_toml: &str,
) -> Result<(), Box<dyn std::error::Error>> {
    let dir = layout.dir.join(LOCAL_OFFICERS_DIR);
    files::make_dir(&dir)?;
    let mut keys = Vec::new();
    for name in LOCAL_OFFICERS {
        let key = SigningKey::generate(&mut rand::rng());
        let (public, seed) = (hex::encode(key.public()), hex::encode(key.seed().expose()));
        let text =
            serde_json::json!({"owner": "officer", "public": public, "seed": seed}).to_string();
        files::create(&dir.join(format!("{name}.key")), text.as_bytes(), Access::Secret)?;
        keys.push((name.to_owned(), key));
    }
    let home = Config::load(&layout.home().nodes[0].config)?;
    let trust = TrustStore::load(&home.trust.own, &home.trust.dir)?;
    let facts = facts(&trust, trust.own());
    let file = load(policy_toml, &facts)?;
    let mut entities =
        vec![approvals::approve_home(trust.own())?, approvals::approve_custodians(descriptors)];
    let authorities = descriptors.iter().filter_map(Descriptor::authority);
    entities.extend(authorities.map(|record| Action::ApproveAuthority { record }));
    for (cluster, descriptor) in layout.clusters.iter().zip(descriptors) {
        let Some(custodian) = descriptor.custodian() else { continue };
        let policies =
            file.policies.values().filter(|p| p.policy.identities().contains_key(&custodian));
        // Policies come last: a node reports that it is ready once it has one.
        let mut actions = entities.clone();
        actions.extend(policies.map(|p| approvals::approve_policy(&p.policy, &file, &facts)));
        let keyring = Keyring { deployment: layout.deployment, custodian, keys };
        let text = serde_json::to_vec_pretty(&keyring.set_up(actions, system_clock()()))?;
        for node in &cluster.nodes {
            files::create(
                &node.config.with_file_name(FIRST_STATEMENTS_FILE),
                &text,
                Access::Public,
            )?;
        }
        keys = keyring.keys;
    }
    Ok(())
}
