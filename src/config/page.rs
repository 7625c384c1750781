//! The block `ui_config`, which enables the web page.

use super::{
    input::reader::{DEFAULT_APPLIES, Fields},
    unsupported_keys::{UI_CONFIG, take_unsupported, warn_of_old_key},
};
use lictor_api::http::{PageFiles, Settings};

/// Reads the settings of the page. With `-dev` it is enabled by default.
pub fn read(top: &mut Fields, dev: bool, http: &mut Settings) {
    warn_of_old_key(top, "ui", "ui_config.enabled");
    warn_of_old_key(top, "ui_dir", "ui_config.dir");
    warn_of_old_key(top, "ui_content_path", "ui_config.content_path");
    let (mut enabled, mut directory) = (top.bool("ui"), top.non_empty_text("ui_dir"));
    http.page_path = read_path(top, "ui_content_path");
    if let Some(mut block) = top.block("ui_config") {
        enabled = block.bool("enabled").or(enabled);
        directory = block.non_empty_text("dir").or(directory);
        http.page_path = read_path(&mut block, "content_path").or(http.page_path.take());
        http.is_page_read_only = block.bool("read_only").unwrap_or(false);
        take_unsupported(&mut block, UI_CONFIG);
        block.finish();
    }
    let is_enabled = enabled.unwrap_or(dev || directory.is_some());
    http.page =
        is_enabled.then(|| directory.map_or(PageFiles::Embedded, |path| PageFiles::Directory(path.into())));
}

/// Returns a path with a slash at both ends.
fn read_path(fields: &mut Fields, key: &str) -> Option<String> {
    let text = fields.non_empty_text(key)?;
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let path = format!("/{}/", text.trim_matches('/'));
    let mut names = text.trim_matches('/').split('/');
    if names.all(|name| !name.is_empty() && name.bytes().all(is_letter)) && !path.starts_with("/v1/") {
        return Some(path);
    }
    let expected = "expected a path of letters, digits, - and _ outside /v1/, such as /consul/";
    fields.warn(key, format!("{}: found {text:?}; {expected}; {DEFAULT_APPLIES}", fields.path(key)));
    None
}
