//! Finds out whether the memory is sufficient for a second copy of the catalog.

use std::path::Path;

/// Returns whether the host, and each control group of this process, could give it as much memory again as it uses.
/// `read` returns the text of a file of the kernel, which is empty if the file is missing.
pub fn fits_twice(read: impl Fn(&str) -> String) -> bool {
    let bytes_in =
        |file: &str, field: &str| number_after(&read(file), field).map(|kilobytes| kilobytes << 10);
    let needed = bytes_in("/proc/self/status", "RssAnon:").unwrap_or(0);
    let mut free = free_in_groups(&read);
    free.extend(bytes_in("/proc/meminfo", "MemAvailable:"));
    free.into_iter().all(|bytes| bytes >= needed)
}

/// Returns the free bytes of each control group above this process that has a limit. Cached files count as free.
fn free_in_groups(read: impl Fn(&str) -> String) -> Vec<u64> {
    let mut free = Vec::new();
    for line in read("/proc/self/cgroup").lines() {
        let (root, group, limit_file, used_field) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("/sys/fs/cgroup", group, "memory.max", "anon "),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes", "total_rss "),
            _ => continue,
        };
        for group in Path::new(group).ancestors() {
            let number =
                |file, field| number_after(&read(&format!("{root}{}", group.join(file).display())), field);
            if let Some((limit, used)) = number(limit_file, "").zip(number("memory.stat", used_field)) {
                free.push(limit.saturating_sub(used));
            }
        }
    }
    free
}

/// Returns the first number in the line that starts with `field`.
fn number_after(text: &str, field: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(field))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a process with 1,024 bytes fits twice, and the files with their contents.
    const CASES: [(bool, &str); 7] = [
        (true, ""),
        (true, "/proc/meminfo=MemAvailable: 1 kB"),
        (false, "/proc/meminfo=MemAvailable: 0 kB"),
        (
            true,
            "/proc/self/cgroup=0::/a, /sys/fs/cgroup/a/memory.max=max, /sys/fs/cgroup/a/memory.stat=anon 9",
        ),
        (
            true,
            "/proc/self/cgroup=0::/, /sys/fs/cgroup/memory.max=2048, /sys/fs/cgroup/memory.stat=anon 1024",
        ),
        (
            false,
            "/proc/self/cgroup=0::/a/b, /sys/fs/cgroup/a/memory.max=2048, /sys/fs/cgroup/a/memory.stat=anon 1025",
        ),
        (
            false,
            "/proc/self/cgroup=4:memory:/docker/1, /sys/fs/cgroup/memory/memory.limit_in_bytes=2000, \
             /sys/fs/cgroup/memory/memory.stat=total_rss 1024",
        ),
    ];

    #[test]
    fn each_limit_must_leave_as_much_as_the_process_uses() {
        for (expected, files) in CASES {
            let read = |path: &str| {
                let mut files = files.split(", ").chain(["/proc/self/status=RssAnon: 1 kB"]);
                files
                    .find_map(|file| file.strip_prefix(path)?.strip_prefix('='))
                    .unwrap_or_default()
                    .to_string()
            };
            assert_eq!(fits_twice(read), expected, "{files}");
        }
    }
}
