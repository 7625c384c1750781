// All datacenters, with their health, their distance, and the age of this agent's copy of their catalog.

import { html } from "./vendor/preact.js";
import { pathOf, useData, usePlace } from "./api.js";
import { Facts, Mark, Outdated, Title, number, reasonOf, useHiding } from "./parts.js";
import { Link } from "./url.js";
import { useSummary } from "./verdict.js";

/** The error of a network coordinate before its first measurement. */
const ERROR_UNMEASURED = 1.5;
/** Time between two loads of the status of each datacenter, in ms. */
const STATUS_PAUSE = 15_000;

/** Returns the names of all datacenters. Those that this agent knows remain while no server responds. */
export function useDatacenters() {
  const { agent } = usePlace();
  /** @type {Loaded<string[]>} */
  const { data = [] } = useData("/v1/catalog/datacenters");
  const others = new Set([...data, ...Object.keys(agent.Catalogs)]);
  others.delete(agent.Datacenter);
  return [agent.Datacenter, ...[...others].sort()];
}

export function Datacenters() {
  const { agent } = usePlace();
  /** @type {Loaded<{ Datacenter: string, Coordinates: { Coord: Coordinate }[] }[]>} */
  const coordinates = useData("/v1/coordinate/datacenters");
  const serversOf = (/** @type {string} */ name) =>
    (coordinates.data?.find(({ Datacenter }) => Datacenter === name)?.Coordinates ?? []).map(({ Coord }) => Coord);
  const distance = (/** @type {string} */ name) => {
    if (!coordinates.data) return coordinates.error ? `not known: ${reasonOf(coordinates.error)}` : "Loading…";
    return roundTrip(serversOf(agent.Datacenter), serversOf(name));
  };
  return html`
    <${Title} name="Datacenters" />
    <div class="datacenters">
      ${useDatacenters().map((name) => html`<${Datacenter} key=${name} name=${name} distance=${distance(name)} />`)}
    </div>
    <p class="note">
      Round trips are estimated between the servers. An agent keeps a replica of another datacenter while DNS clients ask
      for its names.
    </p>
  `;
}

/** Returns the median of the estimated round trips between two groups of servers. @param {Coordinate[]} own @param {Coordinate[]} other */
function roundTrip(own, other) {
  const measured = (/** @type {Coordinate[]} */ all) =>
    all.filter((coordinate) => coordinate.Error < ERROR_UNMEASURED || coordinate.Vec.some(Boolean));
  const all = measured(own).flatMap((from) => measured(other).map((to) => seconds(from, to)));
  if (all.length === 0) return "not measured yet";
  const ms = 1_000 * all.sort((a, b) => a - b)[Math.floor(all.length / 2)];
  return `${ms.toFixed(ms < 10 ? 1 : 0)} ms`;
}

/** @param {Coordinate} from @param {Coordinate} to */
function seconds(from, to) {
  const distance = Math.hypot(...from.Vec.map((value, at) => value - to.Vec[at])) + from.Height + to.Height;
  const adjusted = distance + from.Adjustment + to.Adjustment;
  return adjusted > 0 ? adjusted : distance;
}

/** @param {{ name: string, distance: string }} properties */
function Datacenter({ name, distance }) {
  const { agent } = usePlace();
  const isOwn = name === agent.Datacenter;
  const dc = isOwn ? null : name;
  /** @type {Loaded<Overview>} */
  const overview = useData(pathOf("/v1/catalog/overview", { dc, fold: "", maintenance: "", limit: 0 }));
  const isFiltered = useHiding(overview) !== "no";
  /** @type {Loaded<DatacenterStatus>} */
  const status = useData(pathOf("/v1/agent/status", { dc }), { pause: STATUS_PAUSE });
  const summary = useSummary(status);
  const data = overview.error ? undefined : overview.data;
  const visible = (/** @type {number} */ total) => (isFiltered && total === 0 ? "none visible" : number(total));
  const size = (/** @type {Part<unknown>} */ { Total, Failing }) =>
    html`${visible(Total)}${Failing > 0 && html`, <span class="critical">${number(Failing)} failing</span>`}`;
  const copy = agent.Catalogs[name];
  const outdated = copy?.Reason && html`, <span class="critical">outdated</span>, because ${copy.Reason}`;
  const age = copy && html`${ageText(copy.AgeSeconds)} old${outdated}`;
  const pairs = [
    ["Services", data ? size(data.Services) : ""],
    ["Nodes", data ? size(data.Nodes) : ""],
    ["Instances", data ? visible(data.Instances) : ""],
    ["Round trip", isOwn ? "" : distance],
    [isOwn && agent.Server ? "Catalog here" : "Replica here", age || "none"],
  ];
  return html`<section aria-label=${name}>
    <div class="bar">
      <h2><${Link} to=${{ dc }}>${name}<//></h2>
      ${isOwn && html`<span class="badge">this agent</span>`}
    </div>
    <p>${summary ? html`<${Mark} status=${summary.status} /> ${summary.label}: ${summary.text}` : "Loading…"}</p>
    ${data && html`<${Outdated} from=${overview} />`}
    <${Facts} pairs=${pairs} />
  </section>`;
}

/** @param {number} seconds */
const ageText = (seconds) =>
  seconds < 120
    ? `${seconds} s`
    : seconds < 7_200
      ? `${Math.floor(seconds / 60)} min`
      : `${Math.floor(seconds / 3_600)} h`;
