#![no_main]

lictor_fuzz::fuzzer!("filter");
