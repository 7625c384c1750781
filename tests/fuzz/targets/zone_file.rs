#![no_main]

lictor_fuzz::fuzzer!("zone_file");
