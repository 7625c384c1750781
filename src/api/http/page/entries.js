// The config entries, which the page only shows.

import { html, useMemo } from "./vendor/preact.js";
import { pathOf, useData } from "./api.js";
import { Choice, Pages, ROWS, Search, Show, Table, Title, firstRow, isFound } from "./parts.js";
import { Prose } from "./text.js";
import { ServiceLink, view } from "./url.js";

/** Time between two loads of the whole list, in ms. */
const PAUSE = 15_000;
/** The keys that every entry has. */
const COMMON_KEYS = ["Kind", "Name", "Hash", "CreateIndex", "ModifyIndex"];

/** @typedef {{ Kind: string, Name?: string }} ConfigEntry */

export function Entries() {
  /** @type {Loaded<ConfigEntry[]>} */
  const loaded = useData(pathOf("/v1/config/"), { pause: PAUSE });
  /** @type {ConfigEntry[]} */
  const all = useMemo(() => JSON.parse(loaded.text ?? "[]", keepDigits), [loaded.text]);
  const table = () => {
    const { kind } = view();
    const kinds = [...new Set(all.map(({ Kind }) => Kind))].sort();
    const found = all.filter((entry) => (!kind || entry.Kind === kind) && isFound(JSON.stringify(entry)));
    const shown = found.slice(firstRow(), firstRow() + ROWS);
    const keys = shown.map(({ Kind, Name }) => `${Kind}/${Name}`);
    const empty = all.length > 0 ? "No entry has this kind." : "There are no config entries.";
    return html`
      ${
        (kinds.length > 1 || kind) &&
        html`<div class="row filters">
          <${Choice} name="kind" label="Kind" choices=${[["", "Any kind"], ...kinds.map((kind) => [kind, kind])]} />
        </div>`
      }
      <${Table} label="Config entries" head=${["name", "kind", "settings"]} rows=${shown.map(row)} keys=${keys} empty=${empty} />
      <${Pages} total=${found.length} label="Pages of config entries" />
      <p class="note">Change an entry with <code>lictor config write</code>.</p>
    `;
  };
  return html`
    <${Title} name="Config entries"><${Search} label="Search names and settings" /><//>
    <section class="entries"><${Show} from=${loaded}>${table}<//></section>
  `;
}

/**
 * Keeps the text of an integer that a number of JavaScript cannot hold.
 * @param {string} _key @param {unknown} value @param {{ source: string }} [context]
 */
const keepDigits = (_key, value, context) =>
  context && Number.isInteger(value) && !Number.isSafeInteger(value) ? JSON.rawJSON(context.source) : value;

/** @param {ConfigEntry} entry */
function row(entry) {
  // The entry of the kind `mesh` has no name.
  const { Kind, Name = Kind } = entry;
  const isSet = (/** @type {unknown} */ value) => JSON.stringify(value) !== "{}";
  const settings = Object.entries(entry).filter(([key, value]) => !COMMON_KEYS.includes(key) && isSet(value));
  const json = JSON.stringify({ ...entry, Hash: undefined }, null, 2);
  return [
    Kind.startsWith("service-") && Name !== "*" ? html`<${ServiceLink} name=${Name} />` : Name,
    html`<span class="unbroken">${Kind}</span>`,
    html`<details>
      <summary>${settings.map(([key]) => key).join(", ") || "no settings"}</summary>
      <pre><${Prose} text=${json} isExact /></pre>
    </details>`,
  ];
}
