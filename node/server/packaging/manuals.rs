//! Writes the man pages and completions of both programs, for `.ci/package`.
//!
//! Each program gets a folder in the current directory, with the layout of `/usr/share`.

#[allow(dead_code)]
#[path = "../src/arguments.rs"]
mod arguments;

use clap::CommandFactory;
use clap_complete::Shell;
use std::{fs, io, path::Path};

fn main() -> io::Result<()> {
    for mut command in [quorate_cli::commands::Cli::command(), arguments::Cli::command()] {
        let name = command.get_name().to_owned();
        let create = |folder| {
            let dir = Path::new(&name).join(folder);
            fs::create_dir_all(&dir).map(|()| dir)
        };
        clap_mangen::generate_to(command.clone(), create("man/man1")?)?;
        for (shell, folder, file) in [
            (Shell::Bash, "bash-completion/completions", name.clone()),
            (Shell::Fish, "fish/vendor_completions.d", format!("{name}.fish")),
            (Shell::Zsh, "zsh/vendor-completions", format!("_{name}")),
        ] {
            let mut file = fs::File::create(create(folder)?.join(file))?;
            clap_complete::generate(shell, &mut command, &name, &mut file);
        }
    }
    Ok(())
}
