//! The rule for new names of services. Stored names are never checked, so that they can still be read and deleted.

use super::record::Service;

/// Returns whether a character is visible, or a plain space.
pub fn is_printable(c: char) -> bool {
    let is_format = matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    c == ' ' || !(c.is_control() || c.is_whitespace() || is_format)
}

/// Rejects a name that looks like another one. `field` is its place, for the error.
pub fn check_visible(field: &str, name: &str) -> Result<(), String> {
    if name.starts_with(' ') || name.ends_with(' ') || !name.chars().all(is_printable) {
        return Err(format!(
            "{field} is {name:?}; expected only printable characters, and no space at either end"
        ));
    }
    Ok(())
}

impl Service {
    /// Applies [`check_visible`] to the name, the ID, and the services that a proxy names.
    pub fn check_names(&self) -> Result<(), String> {
        check_visible("The service name", &self.name)?;
        check_visible("The service ID", &self.id)?;
        let Some(proxy) = &self.proxy else { return Ok(()) };
        check_visible("Proxy.DestinationServiceName", &proxy.destination)?;
        let upstreams = proxy.settings().unwrap_or_default().upstreams;
        upstreams
            .iter()
            .try_for_each(|it| check_visible("The DestinationName of an upstream", &it.destination_name))
    }
}
