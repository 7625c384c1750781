// The view for DNS, which begins with what DNS answers for a name, and why each instance is in the response or not.

import { html, useEffect, useState } from "./vendor/preact.js";
import { reloadAll, useData, usePlace } from "./api.js";
import { Latest } from "./latest.js";
import { Mark, ROWS, Section, Show, Table, Title, count, isMaintenance, number, timeText } from "./parts.js";
import { Queries } from "./queries.js";
import { Sources } from "./sources.js";
import { Address, Id, Prose, addressText } from "./text.js";
import { Link, navigate, view } from "./url.js";

const HINT = "Enter a name to see which instances are in the DNS response, and why others are missing.";
const TYPES = ["A", "AAAA", "SRV", "TXT", "PTR", "CNAME", "NS", "SOA", "ANY"];
/** The labels that the name of a datacenter can follow. */
const KINDS = ["service", "node", "query", "connect", "virtual", "ingress", "port"];
/** Time between two explanations without an event, in ms. Each one shuffles the records. */
const EXPLAIN_PAUSE = 30_000;

export function Dns() {
  const { name, type = "A" } = view();
  const path = name && `/v1/agent/explain?${new URLSearchParams({ name, type })}`;
  const explanation = useData(path, { pause: EXPLAIN_PAUSE });
  const show = (/** @type {Explanation} */ data) => html`<${Explained} key=${path} explanation=${data} time=${explanation.time} />`;
  return html`
    <${Title} name="DNS" />
    <${Section} title="What does DNS answer?">
      <${NameForm} />
      ${name ? html`<${Show} from=${explanation}>${show}<//>` : html`<p class="quiet">${HINT}</p>`}
    <//>
    <${Latest} />
    <${Queries} />
    <${Sources} />
  `;
}

/**
 * Returns the same name of the catalog for another datacenter, which is `null` for the own one. Other names are unchanged.
 * @param {string} name @param {string | null} datacenter @param {string[]} datacenters @param {string} domain
 */
export function inDatacenter(name, datacenter, datacenters, domain) {
  const plain = name.replace(/\.$/, "");
  if (!plain.toLowerCase().endsWith(`.${domain.toLowerCase()}`)) return name;
  const labels = plain.slice(0, -domain.length - 1).split(".");
  const last = () => labels.at(-1)?.toLowerCase() ?? "";
  if (last() === "dc" && !datacenters.includes("dc")) labels.pop();
  if (datacenters.includes(last())) labels.pop();
  return KINDS.includes(last()) ? [...labels, datacenter, domain].filter(Boolean).join(".") : name;
}

/** A field for a DNS name, which opens its explanation. */
export function NameForm() {
  const { datacenter, isOwn, domain } = usePlace();
  const services = `service.${isOwn ? "" : `${datacenter}.`}${domain}`;
  const { name = "", type = "A" } = view();
  const [text, setText] = useState(name);
  useEffect(() => setText(name), [name]);
  const ask = (/** @type {string} */ type) => {
    const wanted = text.trim();
    // A single word is the name of a service.
    const name = wanted.includes(".") ? wanted : `${wanted}.${services}`;
    navigate({ ...(wanted ? { name } : { view: "dns" }), type: type === "A" ? null : type });
    // The URL is unchanged if the user repeats a query.
    reloadAll();
  };
  const submit = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    ask(type);
  };
  return html`<form class="row" onSubmit=${submit}>
    <input
      id="name"
      type="search"
      aria-label="DNS name or service"
      aria-keyshortcuts="/"
      placeholder="web.${services}"
      autocomplete="off"
      autocapitalize="off"
      spellcheck=${false}
      value=${text}
      onInput=${(/** @type {FieldEvent} */ event) => setText(event.target.value)}
    />
    <select aria-label="Record type" value=${type} onChange=${(/** @type {FieldEvent} */ event) => ask(event.target.value)}>
      ${[...new Set([...TYPES, type])].map((name) => html`<option value=${name}>${name}</option>`)}
    </select>
    <button class="primary">Explain</button>
  </form>`;
}

/** @param {{ explanation: Explanation, time: number }} properties */
function Explained({ explanation, time }) {
  const { Meaning, Source, Command, Response, Notes, Suggestions, Steps } = explanation;
  const suggestion = (/** @type {string} */ name, /** @type {number} */ at) =>
    html`${at > 0 && ", "}<${Link} to=${{ ...view(), name }} focus="name">${name}<//>`;
  return html`
    <p role="status"><strong>${summary(explanation)}</strong></p>
    <p class="note">Answered at <time datetime=${new Date(time).toISOString()}>${timeText(time)}</time></p>
    ${Notes.map((note) => html`<p class="warning">Note: <${Prose} text=${note} /></p>`)}
    ${Suggestions.length > 0 && html`<p>Did you mean ${Suggestions.map(suggestion)}?</p>`}
    <p class="quiet">This name means: ${Meaning}. The response comes from ${Source}.</p>
    <pre aria-label="Response"><span class="quiet">$ ${Command}</span>${"\n"}${responseText(Response)}</pre>
    ${Steps && html`<ol aria-label="Traffic rules">${Steps.map((step) => html`<li>${step}</li>`)}</ol>`}
    <${Reasons} explanation=${explanation} />
  `;
}

/** @param {{ explanation: Explanation }} properties */
function Reasons({ explanation: { Instances: instances, InstancesTotal: total, Datacenter } }) {
  const [rows, setRows] = useState(ROWS);
  const own = usePlace().agent.Datacenter;
  const dc = Datacenter?.toLowerCase() === own.toLowerCase() ? null : Datacenter || null;
  const row = (/** @type {ExplainedInstance} */ { Answered, Checks, ID, Node, Address: host, Port, Reason, Source }) => [
    html`<${Mark} status=${Answered ? "passing" : isPlanned(Checks) ? "maintenance" : "critical"} label=${Answered ? "answered" : "left out"} />`,
    html`<${Link} to=${{ node: Node, dc }}>${Node}<//>`,
    html`<${Address} text=${addressText(host, Port)} />`,
    html`<span class=${Answered ? "" : "critical"}><${Prose} text=${Reason} /></span>`,
    html`<${Id} text=${ID} />${Source && html` <span class="quiet">${Source}</span>`}`,
  ];
  const shown = Math.min(rows, instances.length);
  return html`
    <${Table} label="Instances" head=${["status", "node", "address", "why", "instance"]} rows=${instances.slice(0, rows).map(row)} />
    ${
      shown < total &&
      html`<p class="quiet">
      Showing ${number(shown)} of ${count(total, "instance")}. Missing instances come first.
      ${" "}${shown < instances.length && html`<button onClick=${() => setRows(Infinity)}>Show ${instances.length}</button>`}
    </p>`
    }
  `;
}

/** Says in one sentence how many instances are in the response. @param {Explanation} explanation */
function summary({ Response: { Status, Answers }, Instances, InstancesTotal: total, Notes }) {
  const leftOut = Instances.filter(({ Answered }) => !Answered).length;
  if (total > 0) {
    if (leftOut === 0)
      return `The response has ${total === 1 ? "the only instance" : `all ${number(total)} instances`}.`;
    if (Answers.length === 0)
      return `DNS leaves out ${total === 1 ? "the only instance" : `all ${number(total)} instances`}.`;
    if (Instances.length < total) return `The response has only some of ${number(total)} instances.`;
    return `DNS leaves out ${number(leftOut)} of ${number(total)} instances.`;
  }
  if (Status === "NXDOMAIN") return "This name does not exist.";
  if (Status !== "NOERROR") return `The query fails with ${Status}.`;
  if (Notes.some((note) => note.includes("your token may not read"))) return "Your token may not read these records.";
  return Answers.length > 0
    ? `The response has ${count(Answers.length, "record")}.`
    : "There is no record of this type.";
}

/** Returns the response in the form that `dig` prints. @param {DnsResponse} response */
function responseText({ Status, Flags, ExtendedErrors, Answers, Authority, Additional }) {
  const record = (/** @type {DnsRecord} */ { Name, TTL, Type, Data }) => `${Name} ${TTL} ${Type} ${Data}`;
  const part = (/** @type {string} */ title, /** @type {DnsRecord[]} */ records) =>
    records.length > 0 ? [`;; ${title}`, ...records.map(record)] : [];
  return [
    `;; status: ${Status}, flags: ${Flags.join(" ")}`,
    ...ExtendedErrors.map(({ Code, Text }) => `;; extended error ${Code}: ${Text}`),
    ...Answers.map(record),
    ...part("authority", Authority),
    ...part("additional", Additional),
  ].join("\n");
}

/** Returns whether one of these checks enables maintenance mode. @param {ExplainedInstance["Checks"]} checks */
const isPlanned = (checks = []) => checks.some(({ CheckID }) => isMaintenance(CheckID));
