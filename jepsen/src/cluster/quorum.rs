//! Evaluates the topology's policy.

use anyhow::{Context, bail};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Quorum {
    One(String),
    Of(usize, Vec<Quorum>),
}

impl Quorum {
    /// Parses `[policy.default]`.
    pub fn of_topology(text: &str) -> anyhow::Result<Self> {
        let table: toml::Table = text.parse().context("the topology")?;
        let policy = table.get("policy").and_then(|p| p.get("default"));
        gate(policy.context("the topology has no [policy.default]")?)
    }

    pub fn custodians(&self) -> BTreeSet<&str> {
        match self {
            Self::One(name) => BTreeSet::from([name.as_str()]),
            Self::Of(_, parts) => parts.iter().flat_map(Self::custodians).collect(),
        }
    }

    pub fn satisfied(&self, by: &BTreeSet<&str>) -> bool {
        match self {
            Self::One(name) => by.contains(name.as_str()),
            Self::Of(threshold, parts) => {
                parts.iter().filter(|p| p.satisfied(by)).count() >= *threshold
            }
        }
    }

    /// Whether `by` is a blocking set.
    pub fn blocked(&self, by: &BTreeSet<&str>) -> bool {
        let rest = self.custodians().difference(by).copied().collect();
        !self.satisfied(&rest)
    }
}

fn gate(of: &toml::Value) -> anyhow::Result<Quorum> {
    let threshold = of.get("threshold").and_then(toml::Value::as_integer);
    let threshold = usize::try_from(threshold.context("the policy has no threshold")?)?;
    let members = of.get("members").and_then(toml::Value::as_array);
    let part = |member: &toml::Value| match member {
        toml::Value::String(name) => Ok(Quorum::One(name.clone())),
        toml::Value::Table(_) => gate(member),
        other => bail!("{other} is not a valid policy member"),
    };
    let members = members.context("the policy has no members")?.iter().map(part);
    Ok(Quorum::Of(threshold, members.collect::<anyhow::Result<_>>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_policy_is_satisfied_and_blocked_by_the_right_sets() {
        let text = "[policy.default]\nthreshold = 2\nmembers = [\"ch\", \"is\", { bloc = \"eu\", threshold = 1, members = [\"de\", \"nl\"] }]\n";
        let quorum = Quorum::of_topology(text).unwrap();
        let set = |names: &[&'static str]| names.iter().copied().collect::<BTreeSet<_>>();
        for (names, satisfied, blocked) in [
            (&["ch"][..], false, false),
            (&["ch", "is"], true, true),
            (&["de", "nl"], false, false),
            (&["ch", "nl"], true, false),
            (&["ch", "de", "nl"], true, true),
        ] {
            let found = (quorum.satisfied(&set(names)), quorum.blocked(&set(names)));
            assert_eq!(found, (satisfied, blocked), "{names:?}");
        }
        assert!(Quorum::of_topology("[home]\n").is_err());
        for (name, _) in super::super::topology::BUILT_IN {
            let text = super::super::topology::find(name).unwrap();
            assert!(Quorum::of_topology(&text).is_ok(), "{name}");
        }
    }
}
