#![no_main]

lictor_fuzz::fuzzer!("consul_agent");
