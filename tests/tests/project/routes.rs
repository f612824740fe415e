//! Generates the tables of docs/operations/routes.md, and checks that they have every route.
//!
//! The texts come from the client plane's OpenAPI document, and from the operations of the other
//! planes. `routes.txt` describes the remaining routes, which have no text in the code.

use crate::generated::check_page;
use crate::{none, page};
use quorate_protocol::api::planes::{self, Register};
use quorate_protocol::operation::Operation;
use serde_json::Value;
use std::collections::BTreeSet;

/// The key and the heading of each table. A key begins with the name of its plane.
const TABLES: [(&str, &str); 9] = [
    ("client", "Client plane"),
    ("operator/cluster", "Operator plane of every node"),
    ("operator/home", "Operator plane of a home"),
    ("operator/custodian", "Operator plane of a custodian"),
    ("registry", "Registry plane"),
    ("audit", "Audit plane"),
    ("health", "Health listener"),
    ("sign-in", "Sign-in service"),
    ("sign-in/metrics", "Metrics address of a sign-in service"),
];

/// One row of the page. Rows are sorted by these fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    table: String,
    path: String,
    method: String,
    caller: String,
    purpose: String,
}

fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Returns the role that an operation of the operator plane needs, by the name of its type.
fn role_of(type_name: &str) -> String {
    let entry = format!("::{},", type_name.rsplit("::").next().unwrap());
    let source = page("node/http/src/roles.rs");
    let (_, roles) = source.split_once("\nroles! {").unwrap();
    let block = roles.split('}').find(|block| block.contains(&entry)).expect(type_name);
    let (role, _) = block.split_once('{').unwrap();
    format!("`{}`", role.trim().to_lowercase())
}

/// Collects the operations of one plane.
struct Collector {
    plane: &'static str,
    routes: Vec<Route>,
}

impl Collector {
    fn new(plane: &'static str) -> Self {
        Self { plane, routes: Vec::new() }
    }
}

impl<O: Operation> Register<O> for Collector {
    fn register(mut self) -> Self {
        let about = O::DESCRIPTION;
        let (table, caller) = match self.plane {
            "operator" => (format!("operator/{}", about.tag), role_of(std::any::type_name::<O>())),
            "registry" => (self.plane.to_owned(), "an identity authority".to_owned()),
            _ => (self.plane.to_owned(), "anybody".to_owned()),
        };
        let (path, method) = (O::PATH.to_owned(), O::METHOD.to_string());
        let purpose = one_line(&about.text.join(" "));
        self.routes.push(Route { table, path, method, caller, purpose });
        self
    }
}

fn client_routes() -> Vec<Route> {
    let document = quorate_home_node::client_plane().published_document();
    let document: Value = serde_json::from_str(&document).unwrap();
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let caller = match operation["security"].to_string().as_str() {
                "[]" => "anybody",
                r#"[{"grant":[]}]"# => "grant",
                r#"[{"grant":[]},{"session":[]}]"# => "grant or cookie",
                other => panic!("describe the credentials {other} here"),
            };
            routes.push(Route {
                table: "client".to_owned(),
                path: path.clone(),
                method: method.to_uppercase(),
                caller: caller.to_owned(),
                purpose: one_line(operation["summary"].as_str().unwrap()),
            });
        }
    }
    routes
}

fn all_routes() -> Vec<Route> {
    let mut routes = client_routes();
    routes.extend(planes::operator_operations(Collector::new("operator")).routes);
    routes.extend(planes::registry_operations(Collector::new("registry")).routes);
    routes.extend(planes::audit_operations(Collector::new("audit")).routes);
    for line in include_str!("routes.txt").lines() {
        let cells = Vec::from_iter(line.split(" | ").map(str::to_owned));
        let [table, method, path, caller, purpose] = <[String; 5]>::try_from(cells).unwrap();
        routes.push(Route { table, path, method, caller, purpose });
    }
    routes.sort();
    routes
}

#[test]
fn the_reference_of_routes_is_current() {
    let routes = all_routes();
    let has_table = |route: &Route| TABLES.iter().any(|(key, _)| route.table == *key);
    none(routes.iter().filter(|route| !has_table(route)).map(|route| &route.path));
    let mut tables = String::new();
    for (key, heading) in TABLES {
        tables += &format!("\n## {heading}\n\n| route | caller | purpose |\n|---|---|---|\n");
        for Route { table, path, method, caller, purpose } in &routes {
            if table == key {
                tables += &format!("| `{method} {path}` | {caller} | {purpose} |\n");
            }
        }
    }
    check_page("docs/operations/routes.md", "routes", &tables);
}

/// `planes.txt` has every route that running nodes serve. If this fails, update `routes.txt`.
#[test]
fn the_page_of_routes_has_exactly_the_routes_of_nodes() {
    let mut served = BTreeSet::new();
    for line in page("tests/tests/deployment/planes.txt").lines() {
        let (request, _) = line.split_once(" | ").unwrap();
        let words = Vec::from_iter(request.split(' '));
        // The lines of the peer plane have no method and no path.
        if let [plane, "of", _, method, path] = words[..] {
            served.insert(format!("{plane} {method} {path}"));
        }
    }
    let mut described = BTreeSet::new();
    for Route { table, path, method, .. } in all_routes() {
        let plane = table.split('/').next().unwrap();
        if plane != "sign-in" {
            described.insert(format!("{plane} {method} {path}"));
        }
    }
    none(served.symmetric_difference(&described));
}

/// If this fails, update `routes.txt`.
#[test]
fn the_page_of_routes_has_exactly_the_paths_of_the_sign_in_service() {
    let constants = page("engine/signin/src/api.rs");
    let source = page("cli/signin/src/server.rs") + &page("cli/signin/src/browser.rs");
    let mut served = BTreeSet::new();
    for call in source.split(".route(").skip(1) {
        let argument = call.split(',').next().unwrap().trim();
        let literal = match constants.split_once(&format!("const {argument}: &str = ")) {
            Some((_, value)) => value,
            None => argument,
        };
        served.insert(literal.split('"').nth(1).expect(argument).to_owned());
    }
    let routes = all_routes().into_iter().filter(|route| route.table.starts_with("sign-in"));
    let described = BTreeSet::from_iter(routes.map(|route| route.path));
    none(served.symmetric_difference(&described));
}
