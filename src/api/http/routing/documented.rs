//! Lets tests check that a handler reads only the query parameters that the manual lists for its route. Only debug builds
//! have this module, and it does nothing unless `LICTOR_DOCUMENTED_ROUTES` names the file with the descriptions.

use std::{env, fs, sync::LazyLock};

static DESCRIPTIONS: LazyLock<Option<String>> =
    LazyLock::new(|| fs::read_to_string(env::var_os("LICTOR_DOCUMENTED_ROUTES")?).ok());

/// # Panics
/// If the route with this path is described without this parameter.
pub fn assert_parameter(path: &str, name: &str) {
    let section = |title: &str| {
        DESCRIPTIONS
            .as_ref()?
            .split("\n== ")
            .find_map(|section| section.strip_prefix(title)?.strip_prefix('\n'))
    };
    let Some((own, common)) = section(path).zip(section("Parameters of all routes")) else { return };
    let mut names =
        own.lines().chain(common.lines()).filter_map(|row| row.strip_prefix('?')?.split(' ').next());
    assert!(
        names.any(|known| known == name),
        "{path} reads ?{name}, which is missing in src/api/http/v1/routes.txt"
    );
}
