//! Checks that documents, dependencies and labels agree with the code.

#[path = "project/api.rs"]
mod api;
#[path = "project/findings.rs"]
mod findings;
#[path = "project/generated.rs"]
mod generated;
#[path = "project/metrics.rs"]
mod metrics;
#[path = "project/peer.rs"]
mod peer;
#[path = "project/routes.rs"]
mod routes;
#[path = "project/settings.rs"]
mod settings;
#[path = "project/trusted_core.rs"]
mod trusted_core;

use quorate_core::crypto::labels;
use quorate_tests::source::{files, read, root};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Returns the sources of every crate. Fails on too few, to detect moved folders.
fn sources() -> Vec<(PathBuf, String)> {
    let folders = ["engine", "node", "cli", "jepsen", "tests"];
    let all: Vec<_> =
        folders.iter().flat_map(|d| files(d, &["rs"])).map(|p| (p.clone(), read(&p))).collect();
    assert!(all.len() > 300, "found only {} sources", all.len());
    all
}

fn page(path: &str) -> String {
    read(Path::new(path))
}

fn cargo(args: &[&str]) -> String {
    let output =
        std::process::Command::new(env!("CARGO")).args(args).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn none<T: std::fmt::Debug>(bad: impl IntoIterator<Item = T>) {
    let bad: Vec<_> = bad.into_iter().collect();
    assert!(bad.is_empty(), "{bad:#?}");
}

/// Lists each workspace crate's dependencies, excluding dev-dependencies.
fn dependencies() -> Vec<(String, PathBuf, Vec<String>)> {
    let metadata = cargo(&["metadata", "--offline", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let text = |v: &Value| v.as_str().unwrap().to_owned();
    let packages = metadata["packages"].as_array().unwrap().iter();
    packages
        .map(|p| {
            let all = p["dependencies"].as_array().unwrap().iter();
            let used = all
                .filter(|d| d["kind"] != "dev" && d["target"] != "cfg(any())")
                .map(|d| text(&d["name"]))
                .collect();
            (text(&p["name"]), text(&p["manifest_path"]).into(), used)
        })
        .collect()
}

/// The engine does no I/O, so it must not link any I/O library.
#[test]
fn the_engine_links_no_runtime_store_or_network() {
    let all = dependencies();
    let engine = root().join("engine");
    let (engine, others): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|(_, p, _)| p.starts_with(&engine));
    assert!(engine.len() > 5 && others.len() > 5);
    let does_io = |name: &str| {
        others.iter().any(|(other, ..)| other == name)
            || [
                "tokio",
                "tokio-util",
                "futures",
                "openraft",
                "redb",
                "axum",
                "hyper",
                "rustls",
                "libc",
                "rand",
                "getrandom",
                "fail",
                "metrics",
                "tracing",
                "tempfile",
            ]
            .contains(&name)
    };
    none(engine.iter().flat_map(|(crate_, _, used)| {
        used.iter().filter(|d| does_io(d)).map(move |d| format!("{crate_} depends on {d}"))
    }));
}

/// Lists the crates that cargo compiles for `selection`, each with its features.
fn compiled_crates(selection: &[&str]) -> BTreeSet<String> {
    let tree = ["tree", "--offline", "--prefix", "none", "--format", "{p} {f}"];
    let output = cargo(&[&tree, selection].concat());
    output.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Names the crates that `cargo tree` reaches, also through others, without dev-dependencies.
fn reached_crates(selection: &[&str]) -> BTreeSet<String> {
    let crates = compiled_crates(&[selection, &["--edges", "no-dev"]].concat());
    crates.iter().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

/// The harness is a black-box test: wrong server code must not judge its own result.
#[test]
fn the_harness_and_the_sdk_link_no_server_code() {
    let allowed =
        ["core", "log", "authz", "protocol", "signin", "platform", "deployment", "client"];
    let of_servers = ["fail", "metrics", "metrics-exporter-prometheus", "openraft", "redb", "sled"];
    let forbidden = |package: &str| {
        let mut linked = reached_crates(&["-p", package]);
        assert!(linked.remove(package));
        linked.retain(|name| match name.strip_prefix("quorate") {
            Some(ours) => !allowed.contains(&ours.trim_start_matches('-')),
            None => of_servers.contains(&name.as_str()),
        });
        linked
    };
    none(forbidden("quorate-client"));
    none(forbidden("quorate-jepsen"));

    // The program `quorate` links these only through other crates.
    let found = forbidden("quorate");
    none(of_servers.into_iter().chain(["quorate-custody"]).filter(|name| !found.contains(*name)));
}

/// If this fails, move the names that the new dependent needs to a crate below the large one.
#[test]
fn an_edit_to_a_large_crate_rebuilds_only_the_crates_that_run_it() {
    // The lists must match exactly, and `quorate` reaches the first crate only through others.
    let embedders = ["quorate", "quorate-simulation", "quorate-tests"];
    for (large, dependents) in [
        ("quorate-custody", &["quorate-custodian-node", "quorate-node"][..]),
        ("quorate-home", &["quorate-home-node", "quorate-node"]),
        ("quorate-raft", &["quorate-custodian-node", "quorate-home-node", "quorate-node"]),
        ("quorate-review", &["quorate-audit"]),
    ] {
        let expected = [&[large], dependents, &embedders].concat();
        let expected = BTreeSet::from_iter(expected.into_iter().map(str::to_owned));
        assert_eq!(reached_crates(&["--workspace", "--invert", large]), expected, "{large}");
    }
}

/// If this fails, add the new dependency to `tests/features/Cargo.toml`.
#[test]
fn a_package_alone_gets_the_same_features_as_in_the_workspace() {
    let workspace = compiled_crates(&["--workspace"]);
    for (package, ..) in dependencies() {
        none(compiled_crates(&["-p", &package, "--edges", "no-dev"]).difference(&workspace));
    }
}

/// Scanners of lock files and `cargo vendor` would otherwise see the dependencies of the servers.
#[test]
fn a_program_that_uses_the_sdk_locks_no_crate_of_the_servers() {
    let dir = tempfile::tempdir().unwrap();
    let manifest = dir.path().join("Cargo.toml");
    let sdk = root().join("cli/client");
    let text = format!(
        "[package]\nname = 'app'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n\
         [dependencies]\nquorate-client = {{ path = {sdk:?} }}\n[workspace]\n"
    );
    std::fs::write(&manifest, text).unwrap();
    // With our lock file, cargo needs no newer index. It removes the crates that are not used.
    std::fs::copy(root().join("Cargo.lock"), dir.path().join("Cargo.lock")).unwrap();
    cargo(&["update", "--offline", "--workspace", "--manifest-path", manifest.to_str().unwrap()]);
    let lock = std::fs::read_to_string(dir.path().join("Cargo.lock")).unwrap();
    let has = |name: &&str| lock.contains(&format!("name = \"{name}\""));
    assert!(has(&"quorate-client") && has(&"rustls"), "{lock}");
    none(["sled", "shamir", "openraft", "redb", "cryptoki", "proptest"].into_iter().filter(has));
}

#[test]
fn quorate_links_raft_and_databases_only_with_the_feature_embedded() {
    let servers = |features: &str| {
        let crates = compiled_crates(&["-p", "quorate", "--edges", "no-dev", features]);
        ["openraft ", "redb ", "sled "].map(|name| crates.iter().any(|c| c.starts_with(name)))
    };
    assert_eq!(servers("--features=embedded"), [true; 3]);
    assert_eq!(servers("--no-default-features"), [false; 3]);
}

#[test]
fn every_dependency_has_its_reasons() {
    let manifest: toml::Table = page("Cargo.toml").parse().unwrap();
    let all = manifest["workspace"]["dependencies"].as_table().unwrap();
    let text = page("docs/dependencies.md");
    let others = all.keys().filter(|name| !name.starts_with("quorate-"));
    none(others.filter(|name| !text.contains(&format!("`{name}`"))));
}

#[test]
fn every_npm_package_has_its_reasons() {
    let lock: Value = serde_json::from_str(&page("package-lock.json")).unwrap();
    let all = lock["packages"].as_object().unwrap().iter();
    let ours = all.filter(|(folder, _)| !folder.contains("node_modules"));
    let lists = ours.flat_map(|(_, ours)| [&ours["dependencies"], &ours["devDependencies"]]);
    let names: Vec<_> = lists.filter_map(Value::as_object).flat_map(|list| list.keys()).collect();
    assert!(names.len() > 5, "{names:?}");
    let text = page("docs/dependencies.md");
    let others = names.into_iter().filter(|name| !name.starts_with("@quorate/"));
    none(others.filter(|name| !text.contains(&format!("`{name}`"))));
}

#[test]
fn the_help_texts_name_exactly_the_metrics_of_nodes() {
    let mut used = BTreeSet::new();
    for path in files("node", &["rs"]).iter().filter(|p| !p.to_string_lossy().contains("tests")) {
        let is_metric = |text: &&str| {
            (text.starts_with("quorate_") || text.starts_with("process_"))
                && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        used.extend(read(path).split('"').filter(is_metric).map(str::to_owned));
    }
    let described = quorate_net::metrics::help().map(|(name, _)| name.to_owned()).collect();
    none(used.symmetric_difference(&described));
}

#[test]
fn every_setting_is_read_by_somebody() {
    let text = page("node/deployment/src/config/mod.rs");
    let fields = text.lines().filter_map(|l| l.strip_prefix("    pub ")?.split_once(": "));
    let settings: Vec<&str> =
        fields.map(|(name, _)| name).filter(|name| !name.contains(' ')).collect();
    assert!(settings.len() > 20, "{settings:?}");
    let all = sources();
    let reads = |text: &str, name: &str| {
        let ends = |rest: &str| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_');
        text.match_indices(&format!(".{name}")).any(|(at, m)| ends(&text[at + m.len()..]))
    };
    let other = |path: &Path| {
        !path.ends_with("config/check.rs") && !path.to_string_lossy().contains("tests")
    };
    let used = |name: &str| all.iter().any(|(path, text)| other(path) && reads(text, name));
    assert!(!used("no_such_setting"));
    none(settings.into_iter().filter(|name| !used(name)));
}

/// Returns the types of the `impl` blocks in `text`, each with its trait, if any.
fn impl_blocks(text: &str) -> impl Iterator<Item = (Option<&str>, &str)> {
    fn name(path: &str) -> &str {
        let path = path.split(['<', ' ']).next().unwrap();
        path.rsplit("::").next().unwrap()
    }
    text.lines().filter_map(|line| {
        let generic = || Some(line.strip_prefix("impl<")?.split_once("> ")?.1);
        let header = line.strip_prefix("impl ").or_else(generic)?;
        Some(match header.split_once(" for ") {
            Some((implemented, of)) => (Some(name(implemented)), name(of)),
            None => (None, name(header)),
        })
    })
}

/// A thread's generator keeps its output, so a dump of a node's memory would reveal destroyed keys.
///
/// `rand::random` remains for ids and nonces, which are no secrets.
#[test]
fn nodes_draw_keys_from_no_generator_in_their_memory() {
    let generators = ["rand::rng(", "ThreadRng", "from_rng("];
    let has_one = |path: &PathBuf| generators.iter().any(|name| read(path).contains(name));
    none(files("node", &["rs"]).into_iter().filter(has_one));
}

/// Whether code, apart from its tests, can open a TCP connection without `quorate_platform`.
fn dials_by_itself(source: &str) -> bool {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let names_stream = |rest: &str| rest.split([';', '(']).next().unwrap().contains("TcpStream");
    let has_raw_stream = code.split("net::").skip(1).any(names_stream);
    let dialers = ["TcpSocket", "HttpConnector::new", "build_http", "socket2", "libc::connect"];
    (has_raw_stream && code.contains("::connect")) || dialers.iter().any(|d| code.contains(d))
}

/// Another way to dial would ignore the proxy, hang at a silent address, and escape the simulation.
#[test]
fn only_the_platform_opens_connections() {
    for bad in [
        "tokio::net::TcpStream::connect(a)",
        "use std::net::{SocketAddr, TcpStream as Tcp}; Tcp::connect_timeout(a, b)",
        "Client::builder(executor).build_http()",
    ] {
        assert!(dials_by_itself(bad), "{bad}");
    }
    let all = ["node", "cli"].into_iter().flat_map(|dir| files(dir, &["rs"]));
    let is_test = |path: &Path| path.iter().any(|part| part == "tests" || part == "tests.rs");
    let found = Vec::from_iter(all.filter(|path| !is_test(path) && dials_by_itself(&read(path))));
    let (own, others): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|path| path.starts_with("node/platform"));
    assert!(own.iter().any(|path| path.ends_with("dial.rs")), "{own:?}");
    none(others);

    let linked = reached_crates(&["-p", "quorate", "-p", "quorate-node"]);
    let clients = ["reqwest", "ureq", "curl", "attohttpc", "minreq", "hyper-rustls", "tonic"];
    none(clients.into_iter().filter(|name| linked.contains(*name)));
}

/// With `Deref`, a call does not show which part it reaches, and a part reaches all below it.
#[test]
fn in_nodes_only_verified_documents_dereference_to_their_contents() {
    let mut found = BTreeSet::new();
    for path in files("node", &["rs"]) {
        let text = read(&path);
        let derefs = impl_blocks(&text).filter(|(implemented, _)| *implemented == Some("Deref"));
        found.extend(derefs.map(|(_, of)| of.to_owned()));
    }
    assert_eq!(Vec::from_iter(found), ["Bundle", "Charter", "Descriptor"]);
}

#[test]
fn each_type_of_the_custodian_has_its_methods_in_one_folder() {
    let mut folders = BTreeMap::<String, BTreeSet<PathBuf>>::new();
    let all = files("node/custodian/src", &["rs"]);
    for path in all.into_iter().filter(|path| !path.starts_with("node/custodian/src/tests")) {
        let (text, folder) = (read(&path), path.parent().unwrap());
        for (_, of) in impl_blocks(&text).filter(|(implemented, _)| implemented.is_none()) {
            folders.entry(of.to_owned()).or_default().insert(folder.to_owned());
        }
    }
    assert!(folders.contains_key("Custodian"));
    none(folders.into_iter().filter(|(_, folders)| folders.len() > 1));
}

/// Expands the tree of a `use` item, such as `a::{b, c::{d, e}}`, into its paths.
fn use_paths(tree: &str) -> Vec<Vec<&str>> {
    let (mut paths, mut path, mut groups) = (Vec::new(), Vec::new(), vec![0]);
    for token in tree.split_inclusive([':', ',', '{', '}', ';']) {
        path.extend(token.trim_end_matches([':', ',', '{', '}', ';']).split_whitespace().next());
        if token.ends_with('{') {
            groups.push(path.len());
        } else if token.ends_with([',', '}', ';']) {
            let shared = *groups.last().unwrap();
            if path.len() > shared {
                paths.push(path.clone());
            }
            if token.ends_with('}') {
                groups.pop();
            }
            path.truncate(*groups.last().unwrap());
        }
    }
    paths
}

/// Returns the modules that reach themselves through `use crate::` and `use super::` lines.
///
/// Imports between a module and its descendants do not count.
fn import_cycles(sources: &[(PathBuf, String)]) -> Vec<PathBuf> {
    let module = |file: &Path| match file.file_stem().unwrap().to_str().unwrap() {
        "mod" | "lib" | "main" => file.parent().unwrap().to_owned(),
        _ => file.with_extension(""),
    };
    let modules: BTreeSet<PathBuf> = sources.iter().map(|(file, _)| module(file)).collect();
    let mut imports = BTreeMap::<PathBuf, BTreeSet<PathBuf>>::new();
    for (file, text) in sources {
        let from = module(file);
        let Some(root) = from.ancestors().find(|dir| dir.ends_with("src")) else { continue };
        let trees =
            text.split("\nuse ").skip(1).filter_map(|rest| rest.split_inclusive(';').next());
        for path in trees.flat_map(use_paths) {
            let mut to = from.clone();
            for name in path {
                match name {
                    "crate" => root.clone_into(&mut to),
                    "super" => assert!(to.pop()),
                    _ if modules.contains(&to.join(name)) => to.push(name),
                    _ => break,
                }
            }
            if !to.starts_with(&from) && !from.starts_with(&to) {
                imports.entry(from.clone()).or_default().insert(to);
            }
        }
    }
    let reaches_itself = |start: &&PathBuf| {
        let (mut reached, mut next) = (BTreeSet::new(), vec![*start]);
        while let Some(from) = next.pop() {
            next.extend(imports.get(from).into_iter().flatten().filter(|to| reached.insert(*to)));
        }
        reached.contains(*start)
    };
    imports.keys().filter(reaches_itself).cloned().collect()
}

/// If this fails, move what the files share into a file that imports none of them.
#[test]
fn files_do_not_import_each_other_in_a_cycle() {
    none(import_cycles(&sources()));

    let example = [
        ("src/a.rs", "\nuse crate::{\n    b::{self, c::{C, D}},\n    d::E,\n};"),
        ("src/b/mod.rs", "\nuse self::c::C;"),
        ("src/b/c.rs", "\nuse super::B;\nuse crate::d as other;"),
        ("src/d.rs", "\nuse super::a::A;"),
    ];
    let cycle = import_cycles(&example.map(|(file, text)| (file.into(), text.into())));
    assert_eq!(cycle, ["src/a", "src/b/c", "src/d"].map(PathBuf::from));
}

/// Rejects machine-specific paths and words. They are split so this file passes.
#[test]
fn nothing_of_one_workplace_is_in_the_project() {
    let words = [["/wo", "rk/"], ["/ro", "ot/.cargo"], ["bash_", "jobs"]].map(|p| p.concat());
    let all =
        files(".", &["rs", "md", "toml", "sh", "json", "txt", "service", "yml", ""]).into_iter();
    let says = |p: &PathBuf| words.iter().any(|w| read(p).contains(w.as_str()));
    none(all.chain(files(".ci", &[])).filter(says));
}

/// Finds label literals: `quorate/…/N`, with an optional trailing NUL.
fn labels_in(text: &str) -> Vec<String> {
    let literals = text.split('"').skip(1).step_by(2);
    let is_label = |l: &&str| {
        l.strip_prefix("quorate/")
            .and_then(|l| l.rsplit_once('/'))
            .is_some_and(|(_, n)| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()))
    };
    literals.map(|l| l.trim_end_matches("\\0")).filter(is_label).map(str::to_owned).collect()
}

/// Two uses of one label would let a signature or key for one purpose serve another.
#[test]
fn labels_are_written_in_one_place() {
    const TABLE: &str = "engine/core/src/crypto/labels.rs";
    assert_eq!(
        labels_in(r#"derive("quorate/x-y/2\0", "quorate/dev", "quorate/peer/")"#),
        ["quorate/x-y/2"]
    );
    let product = |path: &Path| !path.starts_with("jepsen") && !path.starts_with("tests");
    let found: Vec<(PathBuf, String)> = sources()
        .into_iter()
        .filter(|(path, _)| product(path) && path.components().any(|c| c.as_os_str() == "src"))
        .flat_map(|(path, text)| labels_in(&text).into_iter().map(move |l| (path.clone(), l)))
        .collect();
    assert!(found.len() >= labels::ALL.len(), "the search found only {} labels", found.len());
    // These files define their own labels, which must also appear in the table.
    let also = [
        "engine/core/src/policy/canonical.rs",
        "engine/core/src/sharing/commitment.rs",
        "engine/core/src/sharing/reshare.rs",
    ];
    none(found.iter().filter(|(path, label)| {
        let known = labels::ALL.iter().any(|(_, l)| l == label);
        !known || !(path == Path::new(TABLE) || also.iter().any(|p| path == Path::new(p)))
    }));
}

/// Part 1 of `docs/format.md`: labels and test vectors of the cryptography.
fn cryptography() -> String {
    let page = page("docs/format.md");
    let from = page.find("# Part 1").expect("part 1");
    let to = page[from + 1..].find("\n# Part").map_or(page.len(), |n| from + 1 + n);
    page[from..to].to_owned()
}

#[test]
fn the_format_page_names_every_label() {
    let page = cryptography();
    none(labels::ALL.iter().filter(|(_, l)| !page.contains(&format!("`{l}`"))));
}

#[test]
fn the_vectors_of_the_format_page_stand_in_the_tests() {
    let page = cryptography();
    let hex = |w: &&str| w.len() >= 32 && w.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    let vectors: Vec<&str> = page.split(|c: char| !c.is_ascii_alphanumeric()).filter(hex).collect();
    assert!(vectors.len() >= 15, "found only {}", vectors.len());
    let code: String = files("engine", &["rs"]).iter().map(|p| read(p)).collect();
    none(vectors.iter().filter(|v| !code.contains(**v)));
}

/// Finds the names of tests in prose: lower-case names of four words or more, but no finding codes.
fn tests_named_in(text: &str) -> Vec<&str> {
    let is_name = |span: &&str| {
        span.matches('_').count() >= 3
            && span.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'))
            && quorate_review::Code::ALL.iter().all(|code| code.name() != *span)
    };
    text.split('`').skip(1).step_by(2).filter(is_name).collect()
}

/// The attack table names, in backticks, the test that shows each attack failing.
/// The pages for reviewers name the tests of their claims in the same way.
#[test]
fn the_list_of_attacks_names_tests_and_files_that_exist() {
    let attacks = page("docs/testing/attacks.md");
    let rows = attacks.lines().filter(|l| l.starts_with('|'));
    let last = rows.filter_map(|l| l.trim_end_matches('|').rsplit('|').next());
    let mut named: Vec<&str> = last.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(named.len() > 30, "found only {} names", named.len());
    let pages = ["README.md", "docs/threat-model.md", "docs/paper.md", "docs/limits.md"].map(page);
    let claimed: Vec<&str> = pages.iter().flat_map(|text| tests_named_in(text)).collect();
    assert!(claimed.len() > 30, "found only {claimed:?}");
    named.extend(claimed);
    let all = sources();
    let word =
        |s: &str| s.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let functions: BTreeSet<String> =
        all.iter().flat_map(|(_, t)| t.split("fn ").skip(1).map(word)).collect();
    none(named.iter().filter(|n| {
        if n.contains('/') { !root().join(n).exists() } else { !functions.contains(**n) }
    }));
}

#[test]
fn the_threat_model_says_who_authorises_releases() {
    let says = quorate_authz::RELEASE_AUTHORITY;
    assert!(
        page("docs/threat-model.md").contains(says),
        "docs/threat-model.md must quote what status says: {says:?}"
    );
}

/// Targets of Markdown links that lead into the project, as `(file, heading)`.
fn links(text: &str) -> Vec<(&str, &str)> {
    let code_left_out = text.split("```").step_by(2);
    let targets =
        code_left_out.flat_map(|t| t.split("](").skip(1)).filter_map(|rest| rest.split(')').next());
    let own = targets.filter(|t| !t.contains("://") && !t.starts_with("mailto:"));
    own.map(|t| t.split_once('#').unwrap_or((t, ""))).collect()
}

fn slug(heading: &str) -> String {
    let kept = heading.trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

fn has_heading(text: &str, wanted: &str) -> bool {
    text.lines().filter(|l| l.starts_with('#')).any(|l| slug(l.trim_start_matches('#')) == wanted)
}

#[test]
fn links_in_documents_resolve() {
    let broken = |path: &Path, text: &str| -> Vec<String> {
        let resolves = |file: &str, heading: &str| {
            let target =
                if file.is_empty() { path.to_owned() } else { path.parent().unwrap().join(file) };
            let found = root().join(&target).exists();
            found && (heading.is_empty() || has_heading(&read(&target), heading))
        };
        let bad = links(text).into_iter().filter(|(file, heading)| !resolves(file, heading));
        bad.map(|(file, heading)| format!("{}: {file}#{heading}", path.display())).collect()
    };
    let planted = "[a](no-such.md) [b](#nowhere) [c](https://x.y)\n```\n[e](gone)\n```";
    assert_eq!(broken(Path::new("README.md"), planted).len(), 2);
    none(files(".", &["md"]).iter().flat_map(|p| broken(p, &read(p))));
}

/// Returns the links like `[L7](limits.md#keys)` in `text` whose section of `register` lacks the entry.
fn links_to_missing_limits(register: &str, text: &str) -> Vec<String> {
    let has_entry = |heading: &str, number: u32| {
        let mut sections = register.split("\n## ").filter_map(|section| section.split_once('\n'));
        let entry = format!("\n- L{number} (");
        sections.any(|(title, entries)| slug(title) == heading && entries.contains(&entry))
    };
    let missing = text.split("[L").skip(1).filter_map(|rest| {
        let (number, target) = rest.split_once(')')?.0.split_once("](")?;
        let (number, heading) =
            (number.parse().ok()?, target.split_once('#').unwrap_or_default().1);
        (!has_entry(heading, number)).then(|| format!("L{number} in {target}"))
    });
    missing.collect()
}

/// A fixed limit leaves the register, and a link to its section would still resolve.
#[test]
fn links_to_limits_lead_to_the_section_with_their_entry() {
    let example = "\n## A, b\n\n- L1 (low): x\n\n## C\n\n- L12 (low): y\n";
    let planted = "[L1](#a-b) [L12](limits.md#c) [L1](#c) [L2](#a-b) [L12](limits.md) [Log](#c)";
    let found = links_to_missing_limits(example, planted);
    assert_eq!(found, ["L1 in #c", "L2 in #a-b", "L12 in limits.md"]);

    let register = page("docs/limits.md");
    none(files(".", &["md"]).into_iter().filter_map(|path| {
        let missing = links_to_missing_limits(&register, &read(&path));
        (!missing.is_empty()).then_some((path, missing))
    }));
}

#[test]
fn the_npm_packages_have_the_version_of_the_crates() {
    for path in ["cli/typescript/package.json", "cli/web/package.json"] {
        let package: serde_json::Value = serde_json::from_str(&page(path)).unwrap();
        assert_eq!(package["version"], env!("CARGO_PKG_VERSION"), "{path}: run .ci/set-version");
    }
}

#[test]
fn the_readme_has_both_commands() {
    let readme = page("README.md");
    none(["cargo run -- demo", "cargo test --workspace"].iter().filter(|c| !readme.contains(**c)));
}

/// Browsers write the text of other fields to disk, where it outlasts timers and signing out.
#[test]
fn no_text_field_of_the_app_is_saved_by_the_browser() {
    let mut fields = Vec::new();
    for path in files("cli/web/src", &["tsx"]) {
        let text = read(&path).replace("<textarea", "<input");
        let tags = text.split("<input").skip(1).map(|rest| rest.split("/>").next().unwrap());
        let has_text = |tag: &&str| {
            !["file", "radio", "checkbox"]
                .iter()
                .any(|kind| tag.contains(&format!("type=\"{kind}\"")))
        };
        fields.extend(tags.filter(has_text).map(|tag| (path.clone(), tag.to_owned())));
    }
    assert!(fields.len() >= 3, "{fields:?}");
    none(fields.iter().filter(|(_, tag)| !tag.contains("autocomplete=\"off\"")));
}

/// `serde_json::Value` has no depth limit for hostile input: see `deserialize_content`.
#[test]
fn free_form_json_in_messages_is_parsed_with_a_depth_limit() {
    let mut fields = Vec::new();
    for path in ["engine", "cli/client"].iter().flat_map(|dir| files(dir, &["rs"])) {
        let text = read(&path);
        let items = text.split("#[derive(").filter_map(|item| item.split_once(")]"));
        for (_, item) in items.filter(|(traits, _)| traits.contains("Deserialize")) {
            let lines: Vec<_> =
                item.lines().skip(1).take_while(|line| !["", "}"].contains(line)).collect();
            for pair in lines.windows(2).filter(|pair| !pair[1].contains("///")) {
                // An enum's variant can be called `Content`, too.
                let line = pair[1].trim_start();
                let types = line.strip_prefix("Content(").or(line.strip_prefix("Content ="));
                let mut words = types.unwrap_or(line).split(|c: char| !c.is_alphanumeric());
                if words.any(|word| ["Content", "Value"].contains(&word)) {
                    fields.push((path.clone(), pair.concat()));
                }
            }
        }
    }
    assert!(!fields.is_empty(), "the search must find `Message::content`");
    none(fields.iter().filter(|(_, field)| !field.contains("deserialize_with")));
}
