//! The `stoa` program: its entry point, and the commit that it was built from. All else is in `server/cli`: the library is not built anew
//! with each commit.

#[global_allocator]
static HEAP: stoa_cli::Heap = stoa_cli::Heap;

fn main() -> std::process::ExitCode {
    stoa_cli::main_of(env!("STOA_COMMIT"))
}
