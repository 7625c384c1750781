#![no_main]

lictor_fuzz::fuzzer!("http_body");
