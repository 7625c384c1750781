// Faults of this agent and of the servers that no health check shows, such as a full disk.

import { html } from "./vendor/preact.js";
import { useData } from "./api.js";
import { Mark, reasonOf } from "./parts.js";
import { Prose } from "./text.js";

/** @param {{ status: Loaded<DatacenterStatus> }} properties */
export function Problems({ status: { data, error } }) {
  // If there is no status, the problems of this agent may be the reason.
  /** @type {Loaded<Problem[]>} */
  const own = useData(error ? "/v1/agent/problems" : undefined);
  const all = (error ? own.data : data?.Problems) ?? [];
  const lines = (/** @type {string} */ severity) =>
    all.filter(({ Severity }) => Severity === severity).map(({ Node, Text }) => (Node ? `${Node}: ${Text}` : Text));
  const unknown = error ? [`The state of the servers is not known: ${reasonOf(error)}`] : [];
  return html`
    <${Box} title="Problems" status="critical" lines=${[...lines("problem"), ...unknown]} />
    <${Box} title="Notes" status="warning" lines=${lines("note")} />
  `;
}

/** @param {{ title: string, status: string, lines: string[] }} props */
function Box({ title, status, lines }) {
  if (lines.length === 0) return null;
  return html`
    <div class=${status === "critical" ? "alert failure" : "alert"} role="status" aria-label=${title}>
      <h2>${title}</h2>
      ${lines.map((line) => html`<p><${Mark} status=${status} /> <${Prose} text=${line} isExact /></p>`)}
    </div>
  `;
}
