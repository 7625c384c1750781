#![no_main]

lictor_fuzz::fuzzer!("replica_rows");
