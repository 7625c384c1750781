// Runs pages in headless Chromium for tests. Each request is JavaScript for one page, which the path names, and the
// response is its result as JSON. The browser ends with the standard input of this program.
"use strict";
const { existsSync } = require("fs");
const http = require("http");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const AsyncFunction = (async () => {}).constructor;
const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
  "--enable-bfcache",
  "--no-proxy-server",
  "--host-resolver-rules=MAP evil.example 127.0.0.1, MAP wiki.internal 127.0.0.1",
];

/** Runs in each document, and saves its last message. The page removes a message after 5 s, which a slow test misses. */
function saveMessages() {
  const save = () => {
    const message = document.querySelector(".message");
    if (message?.textContent && message.checkVisibility()) document.body.dataset.message = message.textContent;
  };
  new MutationObserver(save).observe(document, { subtree: true, childList: true, characterData: true });
}

/** Returns what axe-core finds in a page, in the light and in the dark theme: one line for each element and rule. */
async function findBarriers(page) {
  // The security policy of the page does not apply to `evaluate`.
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const lines = [];
  // The themes differ only in their colors.
  const themes = { dark: { runOnly: ["color-contrast", "link-in-text-block"] }, light: {} };
  for (const [colorScheme, options] of Object.entries(themes)) {
    await page.emulateMedia({ colorScheme });
    const run = async (options) => (await window.axe.run({ ...options, resultTypes: ["violations"] })).violations;
    for (const { id, nodes } of await page.evaluate(run, options)) {
      lines.push(...nodes.map(({ html, failureSummary }) => `${colorScheme}: ${id}: ${html}: ${failureSummary}`));
    }
  }
  return lines;
}

/** Opens a page with its own storage. `errors` has the errors of its scripts, and `requests` its open requests. */
async function newPage(browser) {
  const page = await browser.newPage({ viewport: { width: 1240, height: 1000 } });
  page.setDefaultTimeout(20_000);
  await page.addInitScript(saveMessages);
  const [errors, requests] = [[], new Set()];
  page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  page.on("pageerror", (error) => errors.push(String(error)));
  page.on("request", (request) => requests.add(request));
  for (const event of ["requestfinished", "requestfailed"]) page.on(event, (request) => requests.delete(request));
  /** Returns the visible text and the last message once they contain `wanted`, or after 5 s. */
  const text = async (wanted) => {
    for (let attempt = 0; ; attempt++) {
      const visible = [await page.innerText("body"), await page.getAttribute("body", "data-message")].join("\n");
      if (visible.includes(wanted) || attempt === 100) return visible;
      await page.waitForTimeout(50);
    }
  };
  return { page, errors, requests, text, barriers: () => findBarriers(page) };
}

async function main() {
  const paths = process.env.PATH.split(":").map((folder) => `${folder}/chromium-headless-shell`);
  const ignoreDefaultArgs = ["--disable-back-forward-cache"];
  const browser = await chromium.launch({ executablePath: paths.find(existsSync), args: FLAGS, ignoreDefaultArgs });
  process.stdin.on("end", () => browser.close().finally(() => process.exit())).resume();
  const pages = new Map();
  const server = http.createServer(async (request, response) => {
    try {
      let code = "";
      for await (const piece of request) code += piece;
      if (!pages.has(request.url)) pages.set(request.url, newPage(browser));
      const variables = await pages.get(request.url);
      const run = new AsyncFunction(...Object.keys(variables), code);
      response.end(JSON.stringify((await run(...Object.values(variables))) ?? null));
    } catch (error) {
      response.writeHead(500).end(String(error));
    }
  });
  server.listen(0, "127.0.0.1", () => console.log(server.address().port));
}

main().catch((error) => {
  console.error(String(error));
  process.exit(1);
});
