//! See `stoa_fuzz::targets::avro_records`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| stoa_fuzz::targets::avro_records::run(data));
