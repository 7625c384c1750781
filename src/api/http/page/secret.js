// Shows a new secret once. It is only in the memory of this component, until the user hides it or leaves the list.

import { html, useLayoutEffect, useState } from "./vendor/preact.js";
import { announce } from "./changes.js";
import { focusOn } from "./url.js";

const secrets = new EventTarget();

/** Shows a secret in the current list. It sends an event, because Back may have recreated the list. */
function show(/** @type {string} */ title, /** @type {string} */ text) {
  secrets.dispatchEvent(new CustomEvent("secret", { detail: { title, text } }));
  focusOn("secret");
}

/** Returns the box with the secret, if there is one, and a function that shows a secret. */
export function useSecret() {
  const [shown, setShown] = useState(/** @type {{ title: string, text: string } | null} */ (null));
  useLayoutEffect(() => {
    const receive = (/** @type {Event} */ event) => setShown(/** @type {CustomEvent} */ (event).detail);
    secrets.addEventListener("secret", receive);
    return () => secrets.removeEventListener("secret", receive);
  }, []);
  const hide = () => {
    setShown(null);
    focusOn("search");
  };
  const box =
    shown &&
    html`<div id="secret" class="alert secret" role="group" aria-label="New secret" tabindex="-1">
      <p><strong>${shown.title}</strong> Copy it now: this page shows it only once.</p>
      <pre>${shown.text}</pre>
      <div class="buttons">
        <button class="primary" onClick=${() => copy(shown.text)}>Copy</button>
        <button onClick=${hide}>Hide</button>
      </div>
    </div>`;
  return { box, show };
}

/** @param {string} text */
async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers have `navigator.clipboard` only with HTTPS and on localhost.
    const element = document.querySelector("#secret pre");
    if (element) getSelection()?.selectAllChildren(element);
    if (!document.execCommand("copy")) return announce("The secret is selected. Copy it with the keyboard.");
  }
  return announce("Copied the secret.");
}
