// What all changes share: the dialog that asks first, the report of a failure, and the message after a success.

import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { Agent, usePlace } from "./api.js";
import { reasonOf } from "./parts.js";
import { navigate, view } from "./url.js";

/** Time for which a message is shown, in ms. */
const MESSAGE_TIME = 5_000;

/** Time after which the page says that a change is still running, in ms. */
const SLOW_TIME = 1_000;

const messages = new EventTarget();

/** Shows a short message, which screen readers also read. An empty one removes the last. @param {string} text */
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
    announce("");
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

/**
 * A dialog keeps what it showed when it was opened, so that the user confirms exactly that. `place` is the view that opened it.
 * @typedef {ChangeProperties & { agent: AgentOverview, place: Query }} OpenedChange
 */

const dialogs = new EventTarget();

/** A button that opens a dialog for a change. It is missing if the page is read-only. @param {ChangeProperties} properties */
export function Change(properties) {
  const { agent } = usePlace();
  if (agent.PageReadOnly) return null;
  const { label, title, kind } = properties;
  const open = () => {
    announce("");
    dialogs.dispatchEvent(new CustomEvent("open", { detail: { ...properties, agent, place: { dc: null, ...view() } } }));
  };
  return html`<button type="button" class=${kind} title=${title} onClick=${open}>${label}</button>`;
}

/** The open dialog. It is outside the views, so that it keeps its text if its row, its view or the token goes away. */
export function Dialogs() {
  const [opened, setOpened] = useState(/** @type {OpenedChange | null} */ (null));
  useLayoutEffect(() => {
    dialogs.addEventListener("open", (event) => setOpened(/** @type {CustomEvent} */ (event).detail));
  }, []);
  if (!opened) return null;
  // The event `close` is asynchronous, so another dialog may already be open.
  const close = () => setOpened((current) => (current === opened ? null : current));
  return html`<${Agent.Provider} key=${opened} value=${opened.agent}><${Dialog} ...${opened} onClose=${close} /><//>`;
}

/** Adds advice to the error for a revoked token, because the dialog covers the sign-in form. @param {Failure} error @returns {never} */
function adviseToCopy(error) {
  if (error.kind !== "unknown-token") throw error;
  throw new Error(`${reasonOf(error)} Copy your text before you close this dialog to sign in again.`);
}

/** @param {OpenedChange & { onClose: () => void }} properties */
function Dialog({ title, action, kind, run, children, place, onClose }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const change = useChange();
  const [isEdited, setEdited] = useState(false);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  useEffect(() => {
    if (!isEdited) return;
    const ask = (/** @type {Event} */ event) => event.preventDefault();
    addEventListener("beforeunload", ask);
    return () => removeEventListener("beforeunload", ask);
  }, [isEdited]);
  // Escape and Back discard no text, and the dialog waits for the result of its change.
  const staysOpen = isEdited || change.isBusy;
  useLayoutEffect(() => {
    // The URL must not change while the dialog is open, because it selects the datacenter for its requests.
    const onBack = (/** @type {Event} */ event) => event.isTrusted && (staysOpen ? navigate(place) : dialog.current?.close());
    addEventListener("popstate", onBack);
    return () => removeEventListener("popstate", onBack);
  }, [staysOpen]);
  const submit = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    const fields = Object.fromEntries([...new FormData(event.target)].map(([name, value]) => [name, String(value)]));
    change.run(async () => {
      announce(await run(fields).catch(adviseToCopy));
      dialog.current?.close();
      // The button of a deleted item disappears.
      if (kind === "danger") document.getElementById("title")?.focus({ preventScroll: true });
    });
  };
  return html`<dialog ref=${dialog} aria-label=${title} closedby=${staysOpen ? "none" : "closerequest"}
    onCancel=${(/** @type {Event} */ event) => staysOpen && event.preventDefault()} onClose=${onClose}>
    <form onSubmit=${submit} onInput=${() => setEdited(true)}>
      <h2>${title}</h2>
      ${children} ${change.report}
      <div class="buttons">
        <button type="button" aria-disabled=${change.isBusy} onClick=${() => change.isBusy || dialog.current?.close()}>Cancel</button>
        <button class="primary ${kind}" aria-disabled=${change.isBusy}>${action}</button>
      </div>
    </form>
  </dialog>`;
}

/**
 * Says in a dialog that another client has changed or deleted its object. The user can agree to replace that version,
 * which the field `replaced` then names.
 * @param {{ kind: string, version: string, isDeleted?: boolean, children?: Content }} properties
 */
export const Conflict = ({ kind, version, isDeleted, children }) =>
  html`<div key=${version} class="alert" role="group" aria-label="Conflict">
    <p role="alert"><strong>Another client has ${isDeleted ? "deleted" : "changed"} this ${kind}.</strong></p>
    ${children}
    <label class="choice">
      <input type="checkbox" name="replaced" value=${version} /> ${isDeleted ? "Create it again" : "Replace it with my version"}
    </label>
  </div>`;

/** The field `Description`, which keeps line breaks. @param {{ text?: string }} properties */
export const DescriptionField = ({ text = "" }) =>
  html`<label>Description <textarea name="Description" rows="2" autocomplete="off" defaultValue=${text} /></label>`;
