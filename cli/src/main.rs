//! The program `quorate`. Its code is in the library, so that tests can use it.

fn main() -> std::process::ExitCode {
    quorate_cli::main()
}
