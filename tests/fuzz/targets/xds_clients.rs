#![no_main]

lictor_fuzz::fuzzer!("xds_clients");
