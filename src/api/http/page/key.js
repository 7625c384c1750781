// The editor of a key. Each write is a compare-and-set, so it never replaces a value that the user has not seen.

import { html, useEffect, useMemo, useRef, useState } from "./vendor/preact.js";
import { pathOf, useData, usePlace, write } from "./api.js";
import { Change, announce, useChange } from "./changes.js";
import { Folders, folderOf, keyPath } from "./keys.js";
import { Show, Title, count } from "./parts.js";
import { DISCARD } from "./session.js";
import { ExactName } from "./text.js";
import { navigate, view } from "./url.js";
import { bytesOf, fromBase64, valueOf } from "./value.js";

/** @typedef {import("./value.js").Value} Value */
/**
 * A value, and the index and flags of the key on which it is based. The index 0 means that the key did not exist.
 * @typedef {Value & { index: number, flags: string }} Version
 */

/** @type {Version} */
const ABSENT = { text: "", encoding: "utf-8", index: 0, flags: "0" };
/** Maximum size of a file that is loaded into the editor. The agent has its own limit, which is usually lower. */
const FILE_BYTES_MAX = 16 << 20;
const FORMATS = { "utf-8": "text", crlf: "text with CR LF", base64: "base64, which is decoded" };

/** Unsaved values by datacenter and key. They remain while other views are open. @type {Map<string, Version>} */
const drafts = new Map();
addEventListener("beforeunload", (event) => drafts.size > 0 && event.preventDefault());
addEventListener(DISCARD, () => drafts.clear());

/** @param {string} name @returns {[Version | undefined, (draft?: Version) => void]} */
function useDraft(name) {
  const id = `${usePlace().datacenter} ${name}`;
  const [, update] = useState({});
  const set = (/** @type {Version | undefined} */ draft) => {
    if (draft) drafts.set(id, draft);
    else drafts.delete(id);
    // An edit makes the message "Saved" outdated.
    if (draft) announce("");
    update({});
  };
  return [drafts.get(id), set];
}

/** Writes a value unless the key has another index than the version. @param {string} key @param {Version} version @returns {Promise<boolean>} */
const put = async (key, version) =>
  write("PUT", keyPath(key), { cas: version.index, flags: version.flags }, bytesOf(version));

/** @param {{ name: string }} properties */
export function Key({ name }) {
  /** @type {Loaded<Entry[]>} */
  const loaded = useData(pathOf(keyPath(name)));
  const lastPart = name.slice(folderOf(name).length);
  const from = loaded.error?.status === 404 ? { data: [] } : loaded;
  return html`
    <${Title} kind=${html`<${Folders} path=${folderOf(name)} />`} name=${lastPart} shown=${html`<${ExactName} text=${lastPart} />`} />
    <section><${Show} from=${from}>${() => html`<${Editor} name=${name} loaded=${loaded} />`}<//></section>
  `;
}

/** @param {{ name: string, loaded: Loaded<Entry[]> }} properties */
function Editor({ name, loaded }) {
  const entry = loaded.data?.[0];
  const bytes = useMemo(() => fromBase64(entry?.Value ?? ""), [entry?.Value]);
  const value = useMemo(() => valueOf(bytes), [bytes]);
  // Flags have 64 bits, which a number of JavaScript cannot hold.
  const flags = /"Flags":\s*(\d+)/.exec(loaded.text ?? "")?.[1] ?? "0";
  const stored = entry ? { ...value, index: entry.ModifyIndex, flags } : ABSENT;
  const [draft, setDraft] = useDraft(`key ${name}`);
  // What was saved is shown until the key has been loaded again.
  const [saved, setSaved] = useState(/** @type {Version | null} */ (null));
  useEffect(() => setSaved(null), [loaded]);
  const change = useChange();
  const isReadOnly = usePlace().agent.PageReadOnly;
  const save = (/** @type {Version} */ version) =>
    change.run(async () => {
      if (!(await put(name, version)))
        throw new Error("Nothing was saved, because another client has changed this key.");
      setSaved(version);
      setDraft();
      announce(`Saved ${name}.`);
    });
  const remove = async () => {
    if (!(await write("DELETE", keyPath(name), { cas: stored.index }))) {
      throw new Error(
        "Nothing was deleted, because another client has changed this key. Close this dialog to see its value.",
      );
    }
    setDraft();
    navigate({ folder: folderOf(name) });
    return `Deleted ${name}.`;
  };
  const discard = () => {
    setDraft();
    change.clear();
  };
  if (!entry && !draft && !saved) return html`<p>This key does not exist.</p>`;
  const shown = draft ?? saved ?? stored;
  const facts = [count(bytes.length, "byte"), `index ${stored.index}`, flags !== "0" && `flags ${flags}`];
  const replace = () => draft && save({ ...draft, index: stored.index, flags: stored.flags });
  return html`
    ${entry && html`<p class="quiet">${facts.filter(Boolean).join(", ")}${draft && html` <span class="badge">not saved</span>`}</p>`}
    ${entry?.Session && html`<p class="warning">The session ${entry.Session} holds the lock on this key.</p>`}
    <${Field} value=${shown} isLocked=${isReadOnly || change.isBusy || saved} onChange=${(/** @type {Value} */ next) => setDraft({ ...shown, ...next })} />
    ${change.report}
    <div class="row">
      ${
        !isReadOnly &&
        html`
        <button class="primary" aria-disabled=${!draft} onClick=${() => draft && save(draft)}>Save</button>
        <button aria-disabled=${!draft} onClick=${discard}>Discard changes</button>
        <${Upload} change=${change} onLoad=${(/** @type {Value} */ next) => setDraft({ ...shown, ...next })} />
      `
      }
      ${
        entry &&
        html`
        <button onClick=${() => download(name, bytes)}>Download</button>
        <div class="end">
          <${Change} label="Delete" title="Delete the key ${name}?" action="Delete" kind="danger" run=${remove}>
            <p>Its value of ${count(bytes.length, "byte")} cannot be restored.${entry.Session && " A session holds its lock."}</p>
          <//>
        </div>
      `
      }
    </div>
    ${
      draft &&
      draft.index !== stored.index &&
      !change.isBusy &&
      html`<div class="alert" role="group" aria-label="Conflict">
      <p role="alert"><strong>Another client has ${entry ? "changed" : "deleted"} this key.</strong> Your value above is not saved.</p>
      ${entry && html`<p>Take what you need from the current value:</p><pre>${stored.text}</pre>`}
      <button onClick=${replace}>${entry ? "Replace it with my value" : "Create it with my value"}</button>
    </div>`
    }
  `;
}

/** The view that creates a key in a folder. @param {{ name: string }} properties */
export function NewKey({ name: folder }) {
  const [key, setKey] = useState(view().create || folder);
  // The URL has the name, so that it returns with the value after Back.
  const rename = (/** @type {FieldEvent} */ { target: { value } }) => {
    setKey(value);
    navigate({ folder, create: value }, { replace: true });
  };
  const [draft = ABSENT, setDraft] = useDraft(`new ${folder}`);
  const setValue = (/** @type {Value} */ value) =>
    setDraft(value.text || value.encoding !== ABSENT.encoding ? { ...ABSENT, ...value } : undefined);
  const change = useChange();
  const title = html`<${Title} kind=${html`<${Folders} path=${folder} />`} name="New key" />`;
  if (usePlace().agent.PageReadOnly) return html`${title}<section><p>This page is read-only.</p></section>`;
  const create = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    change.run(async () => {
      if (/^\/|\/\/|(^|\/)\.\.?(\/|$)/.test(key))
        throw new Error("A key must not begin with /, and no part of it may be empty, . or ..");
      if (!(await put(key, draft))) throw new Error(`The key ${key} exists already.`);
      setDraft();
      navigate({ key }, { replace: true });
      announce(`Created ${key}.`);
    });
  };
  const cancel = () => {
    setDraft();
    navigate({ folder });
  };
  return html`${title}
    <section>
      <form onSubmit=${create}>
        <label>Key <input id="key" required autocomplete="off" autocapitalize="off" spellcheck=${false} value=${key}
          onInput=${rename} /></label>
        <${Field} value=${draft} isLocked=${change.isBusy} onChange=${setValue} />
        ${change.report}
        <div class="row">
          <button class="primary">Create</button>
          <button type="button" onClick=${cancel}>Cancel</button>
          <${Upload} change=${change} onLoad=${setValue} />
        </div>
      </form>
    </section>`;
}

/**
 * The value, and the choice of how its text is saved. That choice never changes the text.
 * @param {{ value: Value, isLocked: unknown, onChange: (value: Value) => void }} properties
 */
const Field = ({ value: { text, encoding }, isLocked, onChange }) => html`
  <div class="bar">
    <label for="value">Value</label>
    <span class="row">
      <label for="format">Format</label>
      <select id="format" disabled=${Boolean(isLocked)} value=${encoding}
        onChange=${(/** @type {FieldEvent} */ event) => onChange({ text, encoding: /** @type {Value["encoding"]} */ (event.target.value) })}>
        ${Object.entries(FORMATS).map(([name, label]) => html`<option value=${name}>${label}</option>`)}
      </select>
    </span>
  </div>
  <textarea id="value" rows="14" autocomplete="off" spellcheck=${false} autocapitalize="off" readOnly=${Boolean(isLocked)} value=${text}
    onInput=${(/** @type {FieldEvent} */ event) => onChange({ text: event.target.value, encoding })} />
`;

/** A button that loads a file into the editor. @param {{ change: ReturnType<typeof useChange>, onLoad: (value: Value) => void }} properties */
function Upload({ change, onLoad }) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const load = (/** @type {FieldEvent} */ { target }) =>
    change.run(async () => {
      const [file] = target.files ?? [];
      // The same file can then be selected again.
      target.value = "";
      if (file?.size > FILE_BYTES_MAX) throw new Error(`The file has more than ${FILE_BYTES_MAX >> 20} MiB.`);
      if (file) onLoad(valueOf(new Uint8Array(await file.arrayBuffer())));
    });
  return html`
    <button type="button" onClick=${() => input.current?.click()}>Load a file</button>
    <input ref=${input} type="file" hidden onChange=${load} />
  `;
}

/** @param {string} key @param {Uint8Array<ArrayBuffer>} bytes */
function download(key, bytes) {
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: key.slice(folderOf(key).length) }).click();
  URL.revokeObjectURL(href);
}
