// The intentions, which say whether one service may connect to another one, and their changes.

import { html, useState } from "./vendor/preact.js";
import { pathOf, readCurrent, useData, write } from "./api.js";
import { Change, Conflict, DescriptionField } from "./changes.js";
import { Facts, Mark, Pages, ROWS, Search, Show, Table, Title, count, firstRow, isFound, isMeshOff } from "./parts.js";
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
        <${NameFields} />
        <${Fields} intention=${{ Action: "allow" }} />
      <//>
    <//>
    <section><${Show} from=${loaded}>${table}<//></section>
  `;
}

/** @param {Intention} intention */
const nameOf = ({ SourceName, DestinationName }) => `${SourceName} → ${DestinationName}`;

/** @param {Intention} intention */
const actionText = ({ Action, Permissions }) =>
  Permissions?.length ? `${count(Permissions.length, "rule")} for requests` : Action;

/** @param {Intention} intention */
function row(intention) {
  const { SourceName: source, DestinationName: destination, Action, Description, Permissions } = intention;
  const service = (/** @type {string} */ name) => (name === "*" ? "* (all)" : html`<${ServiceLink} name=${name} />`);
  const action = actionText(intention);
  const name = nameOf(intention);
  const edit = async (/** @type {Record<string, string>} */ { replaced, ...fields }) => {
    await requireUnchanged(intention, replaced);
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
      <${Change} label="Edit" title="Edit the intention ${name}" action="Save" run=${edit}>
        <${Fields} intention=${intention} />
        <${LaterVersion} shown=${intention} />
      <//>
      <${Change} label="Delete" title="Delete the intention ${name}?" action="Delete" kind="danger" run=${remove}>
        <p>The next intention that matches then decides about these connections, or else the default policy.</p>
      <//>
    `,
  ];
}

/** The fields for source and destination. They offer the known services, and the user must confirm other names. */
function NameFields() {
  /** @type {Loaded<Record<string, string[]>>} */
  const { data } = useData(pathOf("/v1/catalog/services"), { pause: PAUSE });
  const known = ["*", ...Object.keys(data ?? {})];
  const [names, setNames] = useState({ source: "", destination: "" });
  const set = (/** @type {FieldEvent} */ { target }) => setNames({ ...names, [target.name]: target.value.trim() });
  const found = [doubtAbout(names.source, known, true), doubtAbout(names.destination, known, false)].filter(Boolean);
  const doubts = data || found.length === 0 ? found : ["The names are not checked, because the services have not been read."];
  const field = (/** @type {string} */ name) =>
    html`<input name=${name} list="services" required autocomplete="off" autocapitalize="off" placeholder="service or *" onInput=${set} />`;
  return html`
    <label>Source ${field("source")}</label>
    <label>Destination ${field("destination")}</label>
    <datalist id="services">${known.map((name) => html`<option value=${name} />`)}</datalist>
    ${
      doubts.length > 0 &&
      html`<div key=${doubts.join()} class="alert" role="group" aria-label="Unknown names">
        ${doubts.map((text) => html`<p>${text}</p>`)}
        <label class="choice"><input type="checkbox" required /> Create the intention anyway</label>
      </div>`
    }
  `;
}

/** Says why a name may not match the service that the user means. @param {string} name @param {string[]} known @param {boolean} isSource */
function doubtAbout(name, known, isSource) {
  const similar = known.find((other) => other.toLowerCase() === name.toLowerCase());
  if (name === "" || similar === name || (similar && !isSource)) return "";
  if (similar) return `A source is case-sensitive, so "${name}" does not match the service "${similar}".`;
  return `No service "${name}" is known.${/[\s,]/.test(name) ? " Each service needs its own intention." : ""}`;
}

/** Warns in a dialog if another client has changed or deleted the intention. @param {{ shown: Intention }} properties */
function LaterVersion({ shown }) {
  /** @type {Loaded<Intention>} */
  const { data, error } = useData(pathOf(EXACT, { source: shown.SourceName, destination: shown.DestinationName }));
  if (error?.status === 404) return html`<${Conflict} kind="intention" version=${versionOf(null)} isDeleted />`;
  if (!data || versionOf(data) === versionOf(shown)) return null;
  return html`<${Conflict} kind="intention" version=${versionOf(data)}>
    <${Facts} pairs=${Object.entries({ Action: actionText(data), Description: data.Description ?? "" })} />
  <//>`;
}

/** The fields for action and description. Rules for requests are only shown. @param {{ intention: Partial<Intention> }} properties */
function Fields({ intention: { Action, Description, Permissions } }) {
  const [chosen, choose] = useState(Action);
  const set = (/** @type {FieldEvent} */ { target }) => choose(target.value);
  const action = html`<label>Action <select name="Action" value=${chosen} onInput=${set}>
    ${["allow", "deny"].map((action) => html`<option value=${action}>${action}</option>`)}
  </select></label>`;
  const rules = html`<p>These rules for requests remain. Change them with <code>lictor config write</code>.</p>
    <pre>${Permissions?.map((rule) => JSON.stringify(rule)).join("\n")}</pre>`;
  return html`
    ${Permissions?.length ? rules : action}
    <${DescriptionField} text=${Description} />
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

/** Returns a text that changes with the content of an intention. @param {Intention | null} intention */
const versionOf = (intention) =>
  JSON.stringify(intention && [intention.Action ?? "", intention.Description ?? "", intention.Permissions ?? []]);

/**
 * Fails unless an intention is as the page shows it, or has the version that the user wants to replace. The route has no
 * compare-and-set.
 * @param {Intention} shown
 * @param {string} [replaced]
 */
async function requireUnchanged(shown, replaced) {
  const found = await current(shown);
  if ([versionOf(shown), replaced].includes(versionOf(found))) return;
  throw new Error(`Nothing was done, because another client has ${found ? "changed" : "deleted"} this intention.`);
}
