// The view with the nodes of the catalog and, with access control, the invited hosts.

import { html } from "./vendor/preact.js";
import { pathOf, useData, usePlace } from "./api.js";
import { Hosts } from "./hosts.js";
import { Choice, HealthBar, Mark, Pages, ROWS, Search, Show, Table, Title, count, firstRow, statusOf } from "./parts.js";
import { Address, addressText } from "./text.js";
import { Link, NodeLink, searchText, view } from "./url.js";

const HEALTHS = { "": "Any health", failing: "Not healthy", passing: "Healthy" };
const ROLE_CHOICES = { "": "Any role", server: "Servers", client: "Client agents", external: "Without an agent" };
/** @type {Record<string, string>} */
const ROLES = { server: "server", client: "client agent", external: "no agent" };

/**
 * Servers that do not know the parameter `node_details` send only the summary, and cannot filter.
 * @typedef {NodeSummary & Counts & NodeAgent & { Worst?: Record<"Service" | "ID" | "Status", string> | null, InMaintenance?: boolean }} NodeRow
 */

export function Nodes() {
  const { ACLsEnabled } = usePlace().agent;
  const showsHosts = ACLsEnabled && view().list === "hosts";
  return html`
    <${Title} name="Nodes">${!showsHosts && html`<${Search} label="Search nodes" />`}<//>
    ${
      ACLsEnabled &&
      html`<nav class="lists" aria-label="Lists">
        <${Link} to=${{ view: "nodes" }} aria-current=${showsHosts ? null : "true"}>All nodes<//>
        <${Link} to=${{ view: "nodes", list: "hosts" }} aria-current=${showsHosts ? "true" : null}>Invited hosts<//>
      </nav>`
    }
    <${showsHosts ? Hosts : NodeList} />
  `;
}

/** The list of nodes, with the role, the version and the worst instance of each. What fails comes first. */
function NodeList() {
  const { health, role } = view();
  const parameters = { node_details: "", search: searchText(), node_health: health, role, nodes_from: firstRow(), limit: ROWS };
  /** @type {Loaded<{ Nodes: Part<NodeRow> }>} */
  const loaded = useData(pathOf("/v1/catalog/overview", parameters), { keepsOld: true });
  const leader = useLeader();
  const hasDetails = loaded.data?.Nodes.Items.every(({ Role }) => Role) ?? loaded.error?.status === 400;
  const table = (/** @type {{ Nodes: Part<NodeRow> }} */ { Nodes: { Items, Matching, Total } }) => {
    const head = ["status", "name", "address", ...(hasDetails ? ["role", "version", "worst instance", "health"] : ["instances"])];
    const empty = Total > 0 ? "No node matches the filters." : "There are no nodes.";
    return html`
      <${Table} label="Nodes" head=${head} rows=${Items.map((node) => row(node, leader))} empty=${empty} />
      <${Pages} total=${Matching} label="Pages of nodes" />
    `;
  };
  return html`
    <section class="nodes">
      ${
        hasDetails &&
        html`<div class="row filters">
          <${Choice} name="health" label="Health" choices=${Object.entries(HEALTHS)} />
          <${Choice} name="role" label="Role" choices=${Object.entries(ROLE_CHOICES)} />
        </div>`
      }
      <${Show} from=${loaded}>${table}<//>
    </section>
  `;
}

/** Returns the address and port of the leader of the selected datacenter, if one is known. @returns {string | undefined} */
export function useLeader() {
  const { data, error } = useData(pathOf("/v1/status/leader"));
  return error ? undefined : data;
}

/** The role of a node, and whether it is the leader. @param {{ node: NodeAgent, address: string, leader?: string }} properties */
export function NodeRole({ node: { Role = "", ServerPort }, address, leader }) {
  const isLeader = Role === "server" && addressText(address, ServerPort) === leader;
  return html`<span class="unbroken ${Role === "external" ? "quiet" : ""}">
    ${ROLES[Role]}${isLeader && html`${" "}<span class="badge leader">leader</span>`}
  </span>`;
}

/** @param {NodeRow} node @param {string} [leader] */
function row(node, leader) {
  const { Node, Status, Role, Version, Worst, Instances, InMaintenance } = node;
  const isPlanned = statusOf(node) === "maintenance";
  // Failing instances do not mean that the node is down.
  const mark =
    Status === "passing" && Worst && !isPlanned
      ? html`<${Mark} status="warning" label="an instance fails" />`
      : html`<${Mark} status=${InMaintenance ? "maintenance" : Status} />`;
  const first = [mark, html`<${NodeLink} name=${Node} />`, html`<${Address} text=${node.Address} />`];
  if (!Role) return [...first, count(Instances, "instance")];
  const worst =
    Worst &&
    html`<${Mark} status=${isPlanned ? "maintenance" : Worst.Status} />${" "}
      <${Link} to=${{ service: Worst.Service, search: Worst.ID }} title=${Worst.ID}>${Worst.Service}<//>`;
  return [
    ...first,
    html`<${NodeRole} node=${node} address=${node.Address} leader=${leader} />`,
    Version,
    worst,
    Instances > 0 ? html`<${HealthBar} counts=${node} />` : html`<span class="quiet">no instances</span>`,
  ];
}
