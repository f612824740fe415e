//! Real chat data that is not part of the project.
//!
//! The data is in `shared/data` beside the checkout, unless `QUORATE_SHARED` is set. Without it,
//! tests skip, or fail under `CI=true`.

use std::path::PathBuf;

/// Returns the path of a data file, or reports `test` as skipped.
///
/// # Panics
/// Under `CI=true` when the file is missing: skipping is a failure there.
pub fn data(test: &str, file: &str) -> Option<PathBuf> {
    let shared = std::env::var_os("QUORATE_SHARED").map_or_else(
        || PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../shared")),
        PathBuf::from,
    );
    let path = shared.join("data").join(file);
    if path.exists() {
        return Some(path);
    }
    skip(test, &format!("{} is not here", path.display()));
    None
}

/// Prints why a test is skipped.
///
/// # Panics
/// Under `CI=true`, where no test may be skipped.
#[allow(clippy::print_stderr)] // A skipped test has to say so where people look.
pub fn skip(test: &str, why: &str) {
    assert!(std::env::var("CI").as_deref() != Ok("true"), "{test} must not skip in CI: {why}");
    eprintln!("SKIPPED {test}: {why}");
}
