// The keys of the key-value store, one folder at a time.

import { html } from "./vendor/preact.js";
import { pathOf, readCurrent, useData, usePlace, write } from "./api.js";
import { Change } from "./changes.js";
import { Pages, ROWS, Search, Show, Table, Title, count, firstRow, isFound } from "./parts.js";
import { ExactName } from "./text.js";
import { Link, navigate } from "./url.js";

/** Time between two loads of a folder, which may be large, in ms. */
const PAUSE = 15_000;

/** Returns the path of a key. Its slashes are encoded, so that the browser does not resolve `..` in it. @param {string} key */
export const keyPath = (key) => `/v1/kv/${encodeURIComponent(key)}`;

/** Returns the folder that contains a key or a folder. @param {string} key */
export const folderOf = (key) => key.slice(0, key.slice(0, -1).lastIndexOf("/") + 1);

/** @param {{ name: string }} properties */
export function Keys({ name: folder }) {
  const loaded = useData(pathOf(keyPath(folder), { keys: "", separator: "/" }), { pause: PAUSE });
  const { agent } = usePlace();
  // The response for a folder without visible keys does not say whether it has others.
  const isMissing = loaded.error?.status === 404;
  const empty = `There are no keys${isMissing && agent.ACLsEnabled ? " that your token may read" : ""}.`;
  const row = (/** @type {string} */ name) => {
    // A key may have the name of its folder.
    const isFolder = name.endsWith("/") && name !== folder;
    return [
      html`<${Link} class=${isFolder ? "folder" : "key"} to=${isFolder ? { folder: name } : { key: name }}>
        <${ExactName} text=${name.slice(folder.length) || name} />
      <//>`,
    ];
  };
  const table = (/** @type {string[]} */ all) => {
    const found = all.filter((name) => isFound(name.slice(folder.length)));
    const rows = found.slice(firstRow(), firstRow() + ROWS).map(row);
    return html`
      <${Table} label="Keys" head=${["name"]} rows=${rows} empty=${empty} />
      <${Pages} total=${found.length} label="Pages of keys" />
    `;
  };
  const title = folder.slice(folderOf(folder).length) || "Keys";
  // Without its last slash, the prefix would also match the keys beside the folder.
  const mayDelete = /^[^/].*\/$/s.test(folder) && loaded.data?.length > 0;
  return html`
    <${Title} kind=${folder && html`<${Folders} path=${folderOf(folder)} />`} name=${title} shown=${html`<${ExactName} text=${title} />`}>
      <${Search} label="Search this folder" />
      ${!agent.PageReadOnly && html`<${Link} class="button primary" to=${{ folder, create: "" }}>New key<//>`}
      ${mayDelete && html`<${DeleteFolder} folder=${folder} />`}
    <//>
    <section><${Show} from=${isMissing ? { data: [] } : loaded}>${table}<//></section>
  `;
}

/** @param {{ folder: string }} properties */
function DeleteFolder({ folder }) {
  const remove = async (/** @type {Record<string, string>} */ { counted }) => {
    /** @type {string[]} */
    const keys = await readCurrent(keyPath(folder), { keys: "" }).catch((error) => (error.status === 404 ? [] : Promise.reject(error)));
    if (String(keys.length) !== counted) throw new Error(`Nothing was deleted, because the folder now has ${count(keys.length, "key")}.`);
    await write("DELETE", keyPath(folder), { recurse: "" });
    navigate({ folder: folderOf(folder) });
    return `Deleted ${folder} with ${count(keys.length, "key")}.`;
  };
  return html`<${Change} label="Delete folder" title="Delete the folder ${folder}?" action="Delete" kind="danger" run=${remove}>
    <${KeyCount} folder=${folder} />
  <//>`;
}

/** Says how many keys are below a folder. The field `counted` has that number. @param {{ folder: string }} properties */
function KeyCount({ folder }) {
  const loaded = useData(pathOf(keyPath(folder), { keys: "" }), { pause: PAUSE });
  const question = (/** @type {string[]} */ { length }) => html`
    <input type="hidden" name="counted" value=${length} />
    <p>This deletes <strong>${count(length, "key")}</strong>, including those in its subfolders.</p>
  `;
  return html`<${Show} from=${loaded.error?.status === 404 ? { data: [] } : loaded}>${question}<//>`;
}

/** Links to a folder and to those that contain it. @param {{ path: string }} properties */
export function Folders({ path }) {
  const parts = path.split("/").slice(0, -1);
  const folders = parts.map((name, at) => [name, `${parts.slice(0, at + 1).join("/")}/`]);
  return [["Keys", ""], ...folders].map(([name, folder]) => html`<${Link} to=${{ folder }}><${ExactName} text=${name} /><//>${" / "}`);
}
