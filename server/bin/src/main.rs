//! The entry point of the `stoa` binary. It only embeds the commit ID. Everything else is in `stoa-cli`, which
//! therefore is not recompiled for each commit.

#[global_allocator]
static HEAP: stoa_cli::Heap = stoa_cli::Heap;

fn main() -> std::process::ExitCode {
    stoa_cli::main_of(env!("STOA_COMMIT"))
}
