// One service: its instances, neighbours in the mesh, recent health and DNS names.

import { html } from "./vendor/preact.js";
import { pathOf, useData, usePlace } from "./api.js";
import { Graph, hasEdges } from "./graph.js";
import { InstanceList, useInstances } from "./instances.js";
import { Names, serviceNames } from "./names.js";
import { HealthBar, HealthMark, Section, Show, Title, healthText, isMeshOff, statusOf } from "./parts.js";
import { Timeline, useCheckHistory } from "./timeline.js";
import { Link } from "./url.js";
import { Outages, Users, useOutages } from "./users.js";

/** Time between two loads of the prepared queries, which rarely change, in ms. */
const QUERIES_PAUSE = 60_000;

/** @param {{ name: string }} properties */
export function ServiceView({ name }) {
  const { datacenter, isOwn, domain } = usePlace();
  /** @type {Loaded<Instances & { Tags: string[] }>} */
  const instances = useInstances("service", name);
  /** @type {Loaded<Topology>} */
  const topology = useData(pathOf(`/v1/connect/topology/${encodeURIComponent(name)}`));
  /** @type {Loaded<{ Name: string, Service: { Service: string }, Template?: { Type: string } }[]>} */
  const prepared = useData(pathOf("/v1/query"), { pause: QUERIES_PAUSE });
  const queries = (prepared.data ?? []).filter(
    (it) => !it.Template?.Type && it.Service.Service.toLowerCase() === name.toLowerCase(),
  );
  const { Health: health, Tags: tags = [], Items: shown = [] } = instances.data ?? {};
  const ports = new Set(shown.flatMap(({ Service }) => Service.Ports ?? []).map(({ Name }) => Name.toLowerCase()));
  const names = serviceNames(
    name,
    { datacenter, isOwn, domain },
    tags,
    [...ports],
    queries.map(({ Name }) => Name),
    topology.data,
  );
  const explained = { name: `${name}.service.${isOwn ? "" : `${datacenter}.`}${domain}` };
  const history = useCheckHistory({ service: name });
  const outages = useOutages()(name);
  const sidecars = useSidecars(name);
  const isDown = outages.some(({ Old }) => !Old) || (sidecars && statusOf(sidecars.health) === "critical");
  const isConnected = topology.data && hasEdges(topology.data);
  // A name without instances can still have traffic rules.
  const exists = health?.Instances !== 0 || isConnected;
  const mesh = html`<${Section} title="Upstreams and downstreams">
    <${Show} from=${topology}>${(/** @type {Topology} */ data) => html`<${Graph} name=${name} health=${health} topology=${data} />`}<//>
  <//>`;
  return html`
    <${Title} kind=${html`<${Link} to=${{ view: "services" }}>Services<//>`} name=${name}>
      ${health && html`<${HealthBar} counts=${health} isDown=${isDown} />`}
      ${sidecars && html`<${Sidecars} ...${sidecars} />`}
      <${Link} class="button end" to=${explained}>What does DNS answer?<//>
    <//>
    <${Outages} outages=${outages} />
    <${InstanceList} from=${instances} history=${history} />
    ${isConnected && mesh}
    <${Users} name=${name} />
    <div class="columns">
      <${Timeline} subject=${{ service: name }} checks=${history} />
      ${exists && html`<${Names} names=${names} />`}
    </div>
    ${exists && !isConnected && !isMeshOff(topology) && mesh}
  `;
}

/** Loads the health of the sidecars of a service, and the service name of the worst one. @param {string} name */
function useSidecars(name) {
  /** @type {Loaded<{ Health: Counts, Items: { Service: { Service: string, Kind?: string } }[] }>} */
  const { data } = useData(pathOf(`/v1/catalog/overview/service/${encodeURIComponent(name)}`, { sidecars: "", limit: 1 }));
  const first = data?.Items[0]?.Service;
  if (!data || first?.Kind !== "connect-proxy" || first.Service.toLowerCase() === name.toLowerCase()) return null;
  return { health: data.Health, service: first.Service };
}

/** @param {{ health: Counts, service: string }} properties */
const Sidecars = ({ health, service }) =>
  html`<span><${HealthMark} counts=${health} /> <${Link} to=${{ service }}>sidecars: ${healthText(health)}<//></span>`;
