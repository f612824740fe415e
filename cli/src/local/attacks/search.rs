//! Searches the nodes' directories for the plain text of messages.

use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

const NEEDLES_MAX: usize = 400;
/// Shorter texts could occur by chance.
const NEEDLE_BYTES_MIN: usize = 24;

#[derive(Default)]
pub struct SearchResult {
    pub files: u64,
    pub bytes: usize,
    pub hits: usize,
}

/// Picks long texts of an export that occur in it literally, without escapes.
pub fn needles(export: &[u8]) -> Vec<Vec<u8>> {
    let root: Value = serde_json::from_slice(export).unwrap_or_default();
    let (mut todo, mut texts) = (vec![&root], BTreeSet::new());
    while let Some(value) = todo.pop().filter(|_| texts.len() < NEEDLES_MAX) {
        texts.extend(value["text"].as_str().filter(|text| text.len() >= NEEDLE_BYTES_MIN));
        todo.extend(value.as_array().into_iter().flatten());
        todo.extend(value.as_object().into_iter().flat_map(|map| map.values()));
    }
    let texts: Vec<_> = texts.into_iter().map(Vec::from).collect();
    find(export, &texts).into_iter().cloned().collect()
}

/// Returns the needles that occur in `bytes`. They must be sorted.
pub fn find<'a>(bytes: &[u8], needles: &'a [Vec<u8>]) -> BTreeSet<&'a Vec<u8>> {
    // A table of the first two bytes rules out almost every position.
    let mut starts = vec![[false; 256]; 256];
    needles.iter().for_each(|n| starts[n[0] as usize][n[1] as usize] = true);
    let (starts, mut rest, mut found) = (&starts[..], bytes, BTreeSet::new());
    while let [first, tail @ ..] = rest
        && let [second, ..] = tail
    {
        if starts[*first as usize][*second as usize] {
            let smaller = needles[..needles.partition_point(|n| n[..] <= *rest)].iter().rev();
            let similar = smaller.take_while(|n| rest.starts_with(&n[..NEEDLE_BYTES_MIN]));
            found.extend(similar.filter(|n| rest.starts_with(n)));
        }
        rest = tail;
    }
    found
}

/// Searches every file below `dir`, except the user's own folder `client`.
pub fn search(dir: &Path, needles: &[Vec<u8>]) -> std::io::Result<SearchResult> {
    let (mut found, mut todo) = (SearchResult::default(), vec![dir.to_owned()]);
    while let Some(dir) = todo.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.is_dir() && !path.ends_with("client") {
                todo.push(path);
            } else if let Ok(bytes) = std::fs::read(&path) {
                found.files += 1;
                found.bytes += bytes.len();
                found.hits += find(&bytes, needles).len();
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_what_is_there() {
        let tmp = tempfile::tempdir().unwrap();
        let export =
            br#"{"messages":[{"text":"a text that is long enough to count"},{"text":"short"}]}"#;
        let needles = needles(export);
        assert_eq!(needles.len(), 1);
        assert_eq!(find(export, &needles).len(), 1);
        std::fs::create_dir(tmp.path().join("node-1")).unwrap();
        std::fs::write(tmp.path().join("node-1/data"), b"\0\0sealed\0\0").unwrap();
        assert_eq!(search(tmp.path(), &needles).unwrap().hits, 0);
        std::fs::write(
            tmp.path().join("node-1/leak"),
            [b"xx".as_slice(), &needles[0], b"yy"].concat(),
        )
        .unwrap();
        let found = search(tmp.path(), &needles).unwrap();
        assert_eq!((found.hits, found.files), (1, 2));
    }
}
