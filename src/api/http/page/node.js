// One node: its addresses, metadata, checks, instances, recent health and DNS names.

import { html } from "./vendor/preact.js";
import { usePlace } from "./api.js";
import { CheckList, InstanceList, Maintenance, MaintenanceCommand, useInstances, useIsOwnNode, useMaintenanceChecks } from "./instances.js";
import { Names, nodeNames } from "./names.js";
import { NodeRole, useLeader } from "./nodes.js";
import { Facts, HealthBar, Section, Show, Title } from "./parts.js";
import { Prose } from "./text.js";
import { Timeline, useCheckHistory } from "./timeline.js";
import { Link } from "./url.js";

/** @typedef {Instances & NodeAgent & { Node: CatalogNode, Checks: Check[] }} NodeOverview */

/** @param {{ name: string }} properties */
export function NodeView({ name }) {
  const place = usePlace();
  /** @type {Loaded<NodeOverview | null>} */
  const loaded = useInstances("node", name);
  const { data } = loaded;
  const leader = useLeader();
  const history = useCheckHistory({ node: name });
  const isOwnNode = useIsOwnNode(name);
  const maintenance = useMaintenanceChecks(isOwnNode);
  const missing = () =>
    html`<p>This datacenter has no such node${place.agent.ACLsEnabled && " that your token may read"}.</p>`;
  return html`
    <${Title} kind=${html`<${Link} to=${{ view: "nodes" }}>Nodes<//>`} name=${name}>
      ${data?.Role && html`<${NodeRole} node=${data} address=${data.Node.Address} leader=${leader} />`}
      ${data?.Version && html`<span class="quiet">lictor ${data.Version}</span>`}
      ${isOwnNode && html`<span class="badge">this agent</span>`}
      ${data && html`<${HealthBar} counts=${data.Health} />`}
      ${data && isOwnNode && html`<div class="end"><${Maintenance} name=${name} checks=${maintenance ?? data.Checks} /></div>`}
    <//>
    ${!data && html`<section><${Show} from=${loaded}>${missing}<//></section>`}
    ${
      data &&
      html`
      <div class="columns">
        <${Section} title="Checks of the node">
          <${CheckList} checks=${data.Checks} />
          ${!isOwnNode && html`<${MaintenanceCommand} node=${data.Node} checks=${data.Checks} />`}
        <//>
        <${Section} title="Addresses and metadata"><${Facts} pairs=${facts(data.Node)} /><//>
      </div>
      <${InstanceList} from=${loaded} history=${history} isOfNode />
    `
    }
    <div class="columns">
      <${Timeline} subject=${{ node: name }} checks=${history} />
      ${data && html`<${Names} names=${nodeNames(data.Node, place)} />`}
    </div>
  `;
}

/** @param {CatalogNode} node */
function facts({ ID, Address, TaggedAddresses, Meta }) {
  const tagged = Object.entries(TaggedAddresses ?? {}).filter(([, address]) => address !== Address);
  const pairs = [["address", Address], ...tagged.map(([tag, address]) => [`address ${tag}`, address]), ["ID", ID]];
  return [...pairs, ...Object.entries(Meta ?? {})].map(([name, value]) => [name, value && html`<code><${Prose} text=${value} isExact /></code>`]);
}
