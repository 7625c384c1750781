// The list of services. What fails comes first, unless the user selects another order.

import { html } from "./vendor/preact.js";
import { pathOf, useData } from "./api.js";
import {
  Choice,
  HealthBar,
  HealthMark,
  Mark,
  Pages,
  ROWS,
  Search,
  Show,
  Table,
  Title,
  count,
  firstRow,
  healthText,
  statusOf,
} from "./parts.js";
import { TagSummary } from "./tags.js";
import { Link, ServiceLink, searchText, view } from "./url.js";
import { useOutages } from "./users.js";

/** Prefix of a search for a whole tag. */
const TAG = "tag:";

const HEALTHS = {
  "": "Any health",
  failing: "Down or degraded",
  critical: "Down",
  warning: "Degraded",
  maintenance: "In maintenance",
  passing: "Healthy",
};
const ORDERS = { "": "Worst first", name: "By name", instances: "Largest first" };

/**
 * Servers that do not know the parameter `fold` send no `Sidecars` and `Sources`, and cannot filter or sort.
 * @typedef {ServiceSummary & { Sidecars?: Counts, Sources?: string[] }} ServiceRow
 * @typedef {{ Services: Part<ServiceRow>, Sources?: string[] }} ServiceList
 */

export function Services() {
  const { health, source, sort } = view();
  const search = searchText();
  const wanted = search.startsWith(TAG) ? { tag: search.slice(TAG.length).trim() } : { search };
  const parameters = { fold: "", maintenance: "", ...wanted, health, source, sort, services_from: firstRow(), limit: ROWS };
  /** @type {Loaded<ServiceList>} */
  const loaded = useData(pathOf("/v1/catalog/overview", parameters), { keepsOld: true });
  const outagesOf = useOutages();
  const lacksAnswer = (/** @type {ServiceRow} */ { Name }) => outagesOf(Name).some(({ Old }) => !Old);
  const table = (/** @type {ServiceList} */ { Services: { Items, Matching, Total }, Sources }) => {
    const rows = Items.map((service) => serviceRow(service, Boolean(Sources), lacksAnswer(service)));
    const empty = Total > 0 ? "No service matches the filters." : "There are no services.";
    return html`
      <${Table} label="Services" head=${["status", "name", "tags", "health"]} rows=${rows} empty=${empty} />
      <${Pages} total=${Matching} label="Pages of services" />
    `;
  };
  return html`
    <${Title} name="Services"><${Search} label="Search name or tag" /><//>
    <section>
      ${(loaded.data?.Sources || loaded.error?.status === 400) && html`<${Filters} sources=${loaded.data?.Sources ?? []} />`}
      <${Show} from=${loaded}>${table}<//>
    </section>
  `;
}

/** @param {{ sources: string[] }} properties */
function Filters({ sources }) {
  const label = (/** @type {string} */ source) => (source === "direct" ? "Registered directly" : `From ${source}`);
  const choices = [["", "Any source"], ...sources.map((source) => [source, label(source)])];
  return html`<div class="row filters">
    <${Choice} name="health" label="Health" choices=${Object.entries(HEALTHS)} />
    ${(sources.length > 1 || view().source) && html`<${Choice} name="source" label="Source" choices=${choices} />`}
    <${Choice} name="sort" label="Order" choices=${Object.entries(ORDERS)} />
  </div>`;
}

/**
 * @param {ServiceRow} service @param {boolean} findsTags whether the servers can search for a tag
 * @param {boolean} lacksAnswer whether one of its names is in use and has no answer
 */
function serviceRow(service, findsTags, lacksAnswer) {
  const { Name, Tags, Sidecars, Sources = [] } = service;
  const sidecars = Sidecars?.Instances ? Sidecars : undefined;
  const isFailing = sidecars && statusOf(sidecars) !== "passing";
  const notes = Sources.filter((source) => source !== "direct");
  if (sidecars && !isFailing) notes.push(count(sidecars.Instances, "sidecar"));
  if (lacksAnswer) notes.push("a name in use has no answer");
  const search = searchText();
  const isWanted = (/** @type {string} */ tag) =>
    search.startsWith(TAG) ? tag.toLowerCase() === search.slice(TAG.length).trim() : search !== "" && tag.toLowerCase().includes(search);
  const link = (/** @type {import("./tags.js").TagItem} */ { text, tags }, /** @type {string} */ label) => {
    const to = { ...view(), from: null, search: tags.length > 1 ? text : TAG + text };
    return html`<${Link} to=${to} focus="search" title=${tags.join("\n")} aria-label="Search the tag ${label}">${label}<//>`;
  };
  return [
    lacksAnswer ? html`<${Mark} status="critical" label="down" />` : html`<${HealthMark} counts=${service} sidecars=${sidecars} />`,
    html`<${ServiceLink} name=${Name} /> <span class="note">${notes.join(", ")}</span>`,
    Tags.length > 0 && html`<${TagSummary} tags=${Tags} isWanted=${isWanted} link=${findsTags ? link : undefined} />`,
    html`<${HealthBar} counts=${service} isDown=${lacksAnswer || (sidecars && statusOf(sidecars) === "critical")} />
      ${isFailing && html`<div class="sidecars ${statusOf(sidecars)}">sidecars: ${healthText(sidecars)}</div>`}`,
  ];
}
