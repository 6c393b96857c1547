//! `axon`: see `--help`, and the library of this crate.

#[cfg(feature = "jemalloc")]
axon_server::allocate_with_jemalloc!();

fn main() -> std::process::ExitCode {
    axon_cli::main(std::env::args_os().skip(1).collect())
}
