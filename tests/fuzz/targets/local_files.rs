#![no_main]

lictor_fuzz::fuzzer!("local_files");
