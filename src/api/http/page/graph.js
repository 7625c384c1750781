// A service between its downstreams and upstreams, with the intentions on the edges and the splits in the boxes.

import { html, useContext, useState } from "./vendor/preact.js";
import { usePlace } from "./api.js";
import { Empty, HealthMark, Hidden, Mark, healthText, number } from "./parts.js";
import { Link } from "./url.js";

/** Number of neighbours on each side that are shown at first. */
const NEIGHBOURS_SHOWN = 8;

/** Status and text for each result of the intentions. @type {Record<string, [string, string]>} */
const VERDICTS = {
  allow: ["passing", "allowed"],
  deny: ["critical", "denied"],
  permissions: ["warning", "checked for each request"],
  mixed: ["warning", "partly allowed"],
  hidden: ["", "your token may not read the intention"],
};

/** Returns whether a service has a neighbour or a traffic rule. @param {Topology} topology */
export const hasEdges = ({ Targets, Downstreams, Upstreams }) => Downstreams.Total + Upstreams.Total + Targets.length > 0;

/** @param {{ name: string, health?: Counts, topology: Topology }} properties */
export function Graph({ name, health, topology }) {
  const { InMesh, Targets, Downstreams, Upstreams } = topology;
  const [showsAll, setShowsAll] = useState(false);
  const none = useContext(Hidden) === "no" ? "none" : "none visible";
  if (!hasEdges(topology)) {
    const text = InMesh
      ? "No proxy or intention connects this service with another one."
      : "This service is not in the mesh.";
    return html`<${Empty} text=${text} />`;
  }
  const [from, to] = [Downstreams, Upstreams].map(({ Items }) =>
    Items.slice(0, showsAll ? undefined : NEIGHBOURS_SHOWN),
  );
  const hasMore = Math.max(Downstreams.Total, Upstreams.Total) > NEIGHBOURS_SHOWN;
  const side = (/** @type {string} */ title, /** @type {Neighbour[]} */ shown, /** @type {number} */ total) => html`
    <h3 class=${title.toLowerCase()}>${title}${shown.length < total && ` (${shown.length} of ${number(total)})`}</h3>
    <ul class=${title.toLowerCase()} aria-label=${title}>
      ${shown.map((neighbour) => html`<li><${Box} neighbour=${neighbour} /></li>`)}
      ${total === 0 && html`<li class="quiet">${none}</li>`}
    </ul>
  `;
  return html`
    <div class="graph">
      ${side("Downstreams", from, Downstreams.Total)}
      <${Edges} neighbours=${from} isInbound />
      <div class="box center">
        <div>${health && html`<${HealthMark} counts=${health} />`} <strong>${name}</strong></div>
        ${health && html`<div class="note"><${HealthText} counts=${health} /></div>`}
        <${Splits} targets=${Targets} />
      </div>
      <${Edges} neighbours=${to} />
      ${side("Upstreams", to, Upstreams.Total)}
    </div>
    ${hasMore && html`<button onClick=${() => setShowsAll(!showsAll)}>${showsAll ? "Show fewer" : "Show more"}</button>`}
  `;
}

/** Returns the result of the intentions. With traffic rules, those of the targets decide. @param {Neighbour} neighbour */
function actionOf({ Intention, Targets = [] }) {
  const verdicts = Targets.length > 0 ? Targets.map((target) => target.Intention) : [Intention];
  const actions = new Set(verdicts.map((verdict) => verdict?.Action ?? "hidden"));
  return actions.has("hidden") ? "hidden" : actions.size > 1 ? "mixed" : [...actions][0];
}

/** Curves from the middle of one side to rows of equal height. @param {{ neighbours: Neighbour[], isInbound?: boolean }} properties */
function Edges({ neighbours, isInbound }) {
  const edge = (/** @type {Neighbour} */ neighbour, /** @type {number} */ at) => {
    const row = (100 * (at + 0.5)) / neighbours.length;
    const [from, to] = isInbound ? [row, 50] : [50, row];
    const style = `${VERDICTS[actionOf(neighbour)][0]} ${neighbour.Configured ? "" : "unused"}`;
    return html`<path class=${style} d="M0 ${from} C55 ${from} 45 ${to} 100 ${to}" />`;
  };
  return html`<div class="edges ${isInbound ? "inbound" : "outbound"} ${neighbours.length > 0 ? "" : "empty"}" aria-hidden="true">
    <svg viewBox="0 0 100 100" preserveAspectRatio="none">${neighbours.map(edge)}</svg>
  </div>`;
}

/** @param {{ neighbour: Neighbour }} properties */
function Box({ neighbour }) {
  const { Name, Datacenter, Configured, Health, Intention, Targets = [] } = neighbour;
  const [status, text] = VERDICTS[actionOf(neighbour)];
  const isByOne = Targets.every((target) => JSON.stringify(target.Intention) === JSON.stringify(Intention));
  const rule = html` by <${Link} to=${{ view: "intentions", search: Intention?.DestinationName }}>
    ${Intention?.SourceName} → ${Intention?.DestinationName}
  <//>`;
  const reason = Intention && isByOne && (Intention.SourceName ? rule : " by default");
  return html`<div class="box ${Configured ? "" : "unused"}">
    <div>
      ${Health ? html`<${HealthMark} counts=${Health} />` : html`<${Mark} status="" />`}
      ${" "}<strong><${TargetLink} service=${Name} datacenter=${Datacenter} /></strong>
      ${Health && html` <span class="note"><${HealthText} counts=${Health} /></span>`}
    </div>
    <div class="note"><span class=${status}>${text}</span>${reason}${!Configured && "; no proxy found"}</div>
    <${Splits} targets=${Targets} showsVerdicts=${!isByOne} />
  </div>`;
}

/** @param {{ counts: Counts }} properties */
const HealthText = ({ counts }) =>
  useContext(Hidden) !== "no" && counts.Instances === 0 ? "no visible instances" : healthText(counts);

/** @param {{ service: string, datacenter: string }} properties */
function TargetLink({ service, datacenter }) {
  const { agent, datacenter: selected } = usePlace();
  const to = { service, dc: datacenter === agent.Datacenter ? null : datacenter };
  return html`<${Link} to=${to}>${service}${datacenter !== selected && ` in ${datacenter}`}<//>`;
}

/** Where the traffic rules of a service lead. @param {{ targets: Target[], showsVerdicts?: boolean }} properties */
function Splits({ targets, showsVerdicts }) {
  const item = (/** @type {Target} */ { Kind, Percent, Service, Subset, Datacenter, Intention }) => {
    const [status, text] = VERDICTS[Intention?.Action ?? "hidden"];
    const share = Kind === "split" ? `${Percent}%` : Kind === "route" && Percent < 100 ? `route ${Percent}%` : Kind;
    return html`<li>
      <span class="share">${share}</span>
      <span>
        <${TargetLink} service=${Service} datacenter=${Datacenter} />${Subset && ` (${Subset})`}
        ${showsVerdicts && html` <span class=${status}>${text}</span>`}
        ${Kind === "split" && html`<span class="meter" style=${{ width: `${Percent}%` }} />`}
      </span>
    </li>`;
  };
  return targets.length > 0 && html`<ul class="splits" aria-label="Traffic rules">${targets.map(item)}</ul>`;
}
