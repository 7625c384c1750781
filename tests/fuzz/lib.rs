//! Connects the fuzz targets to libFuzzer.

mod shared;

use std::{env, fs, path::Path};

pub use shared::{Mutator, Target};

/// Defines the entry points of the fuzzer for the target with this name.
#[macro_export]
macro_rules! fuzzer {
    ($name:literal) => {
        use std::sync::LazyLock;

        static TARGET: LazyLock<&$crate::Target> = LazyLock::new(|| $crate::Target::named($name));
        static MUTATOR: LazyLock<$crate::Mutator> = LazyLock::new(|| TARGET.mutator());

        libfuzzer_sys::fuzz_target!(init: $crate::write_seeds(&MUTATOR), |input: &[u8]| {
            (TARGET.body)(input);
        });
        libfuzzer_sys::fuzz_mutator!(|buffer: &mut [u8], length: usize, length_max: usize, seed: u32| {
            $crate::mutate(&MUTATOR, buffer, length, length_max, seed)
        });
    };
}

/// Writes the seeds into the corpus, which is the first directory on the command line.
pub fn write_seeds(mutator: &Mutator) {
    let Some(corpus) = env::args().skip(1).find(|argument| Path::new(argument).is_dir()) else { return };
    for (number, seed) in mutator.seeds.iter().enumerate() {
        fs::write(format!("{corpus}/seed-{number}"), seed)
            .unwrap_or_else(|error| panic!("{corpus}: {error}"));
    }
}

/// Mutates the input at the start of the buffer, and returns its new length. libFuzzer makes half of the mutations,
/// because it knows the values with which the parser compared the input.
pub fn mutate(mutator: &Mutator, buffer: &mut [u8], length: usize, length_max: usize, seed: u32) -> usize {
    let mut random = fastrand::Rng::with_seed(seed.into());
    if random.bool() {
        return libfuzzer_sys::fuzzer_mutate(buffer, length, length_max);
    }
    let mutated = mutator.mutate(&buffer[..length], &mut random);
    let length = mutated.len().min(length_max);
    buffer[..length].copy_from_slice(&mutated[..length]);
    length
}
