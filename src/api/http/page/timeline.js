// The history of a service or node: bars with the last day and week of each instance, and the latest changes.

import { html } from "./vendor/preact.js";
import { pathOf, useData } from "./api.js";
import { Empty, Events, Pages, Section, Show, count, firstRow, isMaintenance, timeText } from "./parts.js";
import { shortId } from "./text.js";
import { navigate, view } from "./url.js";

/** The periods that can be selected for the first bar and for the changes, in minutes. */
const PERIODS = new Map([
  [10, "10 minutes"],
  [60, "1 hour"],
  [1_440, "1 day"],
]);
const DAY_MINUTES = 1_440;
const WEEK_MINUTES = 10_080;
const LANE_ROWS = 10;
const EVENT_ROWS = 5;
/** Maximum number of states that the text of a bar names. They are the last ones. */
const STATES_MAX = 5;

/** A part of a bar. Later ones cover earlier ones. @typedef {{ status: string, from: number, until: number, why?: string }} Span */

/**
 * Loads the checks of a service or node that fail or flap. Outdated ones are left out, because they appear beside newer data.
 * @param {Query} subject
 * @returns {CheckHistory[]}
 */
export function useCheckHistory(subject) {
  const { data, error, isLate } = useData(pathOf("/v1/health/history/checks", subject));
  return data && !error && !isLate ? data.Checks : [];
}

/** @param {{ subject: Query, checks: CheckHistory[] }} properties */
export function Timeline({ subject, checks }) {
  const minutes = [...PERIODS.keys()].find((minutes) => String(minutes) === view().minutes) ?? DAY_MINUTES;
  const history = useData(pathOf("/v1/health/history", { ...subject, since: `${minutes}m` }));
  /** @type {Loaded<InstanceHistories>} */
  const week = useData(pathOf("/v1/health/history/instances", { ...subject, since: "7d" }));
  const select = (/** @type {FieldEvent} */ event) =>
    navigate({ ...view(), minutes: event.target.value, events_from: null });
  const periods = html`<select aria-label="Period" value=${minutes} onChange=${select}>
    ${[...PERIODS].map(([value, text]) => html`<option value=${value}>${text}</option>`)}
  </select>`;
  const lanes = (/** @type {InstanceHistories} */ data) =>
    html`<${Lanes} history=${data} checks=${checks} minutes=${minutes} namesNode=${"service" in subject} />`;
  const show = (/** @type {HealthHistory} */ { Since, Events: events, Gaps }) => {
    const [gap, start] = [Gaps.at(-1), Math.max(Date.parse(Since), Date.now() - minutes * 60_000)];
    return html`
      <${Show} from=${week}>${lanes}<//>
      ${gap && html`<p class="note">The history has ${count(Gaps.length, "gap")}, most recently from ${timeText(gap.From)} to ${timeText(gap.Until)}: ${gap.Reason}.</p>`}
      ${events.length === 0 && !gap && html`<${Empty} text="Nothing has changed since ${timeText(start)}." />`}
      <${Events} events=${events} rows=${EVENT_ROWS} />
    `;
  };
  return html`<${Section} title="Recent health" tools=${periods}><${Show} from=${history}>${show}<//><//>`;
}

/**
 * With `namesNode`, the label of an instance is its node, and not its service.
 * @param {{ history: InstanceHistories, checks: CheckHistory[], minutes: number, namesNode: boolean }} properties
 */
function Lanes({ history, checks, minutes, namesNode }) {
  const { Instances, Total, Since } = history;
  // The clock of the server may be ahead.
  const times = Instances.flatMap(({ Outages }) => Outages.slice(-1)).map(({ From, Until }) => Date.parse(Until ?? From));
  const end = Math.max(Date.now(), ...[Date.parse(Since), ...times].map((time) => time + 1_000));
  const lane = (/** @type {InstanceHistory} */ instance) => {
    const { Node, Service, ServiceID } = instance;
    const label = !ServiceID ? `node ${Node}` : namesNode ? Node : Service;
    const id = ServiceID === Service ? "" : ServiceID;
    const spans = spansOf(instance, history, end);
    const note = noteOf(checks, Node, ServiceID);
    return html`
      <span class="lane" title="${label} ${id}">${label} <span class="quiet">${shortId(id)}</span></span>
      <${Track} name=${label} period=${PERIODS.get(minutes)} spans=${spans} start=${end - minutes * 60_000} end=${end} />
      <${Track} name=${label} period="1 week" spans=${spans} start=${end - WEEK_MINUTES * 60_000} end=${end} />
      ${note && html`<p class="note">${note}</p>`}
    `;
  };
  const from = firstRow("lanes_from");
  return html`
    ${
      Instances.length > 0 &&
      html`<div class="timeline">
      ${Instances.slice(from, from + LANE_ROWS).map(lane)}
    </div>`
    }
    <${Pages} from="lanes_from" rows=${LANE_ROWS} total=${Instances.length} label="Pages of bars" />
    ${Total > Instances.length && html`<p class="note">These are the ${Instances.length} of ${Total} with the latest outages.</p>`}
    ${end - Date.parse(Since) < WEEK_MINUTES * 60_000 && html`<p class="note">The bars begin at ${timeText(Since)}.</p>`}
  `;
}

/** Says since when an instance fails, and whether it flaps. @param {CheckHistory[]} all @param {string} node @param {string} id */
export function noteOf(all, node, id) {
  const checks = all.filter((check) => check.Node === node && check.ServiceID === id);
  const oldestFirst = checks.toSorted((a, b) => a.Since.localeCompare(b.Since));
  const planned = oldestFirst.find(({ CheckID, Status }) => isMaintenance(CheckID) && Status === "critical");
  if (planned) return `in maintenance since ${timeText(planned.Since)}`;
  const first = ["critical", "warning"].flatMap((status) => oldestFirst.filter(({ Status }) => Status === status))[0];
  const flaps = Math.max(0, ...checks.map(({ Flaps }) => Flaps));
  const since = first && `${first.Status} since ${timeText(first.Since)}${first.Approximate ? " or earlier" : ""}`;
  return [since, flaps > 0 && `flapping: ${flaps} changes in 10 minutes`].filter(Boolean).join("; ");
}

/** @param {InstanceHistory} instance @param {InstanceHistories} history @param {number} end @returns {Span[]} */
function spansOf({ Registered, Outages, Kept = [] }, { Since, Gaps }, end) {
  /** @param {string} status @param {{ From: string | null, Until: string | null }} period @param {string} [why] */
  const span = (status, { From, Until }, why) => {
    const from = Math.max(Date.parse(From ?? Since), Date.parse(Since));
    return { status, from, until: Until ? Date.parse(Until) : end, why };
  };
  const stateOf = (/** @type {Outage} */ { Status, CheckID, Standby }) =>
    isMaintenance(CheckID) ? "maintenance" : Standby ? "standby" : Status;
  const states = ["warning", "standby", "critical", "maintenance"];
  const outages = states.flatMap((state) => Outages.filter((outage) => stateOf(outage) === state));
  const why = (/** @type {Outage} */ { Name, Output, Changes }) =>
    [Name, Changes > 0 && `flapping with ${Changes} changes`, Output].filter(Boolean).join(": ");
  return [
    ...Registered.map((period) => span("passing", period)),
    ...Gaps.map((gap) => span("unknown", gap, gap.Reason)),
    ...outages.map((outage) => span(stateOf(outage), outage, why(outage))),
    ...Kept.map((period) => span("warning", period, "lictor-below-min keeps it in DNS")),
  ];
}

/** @param {{ name: string, period: string, spans: Span[], start: number, end: number }} properties */
function Track({ name, period, spans, start, end }) {
  const percent = (/** @type {number} */ ms) => `${(100 * ms) / (end - start)}%`;
  const shown = spans.filter(({ from, until }) => until > start && from < end);
  const edges = shown.flatMap(({ from, until }) => [Math.max(from, start), until]).filter((time) => time < end);
  const statuses = edges
    .sort((a, b) => a - b)
    .map((time) => shown.findLast(({ from, until }) => from <= time && time < until)?.status ?? "not registered");
  const states = statuses.filter((status, at) => status !== statuses[at - 1]);
  const timeIn = (/** @type {string} */ status) =>
    edges.reduce((sum, time, at) => sum + (statuses[at] === status ? (edges[at + 1] ?? end) - time : 0), 0);
  // Whether DNS returns an instance depends on the name and on the agent, so this counts only the checks.
  const passing = timeIn("passing") + timeIn("standby");
  const known = passing + timeIn("warning") + timeIn("critical") + timeIn("maintenance");
  // Rounding down keeps a short outage from looking like none.
  const share = known > 0 ? `${Math.floor((10_000 * passing) / known) / 100} % passing` : "";
  const label = states.slice(-STATES_MAX).join(", then ") || "not registered";
  return html`<span class="note">${period}</span><div class="track" role="img" aria-label="${name}, ${period}: ${label}">
    ${shown.map(({ status, from, until, why }) => {
      const [first, last] = [Math.max(from, start), Math.min(until, end)];
      const style = { right: percent(end - last), width: percent(last - first) };
      const title = `${status} from ${timeText(from)} to ${timeText(last)}${why ? `: ${why}` : ""}`;
      return html`<span class=${status} style=${style} title=${title} />`;
    })}
  </div><span class="note">${share}</span>`;
}
