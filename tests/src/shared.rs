//! Skips tests that this machine cannot run.

/// Prints why a test is skipped.
///
/// # Panics
/// Under `CI=true`, where no test may be skipped.
#[allow(clippy::print_stderr)] // A skipped test has to say so where people look.
pub fn skip(test: &str, why: &str) {
    assert!(std::env::var("CI").as_deref() != Ok("true"), "{test} must not skip in CI: {why}");
    eprintln!("SKIPPED {test}: {why}");
}
