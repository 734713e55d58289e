#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| support::fuzz::run("frames_round", data));
