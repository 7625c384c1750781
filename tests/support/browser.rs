//! Opens pages in headless Chromium. All tests of a process share one browser, which `tests/clients/browser/driver.js`
//! controls.

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::Stdio,
    sync::{
        LazyLock,
        atomic::{AtomicU16, Ordering},
    },
};

use serde_json::Value;

use super::{DEADLINE, Process, has, installed, piped, poll, request, wait_for};

/// Directory into which `.ci/install` installs playwright-core.
const MODULES: &str = "clients/browser/node_modules";
const DRIVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/browser/driver.js");

/// The running browser. It ends with the process of the tests, because its standard input is then closed.
static BROWSER: LazyLock<(Process, SocketAddr)> = LazyLock::new(|| {
    let mut driver = Process::start(
        piped("node").env("NODE_PATH", installed(MODULES).unwrap()).arg(DRIVER).stdin(Stdio::piped()),
    );
    poll(4 * DEADLINE, &mut || !driver.stdout().is_empty() || driver.has_ended());
    let port = driver.stdout().trim().parse::<u16>();
    let port = port.unwrap_or_else(|_| panic!("the browser did not start: {}", driver.log()));
    (driver, (Ipv4Addr::LOCALHOST, port).into())
});

/// Opens a page and waits until its visible text contains `wait_for`. Returns the visible text, or `None` if there is
/// no browser.
pub fn page_text(url: &str, wait_for: &str) -> Option<String> {
    Some(Page::open(url)?.wait_for_text(wait_for))
}

/// A page with its own storage.
pub struct Page {
    browser: SocketAddr,
    path: String,
}

impl Page {
    /// Returns `None` if there is no browser.
    pub fn open(url: &str) -> Option<Page> {
        static NEXT: AtomicU16 = AtomicU16::new(1);
        let is_installed = has("chromium-headless-shell") && has("node") && installed(MODULES).is_some();
        let (_, browser) = is_installed.then(|| &*BROWSER)?;
        let page = Page { browser: *browser, path: format!("/{}", NEXT.fetch_add(1, Ordering::Relaxed)) };
        page.run(&format!("await page.goto({})", Value::from(url)));
        Some(page)
    }

    /// Runs JavaScript with Playwright's `page` and the other variables of the driver, and returns its result.
    pub fn run(&self, code: &str) -> Value {
        let (status, result) = request(self.browser, "POST", &self.path, code);
        assert_eq!(status, 200, "{code}: {result}");
        serde_json::from_str(&result).expect("the driver returns JSON")
    }

    /// Waits until the visible text contains `wanted`, and returns all of it. It includes the last message, also if
    /// the page has removed that.
    pub fn wait_for_text(&self, wanted: &str) -> String {
        let code = format!("return await text({})", Value::from(wanted));
        let text = || self.run(&code).as_str().unwrap_or_default().to_string();
        wait_for(
            &format!("{wanted:?} on the page"),
            || Some(text()).filter(|text| text.contains(wanted)),
            text,
        )
    }

    /// Returns a list of what axe-core finds in the light and in the dark theme. On a busy host, this takes longer
    /// than one request may.
    pub fn barriers(&self) -> Value {
        self.run("page.barriers = barriers().catch((error) => [String(error)])");
        let mut found = Value::Null;
        poll(6 * DEADLINE, &mut || {
            found = self.run(
                "return await Promise.race([page.barriers, new Promise((end) => setTimeout(end, 1_000))])",
            );
            !found.is_null()
        });
        assert!(!found.is_null(), "axe-core has not ended");
        found
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        let _best_effort = super::try_request(self.browser, "POST", &self.path, "await page.close()");
    }
}
