//! The files of the checkout, for tests that read them.

use std::path::{Path, PathBuf};

/// The root of the checkout.
pub fn root() -> PathBuf {
    let mut root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    root.pop();
    root
}

/// Files under `dir` with one of these extensions, as paths relative to the
/// root, sorted. Build output, chaos results, npm packages and hidden directories are left out,
/// `.ci` is not.
///
/// # Panics
/// When a directory cannot be read.
pub fn files(dir: &str, extensions: &[&str]) -> Vec<PathBuf> {
    fn walk(root: &Path, dir: &Path, extensions: &[&str], out: &mut Vec<PathBuf>) {
        let entries = std::fs::read_dir(root.join(dir))
            .unwrap_or_else(|e| panic!("{} cannot be read: {e}", dir.display()));
        for entry in entries.filter_map(Result::ok) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = dir.join(&name);
            let hidden = name.starts_with('.') && name != ".ci";
            if entry.path().is_dir() {
                // The chaos harness writes its results to `store`.
                let is_output = ["target", "node_modules", "dist"].contains(&name.as_str())
                    || root.join(&path) == root.join("store");
                if !hidden && !is_output {
                    walk(root, &path, extensions, out);
                }
            } else if extensions.is_empty()
                || path.extension().is_some_and(|e| extensions.iter().any(|x| *x == e))
            {
                out.push(path);
            }
        }
    }
    let mut out = Vec::new();
    walk(&root(), Path::new(dir), extensions, &mut out);
    out.sort();
    out
}

/// Reads a file whose path is relative to the checkout's root.
///
/// # Panics
/// When it cannot be read.
pub fn read(path: &Path) -> String {
    let bytes = std::fs::read(root().join(path))
        .unwrap_or_else(|e| panic!("{} cannot be read: {e}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}
