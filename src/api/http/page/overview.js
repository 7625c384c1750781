// The first view: the size of the datacenter, what fails now, recent changes and the servers.

import { html } from "./vendor/preact.js";
import { pathOf, useData, usePlace } from "./api.js";
import { NameForm } from "./dns.js";
import {
  Events,
  HealthBar,
  Mark,
  Outdated,
  Pages,
  Search,
  Section,
  Show,
  Table,
  Title,
  firstRow,
  healthText,
  number,
  timeText,
  useHiding,
} from "./parts.js";
import { AgentScope, QueryChart, useQueries } from "./queries.js";
import { Address, Id, Prose } from "./text.js";
import { Link, NodeLink, ServiceLink, queryOf, searchText } from "./url.js";
import { Verdict } from "./verdict.js";

/** Number of rows of each list. */
const ROWS = 8;

/** @param {{ events: Loaded<AgentEvent[]>, status: Loaded<DatacenterStatus>, summary?: Summary, problems: Content }} properties */
export function Home({ events, status, summary, problems }) {
  const { datacenter, isOwn } = usePlace();
  const search = searchText();
  const parameters = { fold: "", maintenance: "", search, checks_from: firstRow(), limit: ROWS };
  /** @type {Loaded<Overview>} */
  const overview = useData(pathOf("/v1/catalog/overview", parameters), { keepsOld: true });
  const isFiltered = useHiding(overview) !== "no";
  const isLong = search || (overview.data?.Checks.Total ?? 0) > ROWS;
  const maintenance = overview.data?.Maintenance;
  const failing = status.data?.ServiceHealth.Failing;
  return html`
    <${Title} kind="Datacenter" name=${datacenter}><${NameForm} /><//>
    <${Verdict} summary=${summary} />
    <${Totals} overview=${overview.data} error=${overview.error} isFiltered=${isFiltered} failingServices=${failing} />
    <${FailingServices} status=${status} /> ${problems}
    <${Section} title="Failing now" tools=${isLong && html`<${Search} label="Search failing checks" />`}>
      <${Show} from=${overview}>${(/** @type {Overview} */ { Checks }) => html`<${Failing} checks=${Checks} isFiltered=${isFiltered} />`}<//>
    <//>
    ${maintenance && html`<${InMaintenance} checks=${maintenance.Checks} />`}
    <div class="columns">
      <div>${isOwn && html`<${Queries} />`}<${Servers} /></div>
      <${Section} title="Recent changes"><${Changes} events=${events} /><//>
    </div>
  `;
}

/** @param {{ overview?: Overview, error?: Failure, isFiltered: boolean, failingServices?: number }} properties */
function Totals({ overview, error, isFiltered, failingServices }) {
  /** @param {string} label @param {number | undefined} total @param {Query | null} to */
  const tile = (label, total, to, failing = 0) => {
    const content = html`
      <span class="quiet">${label}</span>
      <strong>${total !== undefined ? number(total) : error ? "?" : "…"}</strong>
      ${isFiltered && total === 0 && html`<span class="note">visible</span>`}
      ${failing > 0 && html` <span class="critical">${number(failing)} failing</span>`}
    `;
    return to ? html`<${Link} to=${to}>${content}<//>` : html`<div>${content}</div>`;
  };
  return html`<div class="tiles">
    ${tile("Services", overview?.Services.Total, { view: "services" }, failingServices)}
    ${tile("Nodes", overview?.Nodes.Total, { view: "nodes" }, overview?.Nodes.Failing)}
    ${tile("Instances", overview?.Instances, null)} ${tile("Failing checks", overview?.Checks.Failing, null)}
  </div>`;
}

/** The services that are down, and then the degraded ones. @param {{ status: Loaded<DatacenterStatus> }} properties */
function FailingServices({ status }) {
  const { Items = [], Failing: total = 0 } = status.data?.ServiceHealth ?? {};
  if (total === 0) return null;
  const row = (/** @type {ServiceHealth} */ service) => {
    const { Name, Datacenter, Condition, Counts, Sidecars, Cause, Reasons = [] } = service;
    const since = service.UnansweredSince ?? Cause?.Since;
    const level = Condition === "down" ? "critical" : "warning";
    return [
      html`<${Mark} status=${level} />`,
      html`${Datacenter ? Name : html`<${ServiceLink} name=${Name} />`} <strong class=${level}>${Condition}</strong>
        ${Reasons.map((reason) => html`<div class="note"><${Prose} text=${reason} /></div>`)}`,
      html`<${HealthBar} counts=${Counts} isDown=${Condition === "down"} />
        ${Sidecars.Passing < Sidecars.Instances && html`<div class="sidecars">sidecars: ${healthText(Sidecars)}</div>`}`,
      since
        ? html`<time datetime=${since}>${timeText(since)}</time>${Cause?.Approximate && " or earlier"}`
        : html`<span class="quiet">not known</span>`,
    ];
  };
  const rows = Items.slice(0, Math.min(total, ROWS)).map(row);
  const all = html`<${Link} to=${{ view: "services", health: "failing" }}>All ${number(total)}<//>`;
  return html`<${Section} title="Down or degraded" tools=${total > rows.length && all}>
    <${Outdated} from=${status} />
    <${Table} label="Failing services" head=${["status", "service", "health", "failing since"]} rows=${rows} />
  <//>`;
}

/** @param {{ checks: Part<Check>, isFiltered: boolean }} properties */
function Failing({ checks, isFiltered }) {
  if (checks.Failing === 0 && isFiltered) return html`<p>No check fails that you may read.</p>`;
  if (checks.Failing === 0) return html`<p><${Mark} status="passing" /> No check fails.</p>`;
  const row = (/** @type {Check} */ { Status, ServiceName, ServiceID, Name, CheckID, Node, Output }) => [
    html`<${Mark} status=${Status} />`,
    ServiceName
      ? html`<${ServiceLink} name=${ServiceName} /> ${ServiceID !== ServiceName && html`<div><${Id} text=${ServiceID} /></div>`}`
      : html`<span class="quiet">whole node</span>`,
    html`<${NodeLink} name=${Node} />`,
    html`<${Prose} text=${Name || CheckID} />`,
    Output && html`<code class="brief"><${Prose} text=${Output} isExact /></code>`,
  ];
  const head = ["status", "service", "node", "check", "output"];
  return html`
    <${Table} label="Failing checks" head=${head} rows=${checks.Items.map(row)} empty="No further check fails." />
    <${Pages} total=${checks.Matching} rows=${ROWS} label="Pages of failing checks" />
  `;
}

/** The nodes and instances in maintenance. @param {{ checks: Part<Check> }} properties */
function InMaintenance({ checks: { Items, Total } }) {
  if (Total === 0) return null;
  const row = (/** @type {Check} */ { ServiceName, Node, Output }) => [
    html`<${Mark} status="maintenance" />`,
    ServiceName ? html`<${ServiceLink} name=${ServiceName} />` : html`<span class="quiet">whole node</span>`,
    html`<${NodeLink} name=${Node} />`,
    html`<${Prose} text=${Output} isExact />`,
  ];
  return html`<${Section} title="In maintenance">
    <${Table} label="Nodes and instances in maintenance" head=${["status", "service", "node", "reason"]} rows=${Items.map(row)} />
    ${Total > Items.length && html`<p class="note">These are the first ${Items.length} of ${number(Total)}.</p>`}
  <//>`;
}

const Queries = () => html`
  <${Section} title="DNS queries of the last hour" tools=${html`<${Link} to=${{ view: "dns" }}>Frequent names<//>`}>
    <${AgentScope} />
    <${Show} from=${useQueries()}>${(/** @type {DnsHistory} */ history) => html`<${QueryChart} history=${history} />`}<//>
  <//>
`;

/**
 * The events of this agent. For another datacenter, or without the right to read them, a server has those of the catalog.
 * @param {{ events: Loaded<AgentEvent[]> }} properties
 */
function Changes({ events }) {
  const asksServer = !usePlace().isOwn || events.error?.status === 403;
  /** @type {Loaded<HealthHistory>} */
  const history = useData(asksServer ? pathOf("/v1/health/history") : undefined);
  const list = (/** @type {AgentEvent[]} */ events) =>
    html`<${Events} events=${events} rows=${ROWS} empty="Nothing has changed." />`;
  return html`<${Show} from=${asksServer ? { ...history, data: history.data?.Events } : events}>${list}<//>`;
}

/** @typedef {{ Node: string, Address: string, Leader: boolean, Voter: boolean, ReadReplica?: boolean }} Server */

/** What the gossip pool says about a server that is not alive, by the status of the member. */
const ABSENCES = new Map([
  [2, "is leaving"],
  [3, "has left"],
  [4, "does not respond"],
]);

function Servers() {
  const { datacenter, isOwn } = usePlace();
  // The Raft configuration keeps a dead server, and without a leader the catalog shows it as healthy.
  const parameters = { wan: isOwn ? null : 1, filter: 'Tags.role == "consul"' };
  /** @type {Loaded<{ Name: string, Status: number, Tags: Record<string, string> }[]>} */
  const { data: members = [] } = useData(`/v1/agent/members${queryOf(parameters)}`);
  /** @param {Server} server @param {number} _ @param {Server[]} all */
  const row = ({ Node, Address: address, Leader, Voter, ReadReplica }, _, all) => {
    const member = members.find(({ Name }) => Name === (isOwn ? Node : `${Node}.${datacenter}`));
    const status = member?.Status;
    const absence = status && ABSENCES.get(status);
    const voter = all.some(({ Leader }) => Leader) ? "follower" : "voter without a leader";
    const role = Leader ? "leader" : Voter ? voter : ReadReplica ? "read replica" : "has no vote yet";
    return [
      html`<${Mark} status=${absence ? "critical" : status ? "passing" : ""} label=${absence || (status ? "alive" : "not known")} />`,
      html`<${NodeLink} name=${Node} />`,
      html`<${Address} text=${address} />`,
      absence ? html`<span class="critical">${absence}</span>` : role,
      member?.Tags.lictor,
    ];
  };
  // Autopilot removes a dead server after some seconds. No check fails then, so the page warns of only two voters.
  const table = (/** @type {{ Servers: Server[] }} */ { Servers }) => html`
    <${Table} label="Servers" head=${["status", "name", "address", "role", "version"]} rows=${Servers.map(row)} />
    ${Servers.filter(({ Voter }) => Voter).length === 2 && html`<p><${Mark} status="warning" /> Only two servers vote, so writes need both.</p>`}
  `;
  return html`<${Section} title="Servers">
    <${Show} from=${useData(pathOf("/v1/operator/raft/configuration"))}>${table}<//>
  <//>`;
}
