// The hosts that look a service up, and the names for which they get no answer.

import { html } from "./vendor/preact.js";
import { pathOf, useData } from "./api.js";
import { Mark, Pages, Section, Show, Table, firstRow, number, timeText } from "./parts.js";
import { Prose } from "./text.js";
import { NodeLink } from "./url.js";

/** @typedef {{ Node: string, LastLookup: string, Names: string[] }} User */
/** @typedef {{ Since: string, Total: number, Hosts: User[], Unseen: string }} UserList */

const ROWS = 10;

/** Returns a function that gives the outages of the names of a service in this datacenter. */
export function useOutages() {
  /** @type {Loaded<{ Service: string, Datacenter: string, Reason: string, Old: boolean }[]>} */
  const { data = [] } = useData(pathOf("/v1/health/names"));
  return (/** @type {string} */ name) => data.filter(({ Service, Datacenter }) => !Datacenter && Service.toLowerCase() === name.toLowerCase());
}

/** @param {{ outages: { Reason: string, Old: boolean }[] }} properties */
export function Outages({ outages: own }) {
  if (own.length === 0) return null;
  return html`<div class=${own.every(({ Old }) => Old) ? "alert" : "alert failure"} role="status" aria-label="Outages">
    ${own.map(({ Reason, Old }) => html`<p><${Mark} status=${Old ? "warning" : "critical"} /> <${Prose} text=${Reason} isExact /></p>`)}
  </div>`;
}

/** @param {{ name: string }} properties */
export function Users({ name }) {
  /** @type {Loaded<UserList>} */
  const users = useData(pathOf(`/v1/health/users/${encodeURIComponent(name)}`));
  const row = (/** @type {User} */ { Node, LastLookup, Names }) => [
    html`<${NodeLink} name=${Node} />`,
    html`<time datetime=${LastLookup}>${timeText(LastLookup)}</time>`,
    html`<${Prose} text=${Names.join(", ")} isExact />`,
  ];
  const first = firstRow("users_from");
  const show = (/** @type {UserList} */ { Since, Total, Hosts, Unseen }) => html`
    <${Table}
      label="Hosts that use this service"
      head=${["node", "last lookup", "names"]}
      rows=${Hosts.slice(first, first + ROWS).map(row)}
      empty="No host that you may read has looked it up."
    />
    <${Pages} total=${Hosts.length} rows=${ROWS} from="users_from" label="Pages of users" />
    <p class="note">
      ${Total > Hosts.length && `These are the latest of ${number(Total)} hosts. `}Lookups are counted since ${timeText(Since)}. ${Unseen}
    </p>
  `;
  return html`<${Section} title="Used by"><${Show} from=${users}>${show}<//><//>`;
}
