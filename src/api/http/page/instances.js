// The instances of a service or node with their checks, and the maintenance mode.

import { html, useRef, useState } from "./vendor/preact.js";
import { pathOf, readOnce, useData, usePlace, write } from "./api.js";
import { Change } from "./changes.js";
import { Empty, Facts, Mark, Pages, ROWS, Search, Section, Show, firstRow, isMaintenance, worst } from "./parts.js";
import { TagSummary, Tags } from "./tags.js";
import { Address, Id, Prose, addressText, shellWord } from "./text.js";
import { noteOf } from "./timeline.js";
import { NodeLink, ServiceLink, queryOf, searchText } from "./url.js";

const MAINTENANCE_CHECKS = `/v1/agent/checks${queryOf({ filter: 'CheckID matches "^_(node|service)_maintenance"' })}`;

/** Loads the selected part of the instances. @param {"service" | "node"} kind @param {string} name */
export function useInstances(kind, name) {
  const parameters = { search: searchText(), from: firstRow(), limit: ROWS };
  return useData(pathOf(`/v1/catalog/overview/${kind}/${encodeURIComponent(name)}`, parameters), { keepsOld: true });
}

/** Returns whether a node of the selected datacenter is that of this agent. @param {string} node */
export function useIsOwnNode(node) {
  const { agent, isOwn } = usePlace();
  return isOwn && node.toLowerCase() === agent.Node.toLowerCase();
}

/**
 * Loads the maintenance checks of this agent. The catalog lacks their changes while there is no leader.
 * @param {boolean} isNeeded
 * @returns {Check[] | undefined}
 */
export function useMaintenanceChecks(isNeeded) {
  const { data } = useData(isNeeded ? MAINTENANCE_CHECKS : undefined);
  return data && Object.values(data);
}

/** @param {{ from: Loaded<Instances>, history: CheckHistory[], isOfNode?: boolean }} properties */
export function InstanceList({ from, history, isOfNode }) {
  const { datacenter, isOwn } = usePlace();
  const maintenance = useMaintenanceChecks(isOwn);
  const empty = isOfNode ? "There are no instances." : `No service with this name is registered in ${datacenter}.`;
  const list = (/** @type {Instances} */ { Health, Matching, Items, SharedTags = [], Excused = [], RoleFaults = [] }) => html`
    ${RoleFaults.map((text) => html`<p><${Mark} status="critical" /> ${text}</p>`)}
    ${SharedTags.length > 0 && html`<p class="shared"><span class="note">Tags of all instances</span> <${Tags} tags=${SharedTags} /></p>`}
    ${Matching === 0 && html`<${Empty} text=${Health.Instances > 0 ? "Nothing matches the search." : empty} />`}
    <ul class="instances">
      ${Items.map((it) => html`<${Item} key=${`${it.Node.Node}/${it.Service.ID}`} instance=${withReasons(it, Excused)} isOfNode=${isOfNode} shared=${SharedTags} maintenance=${maintenance} history=${history} />`)}
    </ul>
    <${Pages} total=${Matching} label="Pages of instances" />
  `;
  return html`<${Section} title="Instances" tools=${html`<${Search} label="Search name, address or tag" />`}>
    <${Show} from=${from}>${list}<//>
  <//>`;
}

/**
 * Replaces the status of the excused checks of an instance by `maintenance` or `standby`.
 * @param {Instance} instance
 * @param {NonNullable<Instances["Excused"]>} excused
 */
function withReasons(instance, excused) {
  const withReason = (/** @type {Check} */ check) => {
    const found = excused.find(({ Node, CheckID }) => Node === check.Node && CheckID === check.CheckID);
    return found ? { ...check, Status: found.Reason, Type: [check.Type, check.Status].filter(Boolean).join(", ") } : check;
  };
  return { ...instance, Checks: instance.Checks.map(withReason) };
}

/**
 * An instance. Its details are open at first if it fails. It leaves out the tags in `shared`.
 * @param {{ instance: Instance, isOfNode?: boolean, shared: string[], maintenance?: Check[], history: CheckHistory[] }} properties
 */
function Item({ instance: { Node, Service, Checks }, isOfNode, shared, maintenance, history }) {
  const host = Service.Address || Node.Address;
  const address = Service.Port ? addressText(host, Service.Port) : Service.SocketPath || host;
  const tags = Service.Tags.filter((tag) => !shared.includes(tag));
  const own = Checks.filter(({ ServiceID }) => ServiceID);
  const facts = [["ID", Service.ID], ...Object.entries(Service.Meta ?? {})];
  // Servers are registered by the leader, not by their agents.
  const hasMaintenance = Service.ID !== "consul";
  const isOwn = useIsOwnNode(Node.Node);
  const since = !["passing", "standby"].includes(worst(Checks)) && noteOf(history, Node.Node, Service.ID);
  const [wanted, setWanted] = useState(/** @type {boolean | null} */ (null));
  const isOpen = wanted ?? !["passing", "standby"].includes(worst(isOfNode ? own : Checks));
  // A `summary` element must not contain links, so a button opens the details. Its clicks reach the row.
  const toggle = (/** @type {FieldEvent} */ { target }) => target.closest("a") || setWanted(!isOpen);
  return html`<li>
    <div class="summary" onClick=${toggle}>
      <button aria-expanded=${isOpen} aria-label="Details of ${Service.ID}" />
      <${Mark} status=${worst(Checks)} />
      <strong>${isOfNode ? html`<${ServiceLink} name=${Service.Service} />` : html`<${NodeLink} name=${Node.Node} />`}</strong>
      <span>
        <${Address} text=${address} />
        ${Service.Ports?.map(({ Name, Port }) => html` <span class="note">${Name} <code class="unbroken">${Port}</code></span>`)}
      </span>
      <span><${TagSummary} tags=${tags} />${worst(Checks) === "standby" && html`${" "}<span class="note">on standby</span>`}</span>
      ${Service.ID !== Service.Service && html`<${Id} text=${Service.ID} />`}
      ${since && html`<span class="note since">${since}</span>`}
    </div>
    ${
      isOpen &&
      html`<div class="details">
      <${CheckList} checks=${isOfNode ? own : Checks} />
      <div>
        <${Facts} pairs=${facts.map(([key, value]) => [key, html`<code><${Prose} text=${value} isExact /></code>`])} />
        ${tags.length > 0 && html`<p><${Tags} tags=${tags} /></p>`}
        ${hasMaintenance && isOwn && html`<${Maintenance} id=${Service.ID} name=${Service.ID} checks=${maintenance ?? own} />`}
        ${hasMaintenance && !isOwn && html`<${MaintenanceCommand} node=${Node} id=${Service.ID} checks=${Checks} />`}
      </div>
    </div>`
    }
  </li>`;
}

/** @param {{ checks: Check[] }} properties */
export function CheckList({ checks }) {
  if (checks.length === 0) return html`<p class="quiet">There are no checks.</p>`;
  const item = (/** @type {Check} */ { Status, Name, CheckID, ServiceID, Type, Notes, Output }) => html`<li>
    <${Mark} status=${isMaintenance(CheckID) ? "maintenance" : Status} /> <${Prose} text=${Name || CheckID} /> <span class="note">${ServiceID ? Type : `${Type} node check`}</span>
    ${Notes && html`<p class="quiet"><${Prose} text=${Notes} isExact /></p>`} ${Output && html`<pre><${Prose} text=${Output} isExact /></pre>`}
  </li>`;
  // Failing checks come first, and those of an instance before those of its node.
  const rank = (/** @type {Check} */ { Status, ServiceID }) => (Status === "passing" ? 2 : 0) + (ServiceID ? 0 : 1);
  return html`<ul class="checks">${checks.toSorted((a, b) => rank(a) - rank(b)).map(item)}</ul>`;
}

/** Returns the ID of the maintenance check of an instance, or without `id` that of a node. @param {string} [id] */
const maintenanceId = (id) => (id ? `_service_maintenance:${id}` : "_node_maintenance");

/** @param {Check[]} checks @param {string} [id] */
const isInMaintenance = (checks, id) => checks.some(({ CheckID }) => CheckID === maintenanceId(id));

/**
 * The command that starts or ends the maintenance of an instance on another node, or without `id` that of the node.
 * @param {{ node: CatalogNode, id?: string, checks: Check[] }} properties
 */
export function MaintenanceCommand({ node, id, checks }) {
  const { datacenter, isOwn } = usePlace();
  const isOn = isInMaintenance(checks, id);
  const hasAgent = node.Meta?.["lictor-version"] || checks.some(({ CheckID }) => CheckID === "serfHealth");
  if (!hasAgent && node.Meta?.["external-node"] !== "true")
    return html`<p class="note">A node without an agent has no maintenance mode.</p>`;
  const flags = [
    ...(hasAgent ? [] : ["-external", `-node=${shellWord(node.Node)}`, !isOwn && `-datacenter=${shellWord(datacenter)}`]),
    id && `-service=${shellWord(id)}`,
    isOn ? "-disable" : "-enable",
  ];
  return html`<p class="note">
    To ${isOn ? "end" : "start"} its maintenance, run this on ${hasAgent ? node.Node : "the host with admin.token"}:${" "}
    <code>sudo lictor maint${flags.filter(Boolean).map((flag) => html`${" "}<span class="flag">${flag}</span>`)}</code>
  </p>`;
}

/** Says in a dialog if the checks of an instance or node of this agent have changed. @param {{ id?: string }} properties */
function LaterStatus({ id = "" }) {
  /** @type {Loaded<Record<string, Check>>} */
  const { data } = useData(`/v1/agent/checks${queryOf({ filter: `ServiceID == ${JSON.stringify(id)}` })}`);
  const status = data && worst(Object.values(data).filter(({ CheckID }) => !isMaintenance(CheckID)));
  const first = useRef(status);
  first.current ??= status;
  if (!status || status === first.current) return null;
  return html`<p class="alert" role="alert">Its checks have changed from ${first.current} to ${status} in the meantime.</p>`;
}

/**
 * Starts or ends the maintenance of an instance of this agent, or without `id` that of its node.
 * @param {{ id?: string, name: string, checks: Check[] }} properties
 */
export function Maintenance({ id, name, checks }) {
  const isOn = isInMaintenance(checks, id);
  const path = id ? `/v1/agent/service/maintenance/${encodeURIComponent(id)}` : "/v1/agent/maintenance";
  const run = async (/** @type {Record<string, string>} */ { reason }) => {
    // The agent would keep the first reason, and report a success.
    const current = isOn ? {} : await readOnce(MAINTENANCE_CHECKS).catch(() => ({}));
    const started = current[maintenanceId(id)];
    if (started) throw new Error(`Another client has started the maintenance already, with the reason: ${started.Notes}`);
    await write("PUT", path, { enable: String(!isOn), reason });
    return `The maintenance of ${name} has ${isOn ? "ended" : "started"}.`;
  };
  const [label, subject] = [
    isOn ? "End maintenance" : "Start maintenance",
    id ? "this instance" : "the instances on this node",
  ];
  return html`<${Change} label=${label} title="${label} of ${name}" action=${label} run=${run}>
    <p>${isOn ? `DNS returns ${subject} again, unless a check is critical.` : `DNS leaves out ${subject} until the maintenance ends.`}</p>
    ${!isOn && html`<label>Reason <input name="reason" autocomplete="off" /></label>`}
    <${LaterStatus} id=${id} />
  <//>`;
}
