//! Compares generated files with the checkout, or updates them if `QUORATE_WRITE_TABLE` is set.

use crate::page;
use quorate_tests::source::root;

/// Fails unless the file at `path` contains exactly `text`.
pub fn check_file(path: &str, text: &str) {
    let file = root().join(path);
    if std::env::var_os("QUORATE_WRITE_TABLE").is_some() {
        std::fs::write(&file, text).unwrap();
    }
    let update = "QUORATE_WRITE_TABLE=1 cargo test -p quorate-tests --test project";
    let is_current = std::fs::read_to_string(file).is_ok_and(|found| found == text);
    assert!(is_current, "{path} is out of date; run `{update}`");
}

/// Fails unless `body` follows the comment in the page that names the generating `module`.
///
/// The text above that comment is written by hand.
pub fn check_page(path: &str, module: &str, body: &str) {
    let mark =
        format!("<!-- tests/tests/project/{module}.rs generates the rest of this page. -->\n");
    let text = page(path);
    let Some((head, _)) = text.split_once(&mark) else { panic!("{path} lacks the line {mark}") };
    check_file(path, &format!("{head}{mark}{body}"));
}
