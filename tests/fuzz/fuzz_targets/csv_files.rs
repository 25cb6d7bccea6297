//! See `stoa_fuzz::targets::csv_files`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| stoa_fuzz::targets::csv_files::run(data));
