//! Tests of when an ephemeral host is removed.

use std::time::{Duration, Instant};

use uuid::Uuid;

use crate::decide::ephemeral::{Absences, Sighting};
use lictor_gossip::Status;

/// Each letter is a host that is alive, failed, left or not a member. Capitals are ephemeral.
fn sightings(letters: &str) -> Vec<Sighting> {
    let sighting = |(at, letter): (usize, char)| Sighting {
        accessor: Uuid::from_u128(at as u128),
        is_ephemeral: letter.is_uppercase(),
        status: match letter.to_ascii_lowercase() {
            'a' => Some(Status::Alive),
            'f' => Some(Status::Failed),
            'l' => Some(Status::Left),
            _ => None,
        },
    };
    letters.chars().enumerate().map(sighting).collect()
}

#[test]
fn host_is_removed_after_a_lasting_absence_unless_many_have_failed() {
    // Each step has the time in seconds, the hosts, and the indexes of those that are removed.
    type Step = (u64, &'static str, &'static [u128]);
    let cases: &[&[Step]] = &[
        &[(0, "AFLNfln", &[]), (14, "AFLNfln", &[]), (15, "AFLNfln", &[2]), (3600, "AFLNfln", &[1, 2, 3])],
        &[(0, "aF", &[]), (3000, "aA", &[]), (3001, "aF", &[]), (6600, "aF", &[]), (6601, "aF", &[1])],
        &[(0, "aF", &[]), (100, "aL", &[]), (115, "aL", &[1])],
        &[(0, "aF", &[]), (3000, "", &[]), (3600, "aF", &[])],
        &[(0, "aFFfL", &[]), (3600, "aFFfL", &[4]), (3601, "aFAan", &[]), (7201, "aFAan", &[1])],
        &[
            (0, "FFFAAAA", &[]),
            (80_000, "FFFFAAA", &[]),
            (160_000, "FFFFFAA", &[]),
            (240_000, "FFFFFFA", &[]),
            (260_000, "NNNFFFA", &[]),
            (263_600, "NNNFFFA", &[0, 1, 2, 3, 4, 5]),
        ],
        &[(0, "FFFaaaaaaa", &[]), (3600, "FFFaaaaaaa", &[0, 1, 2])],
        &[
            (0, "FFFaaaaaa", &[]),
            (3600, "FFFaaaaaa", &[]),
            (3601, "NNNaaaaaa", &[]),
            (7201, "NNNaaaaaa", &[0, 1, 2]),
        ],
    ];
    for steps in cases {
        let (mut absences, start) = (Absences::default(), Instant::now());
        for (secs, hosts, expected) in *steps {
            let gone = absences.follow(&sightings(hosts), start + Duration::from_secs(*secs));
            assert_eq!(Vec::from_iter(gone.iter().map(Uuid::as_u128)), *expected, "at {secs} s of {steps:?}");
        }
    }
}
