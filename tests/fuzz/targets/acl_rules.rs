#![no_main]

lictor_fuzz::fuzzer!("acl_rules");
