//! `axon-server`: see `--help`, and `cli/program.rs`.

#[cfg(feature = "jemalloc")]
axon_server::allocate_with_jemalloc!();

fn main() -> std::process::ExitCode {
    axon_server::cli::main(std::env::args_os().skip(1).collect())
}
