//! See `stoa_fuzz::targets::stored_rows`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| stoa_fuzz::targets::stored_rows::run(data));
