//! See `stoa_fuzz::targets::expressions`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| stoa_fuzz::targets::expressions::run(data));
