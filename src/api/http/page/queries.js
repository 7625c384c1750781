// The DNS queries that this agent has answered in the last hour: a chart by response code, and the frequent names.

import { html } from "./vendor/preact.js";
import { useData, usePlace } from "./api.js";
import { Empty, Section, Show, number, timeText } from "./parts.js";
import { Link } from "./url.js";

/** The response codes that have their own color, from the bottom of a bar to its top. */
const CODES = ["NOERROR", "NXDOMAIN", "REFUSED", "SERVFAIL"];

const short = new Intl.NumberFormat("en", { notation: "compact" });

/** @returns {Loaded<DnsHistory>} */
export const useQueries = () => useData("/v1/agent/dns/history");

/** Says that the DNS statistics are those of one agent. Its name is missing if the token may not read its node. */
export function AgentScope() {
  const { Node } = usePlace().agent;
  return html`<p class="note">
    These statistics cover only this agent${Node && ` (${Node})`}, not the whole datacenter.
  </p>`;
}

/** @param {number[]} values */
const sum = (values) => values.reduce((total, value) => total + value, 0);

/** Returns the next even number that has a short form, as the top of the axis. @param {number} value */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return unit * ([2, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}

/** @param {{ history: DnsHistory }} properties */
export function QueryChart({ history: { IntervalSeconds, Intervals } }) {
  const used = new Set(Intervals.flatMap(({ Responses }) => Object.keys(Responses)));
  const codes = [...new Set([...CODES, ...used])].filter((code) => used.has(code));
  if (codes.length === 0) return html`<p class="quiet">This agent has answered no query in the last hour.</p>`;
  const top = roundUp(Math.max(...Intervals.map(({ Responses }) => sum(Object.values(Responses)))));
  const color = (/** @type {string} */ code) => `code-${CODES.includes(code) ? code.toLowerCase() : "other"}`;
  const minute = (/** @type {number} */ at) => timeText(Intervals[at].Start).slice(0, -3);
  const bars = Intervals.map(({ Responses }, at) => {
    const present = codes.filter((code) => Responses[code]);
    const title = [minute(at), ...present.map((code) => `${code}: ${number(Responses[code])}`)].join("\n");
    const part = (/** @type {string} */ code) =>
      html`<span class=${color(code)} style=${{ height: `${(100 * Responses[code]) / top}%` }} />`;
    return html`<div title=${title}>${present.map(part)}</div>`;
  });
  const unit = `responses per ${IntervalSeconds === 60 ? "minute" : `${IntervalSeconds} s`}`;
  const total = (/** @type {string} */ code) => number(sum(Intervals.map(({ Responses }) => Responses[code] ?? 0)));
  return html`
    <div class="chart" role="img" aria-label="Bar chart of the ${unit}">
      <div class="scale">${[top, top / 2, 0].map((value) => html`<span>${short.format(value)}</span>`)}</div>
      <div class="bars">${bars}</div>
      <div class="axis"><span>${minute(0)}</span><span>${unit}</span><span>now</span></div>
    </div>
    <ul class="legend" aria-label="Responses by code">
      ${codes.map((code) => html`<li><span class=${color(code)} /> ${code} <strong>${total(code)}</strong></li>`)}
    </ul>
  `;
}

export function Queries() {
  const history = useQueries();
  const names = (
    /** @type {string} */ title,
    /** @type {"Names" | "MissingNames"} */ list,
    /** @type {string} */ color,
  ) =>
    html`<${Section} title=${title}>
      <${Show} from=${history}>${(/** @type {DnsHistory} */ data) => html`<${Ranking} names=${data[list]} color=${color} />`}<//>
    <//>`;
  return html`
    <${Section} title="Queries to this agent in the last hour">
      <${AgentScope} />
      <${Show} from=${{ ...history, headers: undefined }}>${(/** @type {DnsHistory} */ data) => html`<${QueryChart} history=${data} />`}<//>
    <//>
    ${
      (history.data || !history.error) &&
      html`<div class="columns">
      ${names("Most frequent names", "Names", "code-noerror")}
      ${names("Most frequent missing names", "MissingNames", "code-nxdomain")}
    </div>`
    }
  `;
}

/** @param {{ names: NameCount[], color: string }} properties */
function Ranking({ names, color }) {
  if (names.length === 0) return html`<${Empty} text="There are none." />`;
  const item = (/** @type {NameCount} */ { Name, Count }) => {
    const name = Name.replace(/(.)\.$/, "$1");
    return html`<li>
      <${Link} to=${{ name, dc: null }} focus="name"><code>${name}</code><//>
      <span>${number(Count)}</span>
      <span class="meter ${color}" style=${{ width: `${(100 * Count) / names[0].Count}%` }} />
    </li>`;
  };
  return html`<ol class="ranking">${names.map(item)}</ol><p class="note">The numbers are estimates, for this agent only.</p>`;
}
