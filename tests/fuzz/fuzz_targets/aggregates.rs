//! See `stoa_fuzz::targets::aggregates`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| stoa_fuzz::targets::aggregates::run(data));
