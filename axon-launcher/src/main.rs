//! `axon-launcher`: see `--help`, and the library of the same name.

fn main() -> std::process::ExitCode {
    axon_launcher::main(std::env::args_os().skip(1).collect(), None)
}
