//! The `stoa` program: its entry point, and the commit that it was built from. All else is in `server/`: the library is not built anew
//! with each commit.

#[global_allocator]
static HEAP: stoa::cli::Heap = stoa::cli::Heap;

fn main() -> std::process::ExitCode {
    stoa::cli::main_of(env!("STOA_COMMIT"))
}
