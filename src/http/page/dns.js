// What DNS answers for a name, and why each instance is in the response or not.

import { html, useEffect, useState } from "./vendor/preact.js";
import { useData } from "./api.js";
import { Link, Mark, Missing, ROWS, Table, count, navigate, number, view } from "./parts.js";

const HINT = "Enter or select a service to see which instances are in the DNS response, and why others are missing.";
const TYPES = ["A", "AAAA", "SRV", "TXT", "PTR", "CNAME", "NS", "SOA", "ANY"];

/** `domain` is the domain of the catalog. */
export function Dns({ domain }) {
  const { name = "", type = "A" } = view();
  const [text, setText] = useState(name);
  useEffect(() => setText(name), [name]);
  const path = name && `/v1/agent/explain?${new URLSearchParams({ name, type })}`;
  const { data, error } = useData(path);
  const ask = (event) => {
    event.preventDefault();
    const wanted = text.trim();
    // A single word is the name of a service.
    navigate({ name: !wanted || wanted.includes(".") ? wanted || null : `${wanted}.service.${domain}` });
  };
  return html`
    <section aria-labelledby="dns">
      <h2 id="dns" tabindex="-1">What does DNS answer?</h2>
      <form onSubmit=${ask}>
        <input
          id="name"
          type="search"
          aria-label="DNS name or service"
          aria-keyshortcuts="/"
          placeholder="web.service.${domain}"
          autocomplete="off"
          autocapitalize="off"
          spellcheck=${false}
          value=${text}
          onInput=${(event) => setText(event.target.value)}
        />
        <select aria-label="Record type" onChange=${(event) => navigate({ type: event.target.value })}>
          ${TYPES.map((name) => html`<option selected=${name === type}>${name}</option>`)}
        </select>
        <button>Explain</button>
      </form>
      <p role="status">${data ? html`<strong>${summary(data)}</strong>` : !name && HINT}</p>
      <${Missing} error=${error} hasData=${data} />
      ${data && html`<${Explanation} key=${path} ...${data} />`}
    </section>
  `;
}

const Explanation = ({ Meaning, Source, Command, Response, Instances, InstancesTotal, Notes, Suggestions, Steps }) => html`
  ${Notes.map((note) => html`<p class="warning">Note: ${note}</p>`)}
  ${Suggestions.length > 0 && html`<p>Did you mean ${Suggestions.map(suggestion)}?</p>`}
  <p class="quiet">This name means: ${Meaning}. The response comes from ${Source}.</p>
  <pre aria-label="Response"><span class="quiet">$ ${Command}</span>${"\n"}${responseText(Response)}</pre>
  ${Steps && html`<ol aria-label="Traffic rules">${Steps.map((step) => html`<li>${step}</li>`)}</ol>`}
  <${InstanceList} instances=${Instances} total=${InstancesTotal} />
`;

function InstanceList({ instances, total }) {
  const [rows, setRows] = useState(ROWS);
  const shown = Math.min(rows, instances.length);
  return html`
    <${Table} label="Instances" head=${HEAD} rows=${instances.slice(0, rows).map(instanceRow)} />
    ${
      shown < total &&
      html`<p class="quiet">
        Showing ${number(shown)} of ${count(total, "instance")}. Missing instances come first.
        ${" "}${shown < instances.length && html`<button onClick=${() => setRows(Infinity)}>Show ${instances.length}</button>`}
      </p>`
    }
  `;
}

const HEAD = ["", "instance", "node", "address", "why"];

const instanceRow = ({ Answered, ID, Node, Address, Port, Reason }) => [
  html`<${Mark} status=${Answered ? "passing" : "critical"} label=${Answered ? "answered" : "left out"} />`,
  ID,
  html`<${Link} to=${{ node: Node }} focus="node">${Node}<//>`,
  html`<code>${Port ? `${Address}:${Port}` : Address}</code>`,
  html`<span class=${Answered ? "" : "critical"}>${Reason}</span>`,
];

const suggestion = (name, at) => html`${at > 0 && ", "}<${Link} to=${{ name }} focus="dns">${name}<//>`;

/** Says in one sentence how many instances are in the response. */
function summary({ Response: { Status, Answers }, Instances, InstancesTotal: total, Notes }) {
  const leftOut = Instances.filter(({ Answered }) => !Answered).length;
  if (total > 0) {
    if (leftOut === 0) return `The response has ${total === 1 ? "the only instance" : `all ${number(total)} instances`}.`;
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

/** Returns the response in the form that `dig` prints. */
function responseText({ Status, Flags, ExtendedErrors, Answers, Authority, Additional }) {
  const record = ({ Name, TTL, Type, Data }) => `${Name} ${TTL} ${Type} ${Data}`;
  const part = (title, records) => (records.length > 0 ? [`;; ${title}`, ...records.map(record)] : []);
  return [
    `;; status: ${Status}, flags: ${Flags.join(" ")}`,
    ...ExtendedErrors.map(({ Code, Text }) => `;; extended error ${Code}: ${Text}`),
    ...Answers.map(record),
    ...part("authority", Authority),
    ...part("additional", Additional),
  ].join("\n");
}
