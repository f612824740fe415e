//! Names to show beside ids.

use crate::examine::Audit;
use crate::words::short;
use std::collections::BTreeMap;
use std::fmt::Display;

/// The shortest prefix that selects an id.
const PREFIX_CHARS_MIN: usize = 8;

fn is_id(text: &str) -> bool {
    text.len() >= PREFIX_CHARS_MIN && text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Names by id. Logs name officers, auditors and orders, but neither accounts nor chats.
#[derive(Clone, Debug, Default)]
pub struct Labels(BTreeMap<String, String>);

impl Labels {
    /// Parses lines of the form `ID,NAME`. The first line may be a header.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut out = Self::default();
        let unquoted = |cell: &str| cell.trim().trim_matches('"').replace("\"\"", "\"");
        for (n, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            match line.split_once([',', ';']).map(|(id, name)| (unquoted(id), unquoted(name))) {
                Some((id, name)) if is_id(&id) && id.len() == 64 => {
                    out.add(&id.to_lowercase(), &name)
                }
                _ if n == 0 || line.trim().is_empty() => {}
                _ => {
                    return Err(format!(
                        "line {} is not ID,NAME with an id of 64 characters",
                        n + 1
                    ));
                }
            }
        }
        Ok(out)
    }

    /// Adds a name, unless the id has one.
    pub fn add(&mut self, id: &impl Display, name: &str) {
        self.0.entry(id.to_string()).or_insert_with(|| name.replace(char::is_control, " "));
    }

    /// Adds the names of officers, auditors and orders.
    pub fn with_audit(mut self, audit: &Audit) -> Self {
        for log in audit.logs.values() {
            log.officers.iter().for_each(|(id, name)| self.add(id, name));
            log.auditors.iter().for_each(|(id, name)| self.add(id, name));
        }
        for order in &audit.orders {
            self.add(&order.order, &format!("{}, {}", order.issuer, order.legal_basis));
        }
        self
    }

    pub fn get(&self, id: &impl Display) -> Option<&str> {
        self.0.get(&id.to_string()).map(String::as_str)
    }

    /// Formats an id as `Ada (3f2a9c01b7e4)`, or as `3f2a9c01b7e4` if it has no name.
    pub fn label(&self, id: &impl Display) -> String {
        self.get(id).map_or_else(|| short(id), |name| format!("{name} ({})", short(id)))
    }

    /// Turns a name, an id or the beginning of an id into a prefix of the id.
    pub fn resolve(&self, text: &str) -> Result<String, String> {
        let wanted = text.to_lowercase();
        let mut ids = self.0.iter().filter(|(_, name)| name.to_lowercase() == wanted);
        match (ids.next(), ids.next()) {
            (Some((id, _)), None) => Ok(id.clone()),
            (Some((a, _)), Some((b, _))) => {
                Err(format!("\"{text}\" names both {} and {}", short(a), short(b)))
            }
            _ if is_id(text) => Ok(wanted),
            _ => Err(format!(
                "\"{text}\" is neither a known name nor at least {PREFIX_CHARS_MIN} characters of an id"
            )),
        }
    }
}
