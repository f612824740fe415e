//! Runs the `sh` blocks of the pages in `docs/operations` as they are written.
//!
//! `PAGE#ANCHOR` names all blocks below one heading, and `PAGE#ANCHOR/2` only the second one.

use crate::simulated;
use crate::world::{HOME, Ran, World, eventually, node};
use quorate_tests::deployment::binary;
use quorate_tests::source::{files, read};
use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::NamedTempFile;

/// Returns the name and the script of each `sh` block of a page.
fn blocks_of(page: &str, text: &str) -> Vec<(String, String)> {
    let (mut blocks, mut anchor, mut number) = (Vec::new(), String::new(), 0);
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some((indent, language)) = line.split_once("```") {
            assert!(!["bash", "shell", "console"].contains(&language), "{page}: use `sh` blocks");
            let body = lines.by_ref().take_while(|line| line.trim() != "```");
            let body: Vec<_> = body.map(|line| line.strip_prefix(indent).unwrap_or(line)).collect();
            if language == "sh" {
                number += 1;
                blocks.push((format!("{page}#{anchor}/{number}"), body.join("\n")));
            }
        } else if line.starts_with('#') {
            anchor = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            anchor.retain(|c| c.is_alphanumeric() || "-_".contains(c));
            number = 0;
        }
    }
    blocks
}

fn blocks() -> Vec<(String, String)> {
    let of = |path: &PathBuf| blocks_of(&path.file_stem().unwrap().to_string_lossy(), &read(path));
    files("docs/operations", &["md"]).iter().flat_map(of).collect()
}

/// Returns both names that select a block: its own and its section's.
fn selectors(block: &str) -> [&str; 2] {
    [block, block.rsplit_once('/').unwrap().0]
}

/// Returns the script of the blocks that `name` selects.
pub fn script(name: &str) -> String {
    let selected = blocks().into_iter().filter(|(block, _)| selectors(block).contains(&name));
    let scripts: Vec<_> = selected.map(|(_, script)| script).collect();
    assert!(!scripts.is_empty(), "docs/operations has no `sh` block {name}");
    scripts.join("\n")
}

/// An operator's terminal. Variables and functions persist from one block to the next.
pub struct Shell {
    dir: PathBuf,
    state: NamedTempFile,
    /// A command that starts bash, for example in a network namespace.
    pub launcher: Vec<String>,
}

impl Shell {
    /// Opens a shell in `dir`, with the workspace's programs in its `PATH`.
    pub fn new(dir: &Path) -> Self {
        let state = NamedTempFile::new().unwrap();
        let shell = Self { dir: dir.to_owned(), state, launcher: Vec::new() };
        let programs = binary("quorate").unwrap().with_file_name("");
        shell.set("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        shell.set("no_proxy", "*").set("QUORATE_NO_PASSPHRASE", true);
        shell
    }

    /// Opens a shell in the directory of `world`, which is also the deployment of `quorate`.
    pub fn of(world: &World) -> Self {
        let shell = Self::new(world.dir());
        shell.set("QUORATE_DEPLOYMENT", world.dir().display());
        shell
    }

    /// Like [`Self::of`], with the guide's common variables and functions for one node.
    pub fn at(world: &World, cluster: &str, id: u64) -> Self {
        let (shell, place) = (Self::of(world), world.d.node(&node(cluster, id)));
        shell.set("NAME", cluster).set("ROLE", if cluster == HOME { "home" } else { "custodian" });
        shell.set("NODE", id).set("NODE_DIR", place.config.parent().unwrap().display());
        shell.set("HEALTH", place.health).set("OPERATOR", place.operator).set("REASON", "a test");
        shell.set("OFFICER_KEY", format!("officers/{cluster}/anna.key"));
        shell.run("reference#decide-as-officers");
        // One shell plays several custodians, and each has its own officers.
        shell.execute(
            r#"eval "guide_$(declare -f decide)"
            decide() {
                OFFICER_KEY=officers/$NAME/anna.key SECOND_KEY=officers/$NAME/bo.key guide_decide "$@"
            }"#,
        );
        shell.run("reference#talking-to-the-operator-plane");
        shell
    }

    /// Sets an environment variable.
    pub fn set(&self, name: &str, value: impl Display) -> &Self {
        let mut state = std::fs::File::options().append(true).open(&self.state).unwrap();
        writeln!(state, "export {name}='{}'", value.to_string().replace('\'', r"'\''")).unwrap();
        self
    }

    /// Lets commands encrypt keys, as they do by default, and gives them the passphrases.
    pub fn with_passphrases(&self) -> &Self {
        let script = "case $QUORATE_KEY_FILE in \
            *statement.key* | *authority.key | *.secret) echo $ONLINE ;; *) echo $OFFLINE ;; esac";
        self.set("OFFLINE", "six words in a safe").set("ONLINE", "the server knows this");
        self.set("QUORATE_NO_PASSPHRASE", false).set("QUORATE_PASSPHRASE_COMMAND", script)
    }

    /// Makes `quorate-node prepare` and `enrol` use `dir`, and leaves the start to the test.
    pub fn on_node(&self, dir: &Path) -> &Self {
        self.set("NODE_DIR", dir.display()).execute(
            r#"quorate-node() {
                case $1 in
                    prepare) set -- "$@" --dir "$NODE_DIR" ;;
                    enrol) set -- "$@" --dir "$NODE_DIR" --no-start ;;
                esac
                command quorate-node "$@"
            }"#,
        );
        self
    }

    /// Runs any script, up to its first failing command.
    pub fn execute(&self, script: &str) -> Ran {
        let save = r#"{ export -p; declare -f; } >"$1""#;
        let prelude = if simulated::is_active() { simulated::SHELL_PRELUDE } else { "" };
        let script =
            format!("{prelude}source \"$1\"; PWD=$(pwd); set -aeuo pipefail\n{script}\n{save}");
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", "300"]).args(&self.launcher);
        command.args(["bash", "-c", &script, "guide"]).arg(self.state.path());
        command.current_dir(&self.dir);
        if simulated::is_active() {
            return simulated::run_shell(&mut command);
        }
        let output = command.output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ran { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// Runs blocks that may fail.
    pub fn try_run(&self, name: &str) -> Ran {
        self.execute(&script(name))
    }

    /// Runs blocks, asserts success, and returns their standard output.
    #[track_caller]
    pub fn run(&self, name: &str) -> String {
        let ran = self.try_run(name);
        assert_eq!(ran.code, Some(0), "{name}:\n{}\n{}", ran.out, ran.err);
        ran.out
    }

    /// Repeats blocks until they succeed and print `expected`.
    #[track_caller]
    pub fn run_until(&self, name: &str, expected: &str) -> String {
        let script = script(name);
        let output = eventually(Duration::from_secs(90), || {
            let Ran { code, out, err } = self.execute(&script);
            let done = code == Some(0) && (out.contains(expected) || err.contains(expected));
            anyhow::ensure!(done, "{name}: expected {expected:?}, got {code:?}:\n{out}\n{err}");
            Ok(out)
        });
        output.unwrap()
    }
}

/// Lists the blocks that no string literal in `tests` selects.
fn untested(blocks: Vec<(String, String)>, tests: &str) -> Vec<String> {
    let named = |name: &&str| tests.contains(&format!("\"{name}\""));
    let names = blocks.into_iter().map(|(name, _)| name);
    names.filter(|name| !selectors(name).iter().any(named)).collect()
}

#[test]
fn every_block_of_the_guide_has_a_test() {
    let example = blocks_of("p", "## A, b\n```sh\n# c\n```\n1. d\n   ```sh\n   e\n   ```");
    assert_eq!(untested(example, r#"run("p#a-b/1")"#), ["p#a-b/2"]);

    let tests: String = files("tests/tests", &["rs"]).iter().map(|path| read(path)).collect();
    assert_eq!(untested(blocks(), &tests), [""; 0]);
}

#[test]
fn a_shell_keeps_variables_and_stops_at_the_first_failure() {
    let shell = Shell::new(&std::env::temp_dir());
    shell.set("A", "it's").execute("B=$A; show() { echo \"$B\"; }");
    let ran = shell.execute("show; false | cat; show");
    assert_eq!((ran.code, ran.out.as_str()), (Some(1), "it's\n"));
}
