//! See `stoa_fuzz::targets::json_records`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| stoa_fuzz::targets::json_records::run(data));
