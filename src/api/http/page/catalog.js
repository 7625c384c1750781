// The lists of services and of nodes. What fails comes first.

import { html } from "./vendor/preact.js";
import { pathOf, useData } from "./api.js";
import { HealthBar, Mark, Pages, ROWS, Search, Show, Table, Tags, Title, count, firstRow, statusOf } from "./parts.js";
import { NodeLink, ServiceLink, view } from "./url.js";

export function Services() {
  const row = (/** @type {ServiceSummary} */ service) => [
    html`<${Mark} status=${statusOf(service)} />`,
    html`<${ServiceLink} name=${service.Name} />`,
    html`<${Tags} tags=${service.Tags} />`,
    html`<${HealthBar} counts=${service} />`,
  ];
  return html`<${List} title="Services" head=${["status", "name", "tags", "health"]} row=${row} />`;
}

export function Nodes() {
  const row = (/** @type {NodeSummary} */ { Node, Address, Status, Instances }) => [
    html`<${Mark} status=${Status} />`,
    html`<${NodeLink} name=${Node} />`,
    html`<code>${Address}</code>`,
    count(Instances, "instance"),
  ];
  return html`<${List} title="Nodes" head=${["status", "name", "address", "instances"]} row=${row} />`;
}

/** @param {{ title: "Services" | "Nodes", head: string[], row: (item: any) => Content[] }} properties */
function List({ title, head, row }) {
  const noun = title.toLowerCase();
  const parameters = { search: view().search, [`${noun}_from`]: firstRow(), limit: ROWS };
  const overview = useData(pathOf("/v1/catalog/overview", parameters), { keepsOld: true });
  const table = (/** @type {Overview} */ { [title]: { Items, Matching } }) => html`
    <${Table} label=${title} head=${head} rows=${Items.map(row)} empty="There are no ${noun}." />
    <${Pages} total=${Matching} label="Pages of ${noun}" />
  `;
  return html`
    <${Title} name=${title}><${Search} label="Search ${noun}" /><//>
    <section><${Show} from=${overview}>${table}<//></section>
  `;
}
