//! Settings from the environment: `QUORATE__LISTEN__HEALTH` overrides `health` in `[listen]`.

use super::{Config, ConfigError};
use quorate_protocol::program::FileHash;
use std::collections::BTreeMap;
use std::path::Path;
use toml::{Table, Value};

/// One underscore would also match `QUORATE_LOG`, and what Kubernetes sets for a service.
const PREFIX: &str = "QUORATE__";
const SEPARATOR: &str = "__";

/// The variables that override a configuration file, by their names without the prefix.
#[derive(Debug, Default)]
pub struct Variables(BTreeMap<String, String>);

impl Variables {
    pub fn of_process() -> Self {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        Self::among(std::env::vars_os().map(|(name, value)| (text(name), text(value))))
    }

    fn among(all: impl IntoIterator<Item = (String, String)>) -> Self {
        let own = all
            .into_iter()
            .filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?.to_owned(), value)));
        Self(own.collect())
    }

    /// Like [`Config::parse`], after setting these variables in `text`.
    pub(super) fn parse_over(
        &self,
        text: &str,
        path: &Path,
        dir: &Path,
    ) -> Result<Config, ConfigError> {
        let table = toml::from_str::<Table>(text).ok().filter(|_| !self.0.is_empty());
        let Some(mut table) = table else { return Config::parse(text, path, dir) };
        let names: Vec<String> = self.0.keys().map(|name| format!("{PREFIX}{name}")).collect();
        let source = format!("{} with {}", path.display(), names.join(", "));
        let refused = |message: String| ConfigError::Parse { path: (&source).into(), message };
        let mut hash = FileHash::default();
        hash.add(text.as_bytes());
        for (name, value) in &self.0 {
            hash.add(format!("{PREFIX}{name}={value}\n").as_bytes());
            let value = value.parse().unwrap_or_else(|_| Value::String(value.clone()));
            set(&mut table, &name.to_ascii_lowercase(), value).ok_or_else(|| {
                refused(format!("{PREFIX}{name} takes a setting for a section; correct its name"))
            })?;
        }
        let merged = toml::to_string(&table).map_err(|e| refused(e.to_string()))?;
        let mut config = Config::parse(&merged, Path::new(&source), dir)?;
        config.file_hash = hash.finish();
        Ok(config)
    }
}

/// Creates missing sections. Returns `None` if one of them is a setting.
fn set(table: &mut Table, name: &str, value: Value) -> Option<()> {
    let Some((section, rest)) = name.split_once(SEPARATOR) else {
        table.insert(name.to_owned(), value);
        return Some(());
    };
    let section = table.entry(section).or_insert(Value::Table(Table::new()));
    set(section.as_table_mut()?, rest, value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::example_home;

    fn parse(variables: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let all = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        Variables::among(all).parse_over(example_home(), Path::new("c.toml"), Path::new("/node"))
    }

    #[test]
    fn variables_override_the_file_and_count_for_its_hash() {
        let config = parse(&[
            ("QUORATE__LISTEN__HEALTH", "0.0.0.0:9"),
            ("QUORATE__DATA_DIR", "other"),
            ("QUORATE__LIMITS__UPLOADS_MAX", "3"),
            ("QUORATE__HOME__PUNCH_HOLES", "false"),
            ("QUORATE__WEB__ORIGINS", r#"["https://app.example"]"#),
        ])
        .unwrap();
        assert_eq!(config.listen.health.to_string(), "0.0.0.0:9");
        assert_eq!(config.data_dir, Path::new("/node/other"));
        assert_eq!((config.limits.uploads_max, config.punches_holes()), (3, false));
        assert_eq!(config.web.unwrap().origins, ["https://app.example"]);

        let hash_of = |text: &str| {
            let mut hash = FileHash::default();
            hash.add(text.as_bytes());
            hash.finish()
        };
        let unrelated = parse(&[("QUORATE_LOG", "debug")]).unwrap();
        assert_eq!(unrelated.file_hash, hash_of(example_home()));
        let changed = parse(&[("QUORATE__DATA_DIR", "other")]).unwrap();
        let text = format!("{}QUORATE__DATA_DIR=other\n", example_home());
        assert_eq!(changed.file_hash, hash_of(&text));
    }

    #[test]
    fn a_wrong_variable_is_refused_by_name() {
        for (name, value) in [
            ("QUORATE__LIMITS__UPLOAD_MAX", "3"),
            ("QUORATE__LIMITS__UPLOADS_MAX", "many"),
            ("QUORATE__LIMITS__UPLOADS_MAX", "0"),
            ("QUORATE__NODE__ID", "1"),
        ] {
            let error = parse(&[(name, value)]).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
        }
    }
}
