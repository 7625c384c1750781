#![no_main]

lictor_fuzz::fuzzer!("dns_transfer");
