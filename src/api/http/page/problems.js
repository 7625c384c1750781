// Faults of this agent and of the servers that no health check shows, such as a full disk.

import { html } from "./vendor/preact.js";
import { useData, usePlace } from "./api.js";
import { Mark, reasonOf } from "./parts.js";
import { Prose } from "./text.js";
import { isUnknown } from "./verdict.js";

/** @type {Record<string, string>} */
const BOX_CLASSES = { critical: "failure", "": "neutral" };

/** @param {{ status: Loaded<DatacenterStatus>, isHome: boolean }} properties */
export function Problems({ status: { data, error }, isHome }) {
  // If there is no status, the problems of this agent may be the reason.
  /** @type {Loaded<Problem[]>} */
  const own = useData(error ? "/v1/agent/problems" : undefined);
  const all = (error ? own.data : data?.Problems) ?? [];
  const textOf = (/** @type {Problem} */ { Node, Text }) => (Node ? `${Node}: ${Text}` : Text);
  const lines = (/** @type {string} */ severity) =>
    all.filter((problem) => problem.Severity === severity && !isUnknown(problem)).map(textOf);
  const unknown = all.filter(isUnknown).map(textOf);
  if (error) unknown.push(`The state of the servers is not known: ${reasonOf(error)}`);
  // A token that may not even read this node is for other work, such as editing keys.
  const mayReadNode = Boolean(usePlace().agent.Node);
  return html`
    <${Box} title="Problems" status="critical" lines=${lines("problem")} />
    ${(isHome || mayReadNode) && html`<${Box} title="Not known" status="" lines=${unknown} />`}
    <${Box} title="Notes" status="warning" lines=${lines("note")} />
  `;
}

/** @param {{ title: string, status: string, lines: string[] }} props */
function Box({ title, status, lines }) {
  if (lines.length === 0) return null;
  return html`
    <div class="alert ${BOX_CLASSES[status] ?? ""}" role="status" aria-label=${title}>
      <h2>${title}</h2>
      ${lines.map((line) => html`<p><${Mark} status=${status} /> <${Prose} text=${line} isExact /></p>`)}
    </div>
  `;
}
