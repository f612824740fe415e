//! The built-in topologies, in the format of `quorate deploy topology`, and node addresses.

use anyhow::{Context, bail, ensure};
use std::fmt::Write as _;
use std::net::Ipv4Addr;

pub const BUILT_IN: &[(&str, &str)] = &[
    ("tiny", "home of three, three custodians of one node each, any 2: six processes"),
    ("small", "home of three, five custodians of one node each, any 3: eight processes"),
    ("clustered", "home of three, custodians of three, one and one, any 2: eight processes"),
    ("wide", "home of three, three custodians of three nodes each, any 2: twelve processes"),
    ("tiny-slow", "like tiny, with longer election timeouts for a slow machine"),
];

/// Small limits, so that even a short run takes snapshots and expires leases.
const OPTIONS: &str = "[options]\nshards = 2\nsnapshot_entries = 200\n";
pub const SHORT_LEASES: &str = "lease_ms_max = 5000\n";

/// Why a deployment with several homes is refused.
pub const ONE_HOME: &str = "the chaos harness can test only one, because its checkers would leave the others out; the simulation tests several (docs/testing.md)";

/// The clients' address at the switch.
pub const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// The jurisdiction and legal entity of each built-in custodian.
const PLACES: [(&str, &str); 5] = [
    ("ch", "Helvetia Keys AG"),
    ("is", "Lyklar ehf."),
    ("sg", "Straits Custody Pte Ltd"),
    ("br", "Chaves do Sul Ltda"),
    ("de", "Treuhand Daten eG"),
];

/// Round trips in milliseconds between data centres, as published by their operators, rounded.
const ROUND_TRIPS_MS: &[(&str, &str, u32)] = &[
    ("ae", "ch", 115),
    ("ae", "is", 150),
    ("ae", "sg", 85),
    ("ae", "br", 260),
    ("ae", "de", 115),
    ("ae", "nl", 120),
    ("ch", "is", 50),
    ("ch", "sg", 160),
    ("ch", "br", 205),
    ("ch", "de", 8),
    ("ch", "nl", 15),
    ("is", "sg", 220),
    ("is", "br", 210),
    ("is", "de", 48),
    ("is", "nl", 45),
    ("sg", "br", 330),
    ("sg", "de", 155),
    ("sg", "nl", 165),
    ("br", "de", 205),
    ("br", "nl", 200),
    ("de", "nl", 8),
];

/// Returns 0 within a jurisdiction, and 100 ms for pairs that are not in the table.
pub fn round_trip_ms(a: &str, b: &str) -> u32 {
    if a == b {
        return 0;
    }
    let known = ROUND_TRIPS_MS.iter().find(|(x, y, _)| (*x, *y) == (a, b) || (*x, *y) == (b, a));
    known.map_or(100, |(_, _, ms)| *ms)
}

fn built_in(threshold: u32, nodes: &[usize]) -> String {
    let mut out = String::from(
        "[home]\nname = \"ae\"\njurisdiction = \"ae\"\nentity = \"Quorate Home FZ-LLC\"\nnodes = 3\n\n",
    );
    let mut members = Vec::new();
    for ((name, entity), nodes) in PLACES.iter().zip(nodes) {
        // Writing to a String cannot fail.
        let _ = write!(
            out,
            "[[custodian]]\nname = \"{name}\"\njurisdiction = \"{name}\"\nentity = \"{entity}\"\nnodes = {nodes}\n\n"
        );
        members.push(format!("\"{name}\""));
    }
    let _ = write!(
        out,
        "[policy.default]\nthreshold = {threshold}\nmembers = [{}]\n\n{OPTIONS}{SHORT_LEASES}",
        members.join(", ")
    );
    out
}

/// Returns the text of a built-in topology or of a file.
pub fn find(name: &str) -> anyhow::Result<String> {
    Ok(match name {
        "tiny" => built_in(2, &[1, 1, 1]),
        "small" => built_in(3, &[1, 1, 1, 1, 1]),
        "clustered" => built_in(2, &[3, 1, 1]),
        "wide" => built_in(2, &[3, 3, 3]),
        "tiny-slow" => find("tiny")? + "slow_elections = true\n",
        file if std::path::Path::new(file).is_file() => std::fs::read_to_string(file)?,
        other => {
            let names: Vec<_> = BUILT_IN.iter().map(|(n, _)| *n).collect();
            bail!("no topology {other:?}: name a file, or one of {}", names.join(", "))
        }
    })
}

/// Gives node N of cluster C the address `10.77.C.N`. The home is cluster 1.
pub fn with_addresses(text: &str) -> anyhow::Result<String> {
    let mut table: toml::Table = text.parse().context("the topology")?;
    let give = |entity: &mut toml::Value, cluster: usize| -> anyhow::Result<()> {
        let entity = entity.as_table_mut().context("an entity must be a table")?;
        ensure!(!entity.contains_key("hosts"), "remove `hosts`: the harness assigns addresses");
        let nodes = entity.get("nodes").and_then(toml::Value::as_integer);
        let nodes = nodes.unwrap_or(3);
        ensure!((1..=9).contains(&nodes), "nodes = {nodes}: must be 1 to 9");
        let host = |n: i64| toml::Value::String(format!("10.77.{cluster}.{n}"));
        entity.insert("hosts".into(), (1..=nodes).map(host).collect::<Vec<_>>().into());
        // Without these, an audit cannot tell whether the companies are independent.
        entity.entry("provider").or_insert(format!("provider-{cluster}").into());
        entity.entry("network").or_insert(format!("as{}", 64_512 + cluster).into());
        Ok(())
    };
    let home = table.get_mut("home").context("the topology has no [home]")?;
    if let Some(all) = home.as_array_mut() {
        ensure!(all.len() == 1, "the topology has {} homes: {ONE_HOME}", all.len());
        *home = all.remove(0);
    }
    give(home, 1)?;
    let custodians = table.get_mut("custodian").and_then(toml::Value::as_array_mut);
    let custodians = custodians.context("the topology has no [[custodian]]")?;
    ensure!(custodians.len() < 200, "too many custodians: {}", custodians.len());
    for (i, custodian) in custodians.iter_mut().enumerate() {
        give(custodian, i + 2)?;
    }
    Ok(toml::to_string(&table)?)
}

/// Lists the nodes of a topology by names such as `ae/1`.
pub fn node_names(text: &str) -> anyhow::Result<Vec<String>> {
    let table: toml::Table = with_addresses(text)?.parse()?;
    let custodians = table.get("custodian").and_then(toml::Value::as_array).into_iter().flatten();
    let mut names = Vec::new();
    for entity in table.get("home").into_iter().chain(custodians) {
        let name = entity.get("name").and_then(toml::Value::as_str).context("a name is missing")?;
        let count = entity.get("hosts").and_then(toml::Value::as_array).map_or(0, Vec::len);
        names.extend((1..=count).map(|id| format!("{name}/{id}")));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_of_every_topology_has_an_address_of_its_own() {
        for (name, _) in BUILT_IN {
            let text = with_addresses(&find(name).unwrap()).unwrap();
            let table: toml::Table = text.parse().unwrap();
            let mut seen = std::collections::BTreeSet::new();
            let custodians = table["custodian"].as_array().unwrap().iter();
            for entity in std::iter::once(&table["home"]).chain(custodians) {
                let hosts = entity["hosts"].as_array().unwrap();
                assert_eq!(hosts.len() as i64, entity["nodes"].as_integer().unwrap());
                for host in hosts {
                    let host: Ipv4Addr = host.as_str().unwrap().parse().unwrap();
                    assert_ne!(host, CLIENTS);
                    assert!(seen.insert(host), "{host} twice in {name}");
                }
            }
        }
    }

    #[test]
    fn mistakes_are_named() {
        assert!(find("medium").unwrap_err().to_string().contains("tiny, small"));
        let e = with_addresses("[home]\nname = \"ae\"\n").unwrap_err();
        assert!(e.to_string().contains("[[custodian]]"), "{e}");
        let listed = find("tiny").unwrap().replace("[home]", "[[home]]");
        assert_eq!(node_names(&listed).unwrap()[0], "ae/1");
        let e = with_addresses(&(listed + "[[home]]\nname = \"us\"\n")).unwrap_err();
        assert!(e.to_string().contains("2 homes"), "{e}");
        let own =
            find("tiny").unwrap().replacen("nodes = 3", "nodes = 1\nhosts = [\"1.2.3.4\"]", 1);
        assert!(with_addresses(&own).unwrap_err().to_string().contains("hosts"));
    }

    #[test]
    fn distances_are_the_same_both_ways() {
        assert_eq!(round_trip_ms("ae", "sg"), round_trip_ms("sg", "ae"));
        assert_eq!(round_trip_ms("ae", "ae"), 0);
        assert_eq!(round_trip_ms("ae", "xx"), 100);
    }
}
