// What all changes share: the dialog that asks first, the report of a failure, and the message after a success.

import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { usePlace } from "./api.js";
import { reasonOf } from "./parts.js";

/** Time for which a message is shown, in ms. */
const MESSAGE_TIME = 5_000;

/** Time after which the page says that a change is still running, in ms. */
const SLOW_TIME = 1_000;

const messages = new EventTarget();

/** Shows a short message, which screen readers also read. @param {string} text */
export const announce = (text) => messages.dispatchEvent(new CustomEvent("message", { detail: text }));

export function Messages() {
  const [message, setMessage] = useState({ text: "" });
  useEffect(() => {
    messages.addEventListener("message", (event) => setMessage({ text: /** @type {CustomEvent} */ (event).detail }));
  }, []);
  useEffect(() => {
    const timer = message.text ? setTimeout(() => setMessage({ text: "" }), MESSAGE_TIME) : undefined;
    return () => clearTimeout(timer);
  }, [message]);
  return html`<div class="message" role="status">${message.text}</div>`;
}

/** Runs one change at a time. `report` says that it is slow, or why the last one has failed. */
export function useChange() {
  const [{ isBusy, reason }, setState] = useState({ isBusy: false, reason: "" });
  const [isSlow, setSlow] = useState(false);
  /** @param {() => Promise<unknown>} change */
  const run = async (change) => {
    if (isBusy) return;
    setState({ isBusy: true, reason: "" });
    const timer = setTimeout(() => setSlow(true), SLOW_TIME);
    const reason = await change().then(() => "", reasonOf);
    clearTimeout(timer);
    setSlow(false);
    setState({ isBusy: false, reason });
  };
  const clear = () => setState({ isBusy, reason: "" });
  const report = isSlow
    ? html`<p class="loading" role="status">Waiting for the response…</p>`
    : reason && html`<p class="alert failure" role="alert">${reason}</p>`;
  return { run, clear, isBusy, report };
}

/**
 * @typedef {object} ChangeProperties
 * @property {string} label text of the button that opens the dialog
 * @property {string} title heading of the dialog
 * @property {string} action text of the button that makes the change
 * @property {"primary" | "danger"} [kind]
 * @property {(fields: Record<string, string>) => Promise<string>} run makes the change, and returns a message
 * @property {Content} children text and fields of the dialog
 */

/** A button that opens a dialog for a change. It is missing if the page is read-only. @param {ChangeProperties} properties */
export function Change(properties) {
  // The dialog keeps what it showed when it was opened, so that the user confirms exactly that.
  const [opened, setOpened] = useState(/** @type {ChangeProperties | null} */ (null));
  if (usePlace().agent.PageReadOnly) return null;
  const { label, title, kind } = properties;
  return html`
    <button type="button" class=${kind} title=${title} onClick=${() => setOpened(properties)}>${label}</button>
    ${opened && html`<${Dialog} ...${opened} onClose=${() => setOpened(null)} />`}
  `;
}

/** @param {ChangeProperties & { onClose: () => void }} properties */
function Dialog({ title, action, kind, run, children, onClose }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const change = useChange();
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const submit = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    const fields = Object.fromEntries([...new FormData(event.target)].map(([name, value]) => [name, String(value)]));
    change.run(async () => {
      announce(await run(fields));
      dialog.current?.close();
      // The button of a deleted item disappears.
      if (kind === "danger") document.getElementById("title")?.focus({ preventScroll: true });
    });
  };
  return html`<dialog ref=${dialog} aria-label=${title} onClose=${onClose}>
    <form onSubmit=${submit}>
      <h2>${title}</h2>
      ${children} ${change.report}
      <div class="buttons">
        <button type="button" onClick=${() => dialog.current?.close()}>Cancel</button>
        <button class="primary ${kind}" aria-disabled=${change.isBusy}>${action}</button>
      </div>
    </form>
  </dialog>`;
}
