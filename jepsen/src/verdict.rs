//! The result of a run: true, false or unknown.
//!
//! The worst verdict wins, as in Jepsen's `checker/merge-valid`. A failure of the harness is not a
//! verdict, and has its own exit code.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub const EXIT_HARNESS_FAILED: u8 = 3;

/// Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    True,
    Unknown,
    False,
}

impl Verdict {
    /// Returns the worst verdict, or `Unknown` if there are none.
    pub fn merge(all: impl IntoIterator<Item = Verdict>) -> Verdict {
        all.into_iter().max().unwrap_or(Verdict::Unknown)
    }

    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::True => 0,
            Verdict::False => 1,
            Verdict::Unknown => 2,
        }
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Verdict::True => "true",
            Verdict::Unknown => "unknown",
            Verdict::False => "false",
        })
    }
}

/// `true`, `false`, or `"unknown"`, as in Jepsen's `results.edn`.
impl Serialize for Verdict {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        match self {
            Verdict::True => s.serialize_bool(true),
            Verdict::False => s.serialize_bool(false),
            Verdict::Unknown => s.serialize_str("unknown"),
        }
    }
}

impl<'de> Deserialize<'de> for Verdict {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        match serde_json::Value::deserialize(d)? {
            serde_json::Value::Bool(true) => Ok(Verdict::True),
            serde_json::Value::Bool(false) => Ok(Verdict::False),
            serde_json::Value::String(s) if s == "unknown" => Ok(Verdict::Unknown),
            other => Err(serde::de::Error::custom(format!(
                "a verdict must be true, false or \"unknown\", not {other}"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{False, True, Unknown};
    use super::*;

    #[test]
    fn merging_is_worst_first_and_nothing_is_unknown() {
        assert_eq!(Verdict::merge([True, Unknown, False, True]), False);
        assert_eq!(Verdict::merge([True, Unknown]), Unknown);
        assert_eq!(Verdict::merge([True, True]), True);
        assert_eq!(Verdict::merge([]), Unknown);
    }

    #[test]
    fn exit_codes_tell_the_four_cases_apart() {
        assert_eq!([True, False, Unknown].map(Verdict::exit_code), [0, 1, 2]);
        assert_eq!(EXIT_HARNESS_FAILED, 3);
    }

    #[test]
    fn json_is_a_boolean_or_unknown() {
        for (verdict, text) in [(True, "true"), (False, "false"), (Unknown, "\"unknown\"")] {
            assert_eq!(serde_json::to_string(&verdict).unwrap(), text);
            assert_eq!(serde_json::from_str::<Verdict>(text).unwrap(), verdict);
        }
        for bad in ["null", "1", "\"True\"", "\"\""] {
            assert!(serde_json::from_str::<Verdict>(bad).is_err(), "{bad}");
        }
    }
}
