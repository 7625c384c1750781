//! Selects the runs of `cargo explore`: new seeds for a given time, half of it for the random faults.

use std::{
    fs::{self, File},
    io::Read,
    time::Duration,
};

/// Yields scenarios with new seeds until its time is over. Two groups of scenarios get one half of the time each.
pub struct Exploration<T> {
    /// Each group with the uptime at which it ends.
    groups: Vec<(Vec<T>, Duration)>,
    first_seed: u64,
    /// The number of runs of the first group.
    runs: usize,
}

impl<T: Copy> Exploration<T> {
    /// Starts the time. Without `first_seed`, it draws one.
    pub fn start(groups: [Vec<T>; 2], time: Duration, first_seed: Option<u64>) -> Exploration<T> {
        let first_seed = first_seed.unwrap_or_else(new_seed);
        println!("\nexploring the seeds from {first_seed} for {time:?}");
        let mut groups = Vec::from_iter(groups.into_iter().filter(|group| !group.is_empty()));
        // If the time is too short for all scenarios, the next exploration runs others.
        groups.iter_mut().for_each(|group| fastrand::Rng::with_seed(first_seed).shuffle(group));
        let count = groups.len() as u32;
        let ends = (1..).map(|number| uptime() + time * number / count);
        Exploration { groups: groups.into_iter().zip(ends).collect(), first_seed, runs: 0 }
    }
}

impl<T: Copy> Iterator for Exploration<T> {
    type Item = (T, u64);

    fn next(&mut self) -> Option<(T, u64)> {
        while uptime() >= self.groups.first()?.1 {
            self.groups.remove(0);
            self.runs = 0;
        }
        let (group, _) = &self.groups[0];
        let run = (group[self.runs % group.len()], self.first_seed + (self.runs / group.len()) as u64);
        self.runs += 1;
        Some(run)
    }
}

/// Reads the real time from a file, because the clocks of this program are simulated.
fn uptime() -> Duration {
    let text = fs::read_to_string("/proc/uptime").unwrap();
    Duration::from_secs_f64(text.split(' ').next().unwrap().parse().unwrap())
}

fn new_seed() -> u64 {
    let mut bytes = [0; 4];
    File::open("/dev/urandom").unwrap().read_exact(&mut bytes).unwrap();
    u32::from_le_bytes(bytes).into()
}
