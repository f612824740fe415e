//! Generates the tables of docs/operations/settings.md, and checks that they are current.
//!
//! Names, types and meanings come from the structs. A node's defaults and ranges come from its
//! parser, which is given each example without the setting, and with a value that is too large.

use crate::generated::check_page;
use crate::page;
use quorate_deployment::config::{Config, ConfigError, example_custodian, example_home};
use serde_json::{Value, json};
use std::path::Path;

const NODE_FILE: &str = "config.toml";
/// Each file, with the source and the name of its struct.
const FILES: [(&str, &str, &str); 4] = [
    (NODE_FILE, "node/deployment/src/config/mod.rs", "Config"),
    ("client.toml", "cli/client/src/deployment.rs", "ClientFile"),
    ("sign-in.toml", "cli/signin/src/settings.rs", "Settings"),
    ("topology.toml", "node/deployment/src/topology.rs", "File"),
];

/// A line of code, with the doc comment and the attributes above it.
#[derive(Default)]
struct Item<'a> {
    code: &'a str,
    doc: String,
    attributes: String,
}

/// Returns the doc comment and the members of a type such as `struct Config`.
fn declaration<'a>(source: &'a str, name: &str) -> Option<(String, Vec<Item<'a>>)> {
    let (mut items, mut next) = (Vec::new(), Item::default());
    for line in source.lines().map(str::trim) {
        if let Some(doc) = line.strip_prefix("///") {
            next.doc += doc;
        } else if line.starts_with("#[") {
            next.attributes += line;
        } else {
            next.code = line.trim_start_matches("pub ").trim_end_matches(',');
            items.push(std::mem::take(&mut next));
        }
    }
    let mut items = items.into_iter().skip_while(|item| item.code != format!("{name} {{"));
    Some((items.next()?.doc, items.take_while(|item| item.code != "}").collect()))
}

fn inside<'a>(wrapper: &str, rust_type: &'a str) -> Option<&'a str> {
    rust_type.strip_prefix(wrapper)?.strip_suffix('>')
}

fn describe_type(rust_type: &str) -> &'static str {
    match rust_type {
        "u16" | "u32" | "u64" | "usize" | "NodeId" => "number",
        "bool" => "`true` or `false`",
        "String" | "DeploymentId" | "AccountId" => "text",
        "SlotKind" => "a [kind of slot](keys.md#choose-the-kinds-of-slot)",
        "PathBuf" => "path",
        "SocketAddr" => "`IP:PORT`",
        "Vec<String>" | "Vec<ProxyRange>" | "Vec<quorate_core::types::AccountId>" => {
            "list of texts"
        }
        "toml::Table" | "BTreeMap<String, Vec<String>>" => "table",
        other => panic!("describe the type {other} here"),
    }
}

fn kebab_case(variant: &str) -> String {
    let letter = |c: char| if c.is_uppercase() { format!("-{c}") } else { c.into() };
    String::from_iter(variant.chars().map(letter))[1..].to_lowercase()
}

fn parse(text: &str) -> Result<Value, ConfigError> {
    Config::parse(text, Path::new(""), Path::new("")).map(|config| json!(config))
}

/// Changes or removes a setting in the first example that has it, and parses the result.
fn probe(table: &str, key: &str, value: Option<u32>) -> Option<Result<Value, ConfigError>> {
    [example_custodian(), example_home()].into_iter().find_map(|example| {
        let mut config = parse(example).unwrap();
        let settings = config.pointer_mut(table)?.as_object_mut()?;
        settings.remove(key)?;
        settings.extend(value.map(|value| (key.to_owned(), json!(value))));
        Some(parse(&toml::to_string(&config).unwrap()))
    })
}

fn default_of(table: &str, key: &str) -> Option<String> {
    let Ok(config) = probe(table, key, None)? else { return Some("required".into()) };
    Some(format!("`{}`", config.pointer(table)?.get(key)?))
}

fn range_of(table: &str, key: &str) -> Option<String> {
    [u32::MAX, 0].into_iter().find_map(|value| match probe(table, key, Some(value))? {
        Err(ConfigError::Invalid { problems, .. }) => {
            problems.iter().find_map(|p| Some(p.advice.strip_prefix("choose ")?.to_owned()))
        }
        _ => None,
    })
}

/// Renders the struct at the JSON pointer `table`, followed by the structs in its fields.
fn render(file: &str, source: &str, fields: Vec<Item>, table: &str) -> String {
    let mut rows = String::from("\n| setting | value | default | meaning |\n|---|---|---|---|\n");
    let mut sections = String::new();
    for Item { code, mut doc, attributes } in fields {
        assert!(!attributes.contains("flatten"), "{code}");
        if attributes.contains("(skip)") {
            continue;
        }
        let (key, declared) = code.split_once(": ").expect("one field on each line");
        let renamed =
            attributes.split_once("rename = \"").and_then(|(_, rest)| rest.split_once('"'));
        let key = renamed.map_or(key, |(name, _)| name);
        let rust_type = inside("Option<", declared).unwrap_or(declared);
        let has_default = attributes.contains("default") || doc.contains(" Default: ");
        let is_optional = rust_type != declared || has_default;
        let (list, map) = (inside("Vec<", rust_type), inside("BTreeMap<String, ", rust_type));
        let nested = format!("struct {}", list.or(map).unwrap_or(rust_type));
        if let Some((about, fields)) = declaration(source, &nested) {
            let table = format!("{table}/{key}");
            let name = table[1..].replace('/', ".") + map.map_or("", |_| ".NAME");
            let name = if list.is_some() { format!("[{name}]") } else { name };
            let need = if is_optional { "Optional." } else { "Required." };
            sections += &format!("\n### `[{name}]`\n\n{need}{doc}{about}\n");
            sections += &render(file, source, fields, &table);
            continue;
        }
        assert!(!doc.is_empty(), "{file}: give the setting {table}/{key} a doc comment");
        let mut value = match declaration(source, &format!("enum {rust_type}")) {
            Some((_, variants)) => {
                doc.extend(
                    variants.iter().map(|v| format!("<br>`{}`:{}", kebab_case(v.code), v.doc)),
                );
                "text".to_owned()
            }
            None => describe_type(rust_type).to_owned(),
        };
        let mut default = String::from(match is_optional {
            true => "optional",
            false if attributes.contains("Not::not") => "`false`",
            false => "required",
        });
        if file == NODE_FILE {
            value = range_of(table, key).unwrap_or(value);
            default = default_of(table, key).unwrap_or(default);
        }
        rows += &format!("| `{key}` | {value} | {default} |{doc} |\n");
    }
    rows + &sections
}

fn render_file(file: &str, source: &str, name: &str) -> String {
    let (_, fields) = declaration(source, &format!("struct {name}")).unwrap();
    format!("\n## `{file}`\n{}", render(file, source, fields, ""))
}

#[test]
fn the_reference_of_settings_is_current() {
    let tables = FILES.map(|(file, path, name)| render_file(file, &page(path), name)).concat();
    assert!(tables.contains("| `shards` | 1 to 64 | `1` |"), "{tables}");
    check_page("docs/operations/settings.md", "settings", &tables);
}

#[test]
#[should_panic(expected = "give the setting /inner/new a doc comment")]
fn a_setting_without_a_description_is_refused() {
    render_file("a.toml", "struct A {\ninner: Option<B>,\n}\nstruct B {\nnew: u64,\n}", "A");
}
