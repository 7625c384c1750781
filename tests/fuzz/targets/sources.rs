#![no_main]

lictor_fuzz::fuzzer!("sources");
