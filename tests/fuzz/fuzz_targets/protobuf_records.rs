//! See `stoa_fuzz::targets::protobuf_records`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| stoa_fuzz::targets::protobuf_records::run(data));
