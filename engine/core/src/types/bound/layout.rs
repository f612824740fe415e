//! Describes the encoding of types in words, for the specification of messages.

use super::measure::{Form, Shape};
use serde::de::DeserializeOwned;

/// The definitions of the structures and enums that some types consist of.
#[derive(Default)]
pub struct Layouts(Vec<(&'static str, String)>);

impl Layouts {
    /// Adds the definitions for `T`. Returns invented values, in which each variant occurs.
    ///
    /// # Panics
    /// Like [`largest_encoding`](super::largest_encoding). Call this only in tests.
    pub fn add<T: DeserializeOwned>(&mut self) -> Vec<T> {
        let (shape, examples) = Shape::of::<T>(true);
        self.describe(&shape);
        examples
    }

    /// Returns all definitions, sorted by name.
    pub fn text(&self) -> String {
        let define = |index: usize| format!("{}{}\n", self.name_of(index), self.0[index].1);
        let mut all: Vec<String> = (0..self.0.len()).map(define).collect();
        all.sort();
        all.join("\n")
    }

    /// A generic type has a definition for each use, and all but the first have a suffix.
    fn name_of(&self, index: usize) -> String {
        let name = self.0[index].0;
        match self.0[..index].iter().filter(|(other, _)| *other == name).count() {
            0 => name.to_owned(),
            earlier => format!("{name}_{}", earlier + 1),
        }
    }

    fn define(&mut self, name: &'static str, body: String) -> String {
        let definition = (name, body);
        let index = self.0.iter().position(|known| *known == definition).unwrap_or(self.0.len());
        if index == self.0.len() {
            self.0.push(definition);
        }
        self.name_of(index)
    }

    fn describe(&mut self, shape: &Shape) -> String {
        let parts: Vec<String> = shape.parts.iter().map(|part| self.describe(part)).collect();
        let named = shape.parts.iter().zip(&parts).map(|(part, text)| match text.as_str() {
            "nothing" => part.name.clone(),
            _ => format!("{}: {text}", part.name),
        });
        // An alias has no value of its own.
        let fields = named.clone().zip(&parts).filter(|(_, text)| !text.is_empty());
        let fields: Vec<String> = fields.map(|(field, _)| field).collect();
        let limit = shape.repeats.filter(|_| shape.unbounded.is_none());
        let limit = limit.map(|max| format!("up to {max} ")).unwrap_or_default();
        match &shape.form {
            Form::Unseen => String::new(),
            Form::Plain(text) => text.clone(),
            Form::Optional => format!("optional {}", parts[0]),
            Form::List => format!("list of {limit}[{}]", parts[0]),
            Form::Map => format!("map of {limit}[{} => {}]", parts[0], parts[1]),
            Form::Tuple if parts.iter().all(|part| part == "u8") => {
                format!("{} bytes alone", parts.len())
            }
            Form::Tuple => format!("({})", parts.join(", ")),
            Form::Struct("") => format!("{{ {} }}", fields.join(", ")),
            Form::Struct(name) => self.define(name, format!("\n  {}", fields.join("\n  "))),
            Form::Enum(name) => {
                let mut words = shape.numbering.as_deref().unwrap_or("plain").split(' ');
                let kind = words.next().unwrap_or_default();
                let mut variants: Vec<(usize, String)> = Vec::new();
                for (position, text) in named.enumerate() {
                    let number = words.next().and_then(|number| number.parse().ok());
                    variants.push((number.unwrap_or(position), text));
                }
                variants.sort();
                let lines: Vec<_> =
                    variants.iter().map(|(n, text)| format!("{n} {text}")).collect();
                self.define(name, format!(" ({kind} variants)\n  {}", lines.join("\n  ")))
            }
        }
    }
}
