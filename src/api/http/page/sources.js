// Where this agent's DNS responses come from: its zones, its recursors, and the cache of their responses.

import { html } from "./vendor/preact.js";
import { useData } from "./api.js";
import { Facts, Mark, Pages, ROWS, Section, Show, Table, count, firstRow, number } from "./parts.js";
import { Address } from "./text.js";
import { bytesText } from "./units.js";
import { Link } from "./url.js";

/** Number of attempts without a response from which a recursor is shown as critical. One lost query causes two. */
const FAILURES_CRITICAL = 3;

export function Sources() {
  /** @type {Loaded<DnsSources>} */
  const loaded = useData("/v1/agent/dns/sources");
  if (!loaded.data) return html`<${Section} title="Zones, recursors and cache"><${Show} from=${loaded} /><//>`;
  return html`
    <${Section} title="Recursors of this agent"><${Show} from=${loaded}>${recursors}<//><//>
    <div class="columns">
      <${Section} title="Zones"><${Show} from=${loaded}>${zones}<//><//>
      ${loaded.data.Recursors.length > 0 && html`<${Section} title="Cache of this agent"><${Show} from=${loaded}>${cache}<//><//>`}
    </div>
  `;
}

/** @param {string} name */
const withoutDot = (name) => name.replace(/(.)\.$/, "$1");

/** @param {DnsSources} sources */
function zones({ Domains, Signed, Transfers, Fallback, ReverseNetworks, Zones }) {
  const row = (/** @type {boolean} */ isServed, /** @type {string} */ name, /** @type {Content} */ content) => [
    html`<${Mark} status=${isServed ? "passing" : "critical"} label=${isServed ? "served" : "not served"} />`,
    html`<${Link} to=${{ name, type: "SOA", dc: null }} focus="name"><code>${withoutDot(name)}</code><//>`,
    content,
  ];
  const file = (/** @type {StaticZone} */ { Name, Loaded, Serial, Records = 0 }) =>
    row(
      Loaded,
      Name,
      Loaded
        ? `zone file with ${count(Records, "record")}, serial ${Serial}`
        : html`<span class="critical">its file has errors, so its names get SERVFAIL</span>`,
    );
  const rows = [
    ...Domains.map((name) => row(true, name, "the catalog")),
    ...Zones.filter(({ BuiltIn }) => !BuiltIn).map(file),
  ];
  const from = firstRow("zones_from");
  const list = (/** @type {string[]} */ names) => (names.length > 0 ? html`<code>${names.join(", ")}</code>` : "");
  const pairs = [
    ["DNSSEC", Signed ? "the catalog is signed" : "off"],
    ["Zone transfers", Transfers ? "on" : "off"],
    ["Missing names go to", list(Fallback)],
    ["Reverse names of", list(ReverseNetworks)],
    ["Built in", list(Zones.filter(({ BuiltIn }) => BuiltIn).map(({ Name }) => withoutDot(Name)))],
  ];
  return html`
    <${Table} label="Zones" head=${["status", "name", "content"]} rows=${rows.slice(from, from + ROWS)} />
    <${Pages} from="zones_from" total=${rows.length} label="Pages of zones" />
    <${Facts} pairs=${pairs} />
  `;
}

/** @param {DnsSources} sources */
function recursors({ Recursors }) {
  if (Recursors.length === 0) return html`<p class="quiet">There are none, so this agent refuses names outside its zones.</p>`;
  const others = Recursors.some(({ Domain }) => Domain !== ".") ? "all other names" : "all outside names";
  const row = (/** @type {Recursor} */ recursor) => {
    const [status, text] = healthOf(recursor);
    const { Address: address, Domain } = recursor;
    return [
      html`<${Mark} status=${status} />`,
      html`<${Address} text=${address} />`,
      Domain === "." ? others : html`<code>${withoutDot(Domain)}</code>`,
      html`<span class=${status === "passing" ? "" : status || "quiet"}>${text}</span>`,
    ];
  };
  const from = firstRow("recursors_from");
  return html`
    <${Table} label="Recursors" head=${["status", "address", "resolves", "state"]} rows=${Recursors.slice(from, from + ROWS).map(row)} />
    <${Pages} from="recursors_from" total=${Recursors.length} label="Pages of recursors" />
  `;
}

/** Returns the status of a recursor with its reason. @param {Recursor} recursor */
function healthOf({ HasResponded, Failures }) {
  if (Failures === 0) return HasResponded ? ["passing", "answered its last query"] : ["", "no result yet"];
  return [Failures < FAILURES_CRITICAL ? "warning" : "critical", `${count(Failures, "failure")} in a row`];
}

/** @param {DnsSources} sources */
function cache({ Cache: { Entries, Bytes, BytesMax, Hits, Misses } }) {
  const total = Hits + Misses;
  const pairs = [
    ["Entries", number(Entries)],
    ["Size", BytesMax > 0 ? `${bytesText(Bytes)} of ${bytesText(BytesMax)}` : "responses are not cached"],
    ["Hits since the start", total > 0 ? `${number(Hits)} of ${number(total)} (${Math.floor((100 * Hits) / total)} %)` : "none"],
  ];
  return html`<${Facts} pairs=${pairs} />`;
}
