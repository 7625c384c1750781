// The intentions, which say whether one service may connect to another one, and their changes.

import { html, useState } from "./vendor/preact.js";
import { pathOf, readCurrent, useData, write } from "./api.js";
import { Change } from "./changes.js";
import { Mark, Pages, ROWS, Search, Show, Table, Title, count, firstRow, isFound, isMeshOff } from "./parts.js";
import { ServiceLink } from "./url.js";

const EXACT = "/v1/connect/intentions/exact";
/** Time between two loads of the whole list, in ms. */
const PAUSE = 15_000;

export function Intentions() {
  /** @type {Loaded<Intention[]>} */
  const loaded = useData(pathOf("/v1/connect/intentions"), { pause: PAUSE });
  if (isMeshOff(loaded)) {
    return html`<${Title} name="Intentions" />
      <section><p>The service mesh is off. Set <code>connect { enabled = true }</code> on the servers.</p></section>`;
  }
  const table = (/** @type {Intention[]} */ all) => {
    const found = all.filter((it) => isFound(it.SourceName, it.DestinationName, it.Description ?? ""));
    const shown = found.slice(firstRow(), firstRow() + ROWS);
    const head = ["status", "source", "destination", "action", "description", "actions"];
    return html`
      <${Table} label="Intentions" head=${head} rows=${shown.map(row)} keys=${shown.map(nameOf)} empty="There are no intentions." />
      <${Pages} total=${found.length} label="Pages of intentions" />
      <p class="note">The first intention that matches decides. Without one, the default policy of access control does.</p>
    `;
  };
  return html`
    <${Title} name="Intentions">
      <${Search} label="Search intentions" />
      <${Change} label="New intention" title="New intention" action="Create" kind="primary" run=${create}>
        <label>Source <input name="source" required autocomplete="off" placeholder="service or *" /></label>
        <label>Destination <input name="destination" required autocomplete="off" placeholder="service or *" /></label>
        <${Fields} intention=${{ Action: "allow" }} />
      <//>
    <//>
    <section><${Show} from=${loaded}>${table}<//></section>
  `;
}

/** @param {Intention} intention */
const nameOf = ({ SourceName, DestinationName }) => `${SourceName} → ${DestinationName}`;

/** @param {Intention} intention */
function row(intention) {
  const { SourceName: source, DestinationName: destination, Action, Description, Permissions } = intention;
  const service = (/** @type {string} */ name) => (name === "*" ? "* (all)" : html`<${ServiceLink} name=${name} />`);
  const action = Permissions?.length ? `${count(Permissions.length, "rule")} for requests` : Action;
  const name = nameOf(intention);
  const edit = async (/** @type {Record<string, string>} */ fields) => {
    await requireUnchanged(intention);
    await write("PUT", EXACT, { source, destination }, JSON.stringify({ ...fields, Permissions }));
    return `Saved the intention ${name}.`;
  };
  const remove = async () => {
    await requireUnchanged(intention);
    await write("DELETE", EXACT, { source, destination });
    return `Deleted the intention ${name}.`;
  };
  return [
    html`<${Mark} status=${Action === "allow" ? "passing" : Action === "deny" ? "critical" : "warning"} label=${action} />`,
    service(source),
    html`<span class="quiet" aria-hidden="true">→ </span>${service(destination)}`,
    action,
    Description && html`<span class="quiet">${Description}</span>`,
    html`
      <${Change} label="Edit" title="Edit the intention ${name}" action="Save" run=${edit}><${Fields} intention=${intention} /><//>
      <${Change} label="Delete" title="Delete the intention ${name}?" action="Delete" kind="danger" run=${remove}>
        <p>The next intention that matches then decides about these connections, or else the default policy.</p>
      <//>
    `,
  ];
}

/** The fields for action and description. Rules for requests are only shown. @param {{ intention: Partial<Intention> }} properties */
function Fields({ intention: { Action = "", Description = "", Permissions } }) {
  const [values, setValues] = useState({ Action, Description });
  const set = (/** @type {FieldEvent} */ { target }) => setValues({ ...values, [target.name]: target.value });
  const action = html`<label>Action <select name="Action" value=${values.Action} onInput=${set}>
    ${["allow", "deny"].map((action) => html`<option value=${action}>${action}</option>`)}
  </select></label>`;
  const rules = html`<p>These rules for requests remain. Change them with <code>lictor config write</code>.</p>
    <pre>${Permissions?.map((rule) => JSON.stringify(rule)).join("\n")}</pre>`;
  return html`
    ${Permissions?.length ? rules : action}
    <label>Description <input name="Description" autocomplete="off" value=${values.Description} onInput=${set} /></label>
  `;
}

/** @param {Record<string, string>} fields */
async function create({ source, destination, ...fields }) {
  const names = { SourceName: source.trim(), DestinationName: destination.trim() };
  if (await current(names)) throw new Error(`The intention ${nameOf(names)} exists already. Edit it instead.`);
  await write("PUT", EXACT, { source: names.SourceName, destination: names.DestinationName }, JSON.stringify(fields));
  return `Created the intention ${nameOf(names)}.`;
}

/** Reads an intention from the leader. @param {Intention} names @returns {Promise<Intention | null>} */
const current = ({ SourceName: source, DestinationName: destination }) =>
  readCurrent(EXACT, { source, destination }).catch((error) => (error.status === 404 ? null : Promise.reject(error)));

/** Fails if an intention is no longer as the page shows it. The route has no compare-and-set. @param {Intention} shown */
async function requireUnchanged(shown) {
  const content = (/** @type {Intention | null} */ it) =>
    it && JSON.stringify([it.Action, it.Description, it.Permissions]);
  if (content(await current(shown)) !== content(shown)) {
    throw new Error("Another client has changed this intention. Close this dialog to see how.");
  }
}
