// The page: its header, and the sections with the data of this agent.

import { html, render, useEffect, useState } from "./vendor/preact.js";
import { Load, hasToken, setToken, useData, useEvents } from "./api.js";
import { Failing, Node, Nodes, Services } from "./catalog.js";
import { Dns } from "./dns.js";
import { Keys } from "./keys.js";
import { Link, Mark, Missing, ROWS, Table, count, navigate, pathOf, view } from "./parts.js";
import { Problems } from "./problems.js";

const clock = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
/** Age of the agent's data from which the page mentions it, in ms. */
const AGE_MIN = 10_000;
/** Parameters that select the beginning of each list. */
const FIRST_ROWS = { services_from: null, nodes_from: null, checks_from: null };

function Page() {
  const { events, load, isLost, error } = useEvents();
  const [, update] = useState();
  useEffect(() => {
    addEventListener("popstate", () => update({}));
    addEventListener("keydown", focusName);
  }, []);
  return html`
    <${Load.Provider} value=${load}>
      ${isLost && html`<p class="alert" role="alert">The agent does not respond. This page shows the last known data and keeps trying.</p>`}
      <div class=${isLost ? "lost" : ""}>
        <${Sections} key=${view().dc} events=${events} eventsError=${error} />
      </div>
    <//>
  `;
}

/** The key `/` moves the focus to the field for a DNS name. */
function focusName(event) {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input, select")) return;
  event.preventDefault();
  document.getElementById("name").select();
}

function Sections({ events, eventsError }) {
  const { dc, node, search = "", services_from = 0, nodes_from = 0, checks_from = 0 } = view();
  const parameters = { search, services_from, nodes_from, checks_from, limit: ROWS };
  const overview = useData(pathOf("/v1/catalog/overview", parameters), { keepsOld: true });
  const self = useData("/v1/agent/self");
  const own = self.data?.Config.Datacenter;
  // Names without a datacenter are names of the own one.
  const domain = (dc && dc !== own ? `${dc}.` : "") + (self.data?.DebugConfig.DNSDomain ?? "consul").replace(/\.$/, "");
  const { Services: services, Nodes: nodes, Checks: checks } = overview.data ?? {};
  const denial = [self, overview].find(({ error }) => error?.status === 403)?.error;
  return html`
    <header>
      <h1>lictor</h1>
      <${Datacenters} own=${own ?? overview.data?.Datacenter} />
      ${self.data && html`<span class="quiet">agent ${self.data.Config.NodeName}, ${self.data.Config.Server ? "server" : "client"}</span>`}
      ${
        overview.data &&
        html`
          <span>${count(services.Total, "service")}</span>
          <span>${count(nodes.Total, "node")}</span>
          ${checks.Failing > 0 && html`<span class="critical">${count(checks.Failing, "failing check")}</span>`}
        `
      }
      <${Age} headers=${overview.headers} />
      ${hasToken() && html`<button onClick=${() => setToken("")}>Forget token</button>`}
    </header>
    ${denial && html`<${TokenForm} denial=${denial.message} />`}
    <main>
      <${Problems} />
      <${Dns} domain=${domain} />
      <${Missing} error=${overview.error} hasData=${overview.data} />
      ${
        overview.data &&
        html`
          <${Failing} checks=${checks} domain=${domain} />
          ${node && html`<${Node} key=${node} name=${node} domain=${domain} />`}
          <${Search} text=${search} isUseful=${services.Total > ROWS || nodes.Total > ROWS} />
        `
      }
      <div class="columns">
        <div>
          ${overview.data && html`<${Services} services=${services} domain=${domain} />`}
          <${Servers} />
          <${Keys} />
        </div>
        <div>
          ${overview.data && html`<${Nodes} nodes=${nodes} />`}
          <${Events} events=${events} error=${eventsError} />
        </div>
      </div>
    </main>
  `;
}

/** Says how old the data of this agent is, if it may lack recent changes. */
function Age({ headers }) {
  const age = Number(headers?.get("X-Consul-LastContact") ?? 0);
  const hasLeader = headers?.get("X-Consul-KnownLeader") !== "false";
  if (hasLeader && age < AGE_MIN) return null;
  const text = `There has been no leader for ${Math.round(age / 1_000)} s, so this data may be outdated.`;
  return html`<strong class="critical" role="status">${text}</strong>`;
}

function Datacenters({ own }) {
  const { data = [] } = useData("/v1/catalog/datacenters");
  const selected = view().dc ?? own;
  const others = data.filter((name) => name !== selected);
  return html`<nav aria-label="Datacenters">
    <span id="datacenter" tabindex="-1" aria-current="true">${selected}</span>
    ${others.map((name) => {
      const to = { ...FIRST_ROWS, dc: name === own ? null : name, node: null };
      return html` <${Link} to=${to} focus="datacenter">${name}<//>`;
    })}
  </nav>`;
}

/** Asks for a token. `denial` is the reason why the agent has rejected a request. */
function TokenForm({ denial }) {
  const [isInvalid, setInvalid] = useState(false);
  const use = (event) => {
    event.preventDefault();
    const token = event.target.elements.token.value.trim();
    // The browser cannot send other characters.
    if (/^[\x21-\x7e]+$/.test(token)) setToken(token);
    else setInvalid(true);
  };
  const isUnknown = denial.includes("ACL not found");
  const known = isUnknown ? "This agent does not know the token." : "This token may not read everything.";
  return html`
    <form class="alert" onSubmit=${use}>
      <label for="token">${hasToken() ? known : "This agent needs a token."} Token:</label>
      <input id="token" type="password" autocomplete="off" />
      <button>Use</button>
      ${isInvalid && html`<span class="critical" role="alert">A token has only ASCII characters, and no spaces.</span>`}
    </form>
  `;
}

/** A filter for the lists of services, nodes and failing checks. */
function Search({ text, isUseful }) {
  if (!text && !isUseful) return null;
  const search = (event) => {
    navigate({ ...FIRST_ROWS, search: event.target.value || null }, { replace: true });
  };
  const label = "Search services, nodes and failing checks";
  return html`<input type="search" aria-label=${label} placeholder=${label} value=${text} onInput=${search} />`;
}

function Events({ events, error }) {
  const row = ({ Time, Status, Text }) => [
    html`<time class="quiet" datetime=${Time} title=${new Date(Time).toLocaleString()}
      >${clock.format(new Date(Time))}</time
    >`,
    html`<${Mark} status=${Status} />`,
    Text,
  ];
  return html`
    <section>
      <h2>Recent changes</h2>
      <${Missing} error=${error} />
      <${Table} label="Recent changes" head=${["time", "", "change"]} rows=${events.slice(-ROWS).reverse().map(row)} />
    </section>
  `;
}

function Servers() {
  const { data, error } = useData(pathOf("/v1/operator/raft/configuration"));
  const row = ({ Node, Address, Leader, Voter }) => [
    Node,
    html`<code>${Address}</code>`,
    Leader ? "leader" : Voter ? "" : "has no vote yet",
  ];
  return html`
    <section>
      <h2>Servers</h2>
      <${Missing} error=${error} />
      <${Table} label="Servers" head=${["name", "address", "role"]} rows=${(data?.Servers ?? []).map(row)} />
    </section>
  `;
}

render(html`<${Page} />`, document.body);
