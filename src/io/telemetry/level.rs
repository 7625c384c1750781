//! Parses the log level of an agent: one level for lictor, and levels for the libraries that the operator
//! names.

use std::str::FromStr;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;

/// The Rust modules that belong to a part of lictor other than their crate. Operators see the names of the parts in the
/// log, and can give a part its own level, as in `INFO,lictor::rpc=DEBUG`.
const PARTS: [(&str, &str); 8] = [
    ("agent", "lictor_admission"),
    ("agent", "lictor_consul"),
    ("cli", "lictor_io::net::relay"),
    ("http", "lictor_api"),
    ("auth", "lictor_cluster::auth"),
    ("net", "lictor_io::net"),
    ("telemetry", "lictor_io::telemetry"),
    ("xds", "lictor_mesh::xds"),
];

/// Returns the part of lictor, or the library, to which a Rust module belongs.
pub(super) fn part_of(module: &str) -> &str {
    let own = module.strip_prefix("lictor_io::").or(module.strip_prefix("lictor_")).unwrap_or(module);
    let listed = PARTS.iter().find(|(_, path)| module.starts_with(path));
    listed.map(|(part, _)| *part).or(own.split("::").next()).unwrap_or(own)
}

/// Returns the Rust modules for a name such as `lictor::rpc`. The names of libraries do not change.
fn modules_of(name: &str) -> Vec<String> {
    let Some(path) = name.strip_prefix("lictor::") else { return vec![name.into()] };
    let listed = PARTS.iter().filter_map(|(part, module)| Some([module, path.strip_prefix(part)?].concat()));
    listed.chain([format!("lictor_{path}")]).collect()
}

/// Parses a log level such as `INFO` or `DEBUG,openraft=WARN`. Libraries that are not named log nothing.
///
/// # Errors
/// Returns a message for the operator that contains the invalid text.
pub fn log_filter(text: &str) -> Result<Targets, String> {
    let level = |name: &str| {
        let known = ["trace", "debug", "info", "warn", "err", "error"];
        let name = name.trim().to_ascii_lowercase();
        known
            .contains(&&*name)
            .then(|| LevelFilter::from_str(if name == "err" { "error" } else { &name }).ok())?
    };
    let (own, libraries) = text.split_once(',').map_or((text, None), |(own, rest)| (own, Some(rest)));
    let libraries = libraries.into_iter().flat_map(|libraries| libraries.split(','));
    let named = libraries.map(|named| {
        let (library, name) = named.split_once('=')?;
        let level = level(name)?;
        Some(modules_of(library.trim()).into_iter().map(move |module| (module, level)))
    });
    let filter = level(own).zip(named.collect::<Option<Vec<_>>>());
    let filter = filter.map(|(own, named)| {
        Targets::new().with_target("lictor", own).with_targets(named.into_iter().flatten())
    });
    filter.ok_or_else(|| {
        let form = "; expected LEVEL,LIBRARY=LEVEL, as in INFO,openraft=WARN";
        let form = if text.contains(',') { form } else { "" };
        format!("Invalid log level: {text}. Valid log levels are: [TRACE DEBUG INFO WARN ERR ERROR]{form}")
    })
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn level_of_a_part_covers_its_modules_in_all_crates() {
        let filter = log_filter("warn,lictor::agent=debug").unwrap();
        for module in ["lictor_agent::tasks", "lictor_admission::admit", "lictor_consul::data_dir"] {
            assert!(filter.would_enable(module, &Level::DEBUG), "{module}");
            assert_eq!(part_of(module), "agent");
        }
        assert!(!filter.would_enable("lictor_cluster::leader", &Level::DEBUG));
    }

    #[test]
    fn libraries_log_only_if_they_are_named() {
        let filter = log_filter("trace").unwrap();
        assert!(filter.would_enable("lictor", &Level::TRACE));
        assert!(!filter.would_enable("openraft::core", &Level::ERROR));
        let filter = log_filter("INFO, openraft=WARN,h2=err").unwrap();
        assert!(
            filter.would_enable("openraft::core", &Level::WARN) && filter.would_enable("h2", &Level::ERROR)
        );
        assert!(
            !filter.would_enable("openraft::core", &Level::INFO)
                && !filter.would_enable("hyper", &Level::ERROR)
        );
    }

    #[test]
    fn parts_of_lictor_can_have_their_own_level() {
        let filter =
            log_filter("warn,lictor::dns=debug,lictor::rpc::listen=debug,lictor::net=debug").unwrap();
        let is_detailed = |module| filter.would_enable(module, &Level::DEBUG);
        assert!(is_detailed("lictor_dns::server") && is_detailed("lictor_rpc::listen"));
        assert!(is_detailed("lictor_io::net::tls"));
        assert!(!is_detailed("lictor_rpc::call") && filter.would_enable("lictor_raft", &Level::WARN));
    }

    #[test]
    fn levels_ignore_case_and_unknown_ones_are_rejected() {
        assert!(
            ["trace", "DEBUG", "Info", "warn", "ERR", "error"].iter().all(|level| log_filter(level).is_ok())
        );
        for unknown in ["foo", "3", "", "off"] {
            let text = format!(
                "Invalid log level: {unknown}. Valid log levels are: [TRACE DEBUG INFO WARN ERR ERROR]"
            );
            assert_eq!(log_filter(unknown).unwrap_err(), text);
        }
        for unknown in ["info,", "info,openraft", "info,openraft=loud"] {
            let error = log_filter(unknown).unwrap_err();
            assert!(error.ends_with("; expected LEVEL,LIBRARY=LEVEL, as in INFO,openraft=WARN"), "{error}");
        }
    }
}
