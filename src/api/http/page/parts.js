// Parts that all views use: sections, tables, status marks, and texts about data that is missing.

import { createContext, html, useContext, useEffect } from "./vendor/preact.js";
import { Agent, hasToken, useIsFiltered } from "./api.js";
import { Prose, shortId } from "./text.js";
import { Link, navigate, searchText, view } from "./url.js";

/** Number of rows of a list. */
export const ROWS = 20;

/** @param {number} value */
export const number = (value) => value.toLocaleString("en");

/** Returns a number with a noun: `1 node`, `2 nodes`. @param {number} value @param {string} noun */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

const clock = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const calendar = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

/** Returns the local time of day, with the date unless it is today. @param {string | number} time */
export function timeText(time) {
  const date = new Date(time);
  const isToday = date.toDateString() === new Date().toDateString();
  return `${isToday ? "" : `${calendar.format(date)}, `}${clock.format(date)}`;
}

/** The word for the verdict about the selected datacenter. It is empty until there is one. */
export const VerdictLabel = createContext("");

/**
 * The heading of a view, which shows `shown` or else the name. The tab of the browser gets the verdict and the name.
 * @param {{ kind?: Content, name: string, shown?: Content, children?: Content }} properties
 */
export function Title({ kind, name, shown = name, children }) {
  const title = [useContext(VerdictLabel), name, "lictor"].filter(Boolean).join(" · ");
  useEffect(() => void (document.title = title), [title]);
  return html`<div class="title">
    ${kind && html`<div class="kind">${kind}</div>`}
    <h1 id="title" tabindex="-1">${shown}</h1>
    ${children}
  </div>`;
}

/** @param {{ title: string, tools?: Content, children: Content }} properties */
export const Section = ({ title, tools, children }) => html`
  <section aria-label=${title}>
    <div class="bar">
      <h2>${title}</h2>
      ${tools}
    </div>
    ${children}
  </section>
`;

/** Returns the reason of a failure for the user. It names a missing right. @param {Failure} error */
export function reasonOf({ message, name, kind }) {
  if (kind === "unknown-token") return "The token is not known. It may have been deleted, or have expired.";
  const [, right, object] = /lacks permission '([^']+)'(?: on ("(?:[^"\\]|\\.)*"))?/.exec(message) ?? [];
  const owner = message.includes("anonymous token") ? "This needs a token with" : "Your token lacks";
  if (right) return `${owner} the permission ${right}${object ? ` on ${object}` : ""}.`;
  if (name === "TypeError") return "the agent does not respond";
  return name === "TimeoutError" ? "there was no response in time" : message.replaceAll("rpc error making call: ", "");
}

/** Returns whether the servers have no mesh. @param {Loaded<unknown>} loaded */
export const isMeshOff = ({ error }) => error?.kind === "mesh-disabled";

/**
 * Whether missing rights have left out objects. The agent does not say so to a client without a token, so the value is
 * then `perhaps`.
 * @typedef {"yes" | "perhaps" | "no"} Hiding
 */

/** Whether objects are left out of the data that the surrounding `Show` has. */
export const Hidden = createContext(/** @type {Hiding} */ ("no"));

/** @param {Loaded<unknown>} loaded @returns {Hiding} */
export function useHiding(loaded) {
  const [isFiltered, { ACLsEnabled }] = [useIsFiltered(loaded), useContext(Agent)];
  return isFiltered ? "yes" : ACLsEnabled && !hasToken() ? "perhaps" : "no";
}

/** Says that a list is empty. `text` is shown only if rights are not the reason. @param {{ text: string }} properties */
export function Empty({ text }) {
  // With `yes`, a note of `Show` follows.
  const perhaps = "Nothing is visible. Without a token, permissions may be missing.";
  const texts = { no: text, yes: "Nothing is visible.", perhaps };
  return html`<p class="quiet">${texts[useContext(Hidden)]}</p>`;
}

/**
 * Shows data with the function `children`, or says that it is loading, outdated, incomplete or not available.
 * @template T
 * @param {{ from: Loaded<T>, children: (data: T) => Content }} properties
 */
export function Show({ from, children }) {
  const { data, error } = from;
  const hiding = useHiding(from);
  if (data === undefined && !error) return html`<p class="loading" role="status">Loading…</p>`;
  if (data === undefined && error) {
    if (error.status === 403) return html`<p class="quiet">${reasonOf(error)}</p>`;
    return html`<p class="problem">This could not be loaded: ${reasonOf(error)}</p>`;
  }
  return html`
    <${Outdated} from=${from} />
    <${Hidden.Provider} value=${hiding}>${children(/** @type {T} */ (data))}<//>
    ${hiding === "yes" && html`<p class="note">What ${hasToken() ? "your token may not read" : "needs a token"} is left out.</p>`}
  `;
}

/** Says so if data could not be loaded again, and how old it is. @param {{ from: Loaded<unknown> }} properties */
export function Outdated({ from: { error, isLate, isOfOtherQuery, time } }) {
  if (!error && !isLate) return null;
  const age = time ? ` It is from ${timeText(time)}.` : "";
  if (isOfOtherQuery) {
    return html`<p class="alert" role="alert">Your search or selection could not be applied, so this is the previous list.${age}</p>`;
  }
  const reason = error ? reasonOf(error).replace(/\.$/, "") : "the response is overdue";
  return html`<p class="alert outdated" role="alert">This data may be outdated: ${reason}.${age}</p>`;
}

/** @type {Record<string, string>} */
const MARKS = { passing: "✓", warning: "!", critical: "✕", maintenance: "‖", standby: "○" };

/** A mark for a status. Screen readers read `label`. @param {{ status: string, label?: string }} properties */
export function Mark({ status, label = status || "information" }) {
  // A check may have any text as its status.
  const known = !status || Object.hasOwn(MARKS, status) ? status : "warning";
  return html`<span class="mark ${known}" role="img" aria-label=${label} title=${label}>${MARKS[known] ?? "·"}</span>`;
}

/** Returns whether a check with this ID enables maintenance mode. @param {string} id */
export const isMaintenance = (id) => /^_(node_maintenance$|service_maintenance:(?!_host_shutdown$))/.test(id);

/** Returns the worst status of checks. Planned states rank below failures. @param {{ Status: string }[]} checks */
export function worst(checks) {
  const statuses = checks.map(({ Status }) => (Object.hasOwn(MARKS, Status) ? Status : "warning"));
  return ["critical", "warning", "maintenance", "standby"].find((status) => statuses.includes(status)) ?? "passing";
}

/** Returns the status of a service. It is critical only if all instances are, and empty without any. @param {Counts} counts */
export function statusOf({ Instances, Passing, Critical, Maintenance = 0 }) {
  if (Instances === 0) return "";
  if (Passing + Maintenance === Instances) return Maintenance > 0 ? "maintenance" : "passing";
  return Critical === Instances ? "critical" : "warning";
}

/** Returns a text such as `3 of 5 healthy, 1 warning`. Only a passing instance is healthy. @param {Counts} counts */
export function healthText({ Instances, Passing, Critical, Maintenance = 0 }) {
  if (Instances === 0) return "no instances";
  const warnings = Instances - Passing - Critical;
  const parts = [`${number(Passing)} of ${number(Instances)} healthy`];
  if (warnings > 0) parts.push(count(warnings, "warning"));
  if (Maintenance > 0) parts.push(`${number(Maintenance)} in maintenance`);
  return parts.join(", ");
}

/** The words for the status of a whole service. @type {Record<string, string>} */
const CONDITIONS = { critical: "down", warning: "degraded", passing: "healthy" };

/** The mark of a service, or of its sidecars if they are worse. @param {{ counts: Counts, sidecars?: Counts }} properties */
export function HealthMark({ counts, sidecars }) {
  const all = sidecars ? [counts, sidecars] : [counts];
  const status = counts.Instances > 0 ? worst(all.map((it) => ({ Status: statusOf(it) }))) : "";
  return html`<${Mark} status=${status} label=${CONDITIONS[status]} />`;
}

/**
 * The shares of passing, warning and critical instances. If the service `isDown`, its passing ones are not green.
 * @param {{ counts: Counts, isDown?: boolean }} properties
 */
export function HealthBar({ counts, isDown }) {
  const { Instances, Passing, Critical, Maintenance = 0 } = counts;
  if (Instances === 0) return null;
  const parts = Object.entries({
    passing: Passing,
    maintenance: Maintenance,
    warning: Instances - Passing - Critical,
    critical: Critical - Maintenance,
  });
  const shown = parts.filter(([, share]) => share > 0);
  const label = shown.map(([status, share]) => `${number(share)} ${status}`).join(", ");
  return html`<span class="health">
    <span class="shares ${isDown ? "down" : ""}" role="img" aria-label=${label} title=${label}>
      ${shown.map(([status, share]) => html`<span class=${status} style=${{ flexGrow: String(share) }} />`)}
    </span>
    ${healthText(counts)}
  </span>`;
}

/** A list of names with their values. Empty values are left out. @param {{ pairs: [string, Content][] }} properties */
export const Facts = ({ pairs }) =>
  html`<dl>${pairs.map(([name, value]) => value !== "" && html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`;

/** Returns the number of rows before the part of a list that is shown. It is in the URL parameter `name`. */
export const firstRow = (name = "from") => Math.max(0, Number.parseInt(view()[name] ?? "") || 0);

/**
 * Links to the other parts of a list. The links to the first and last part remove themselves, so the focus then moves
 * to the numbers.
 * @param {{ total: number, label: string, from?: string, rows?: number }} properties
 */
export function Pages({ total, label, from = "from", rows = ROWS }) {
  const start = firstRow(from);
  if (total <= rows && start === 0) return null;
  const end = Math.min(start + rows, total);
  const at = (/** @type {number} */ row) => ({ ...view(), [from]: row > 0 ? row : null });
  const previous = Math.min(start, total) - rows;
  return html`<nav class="pages" aria-label=${label}>
    <span id=${from} tabindex="-1">${number(Math.min(start + 1, end))} to ${number(end)} of ${number(total)}</span>
    ${start > 0 && html`<${Link} class="button" to=${at(previous)} focus=${previous <= 0 && from}>Previous<//>`}
    ${end < total && html`<${Link} class="button" to=${at(end)} focus=${end + rows >= total && from}>Next<//>`}
  </nav>`;
}

/** A field for the URL parameter `search`. @param {{ label: string }} properties */
export function Search({ label }) {
  const search = (/** @type {FieldEvent} */ event) =>
    navigate({ ...view(), from: null, tokens_from: null, search: event.target.value || null }, { replace: true });
  return html`<input id="search" type="search" aria-label=${label} placeholder=${label} value=${view().search ?? ""} onInput=${search} />`;
}

/**
 * A selection for the URL parameter `name`. Each choice has a value and a text, and the empty value is the default.
 * @param {{ name: string, label: string, choices: string[][] }} properties
 */
export function Choice({ name, label, choices }) {
  const value = view()[name] ?? "";
  const all = choices.some(([known]) => known === value) ? choices : [...choices, [value, value]];
  const select = (/** @type {FieldEvent} */ event) =>
    navigate({ ...view(), from: null, [name]: event.target.value || null });
  return html`<select aria-label=${label} value=${value} onChange=${select}>
    ${all.map(([value, text]) => html`<option key=${value} value=${value}>${text}</option>`)}
  </select>`;
}

/** Returns whether one of these texts contains the search text. @param {string[]} texts */
export const isFound = (...texts) =>
  texts.some((text) => text.toLowerCase().includes(searchText()));

/**
 * A table. Each row is a list of cells, and `keys` identify rows that move. On a phone the cells of a row are lines of
 * text, so the roles are explicit.
 * @param {{ label: string, head: string[], rows: Content[][], keys?: string[], empty?: string }} properties
 */
export function Table({ label, head, rows, keys, empty }) {
  if (rows.length === 0)
    return empty && html`<${Empty} text=${searchText() ? "Nothing matches the search." : empty} />`;
  const classes = head.map((title) => `column-${title.replaceAll(" ", "-")}`);
  const isHidden = (/** @type {string} */ title) => ["status", "actions"].includes(title);
  return html`
    <table role="table" aria-label=${label}>
      <thead>
        <tr>${head.map((title) => html`<th scope="col"><span class=${isHidden(title) ? "unseen" : null}>${title}</span></th>`)}</tr>
      </thead>
      <tbody>
        ${rows.map(
          (cells, row) => html`<tr role="row" key=${keys?.[row]}>
            ${cells.map((cell, at) => html`<td role="cell" class=${classes[at]}>${cell}</td>`)}
          </tr>`,
        )}
      </tbody>
    </table>
  `;
}

/** The text of an event. The name of the service replaces a generated ID. @param {AgentEvent} event */
function EventText({ Text, Service, Node }) {
  const id = Text.split(" ").find((word) => /^[\w-]+$/.test(word) && word !== Node && shortId(word) !== word);
  if (!Service || !id) return html`<${Prose} text=${Text} />`;
  const start = Text.indexOf(id);
  return html`<${Prose} text=${Text.slice(0, start)} />${Service}${" "}
    <span class="note unbroken" title=${id}>${shortId(id)}</span>
    <${Prose} text=${Text.slice(start + id.length)} />`;
}

/** The text that agents of all versions have for the start or the end of maintenance mode. */
const MAINTENANCE_EVENT = /^check '(?:Node|Service) Maintenance Mode' of (.+?) (is critical|is passing|was removed)/;

/** Describes maintenance mode as planned work instead of a failing check. @param {AgentEvent} event */
function asPlanned(event) {
  const [start, owner, result] = MAINTENANCE_EVENT.exec(event.Text) ?? [];
  if (!start) return event;
  if (result !== "is critical") return { ...event, Text: `the maintenance of ${owner} has ended` };
  return { ...event, Status: "maintenance", Text: `${owner} is in maintenance${event.Text.slice(start.length)}` };
}

/** Adds the node to the text of an event, because the instances of a service often have the same ID. @param {AgentEvent} event */
function withNode(event) {
  const { Node, Service, Text } = event;
  const isNamed = ["on", "from"].some((word) => `${Text} `.includes(` ${word} ${Node} `));
  return Node && Service && !isNamed ? { ...event, Text: `on ${Node}, ${Text}` } : event;
}

/** The latest events, newest first. @param {{ events: AgentEvent[], rows: number, empty?: string }} properties */
export function Events({ events, rows, empty }) {
  const row = (/** @type {AgentEvent} */ { Time, Status, ...event }) => [
    html`<time datetime=${Time} title=${new Date(Time).toLocaleString()}>${timeText(Time)}</time>`,
    html`<${Mark} status=${Status} />`,
    html`<${EventText} ...${event} />`,
  ];
  const from = firstRow("events_from");
  const shown = [...events].reverse().slice(from, from + rows).map(asPlanned).map(withNode);
  return html`
    <${Table} label="Recent changes" head=${["time", "status", "change"]} rows=${shown.map(row)} empty=${empty} />
    <${Pages} from="events_from" rows=${rows} total=${events.length} label="Pages of changes" />
  `;
}
