// The frame of the page: its header, the token, and the view that the URL selects.

import { html, render, useEffect, useRef, useState } from "./vendor/preact.js";
import { Access } from "./access.js";
import { ThisAgent } from "./agent.js";
import { Agent, hasToken, isValidToken, pathOf, setToken, useData, useEvents, useNeedsToken, usePlace } from "./api.js";
import { Nodes, Services } from "./catalog.js";
import { Messages } from "./changes.js";
import { Datacenters, useDatacenters } from "./datacenters.js";
import { Dns } from "./dns.js";
import { Intentions } from "./intentions.js";
import { Key, NewKey } from "./key.js";
import { Keys } from "./keys.js";
import { NodeView } from "./node.js";
import { Home } from "./overview.js";
import { Show } from "./parts.js";
import { Problems } from "./problems.js";
import { ServiceView } from "./service.js";
import { Link, focusOn, navigate, view } from "./url.js";

/** Age of the data from which the page mentions it, in ms. */
const AGE_MIN = 10_000;

/** The links in the header, with the component that each one opens. */
const TABS = [
  { name: null, label: "Overview", component: Home },
  { name: "services", label: "Services", component: Services },
  { name: "nodes", label: "Nodes", component: Nodes },
  { name: "dns", label: "DNS", component: Dns },
  { name: "keys", label: "Keys", component: Keys },
  { name: "intentions", label: "Intentions", component: Intentions },
  { name: "datacenters", label: "Datacenters", component: Datacenters },
  { name: "access", label: "Access", component: Access },
  { name: "agent", label: "This agent", component: ThisAgent },
];

/** Returns the component that the URL selects, the name of its tab, and the name of the object that it shows. */
function selected() {
  const { view: wanted, service, node, key, folder, name, create } = view();
  if (service) return { tab: "services", component: ServiceView, name: service };
  if (node) return { tab: "nodes", component: NodeView, name: node };
  if (key) return { tab: "keys", component: Key, name: key };
  if (folder !== undefined) return { tab: "keys", component: create === undefined ? Keys : NewKey, name: folder };
  const tab = TABS.find((tab) => tab.name === (name ? "dns" : wanted)) ?? TABS[0];
  return { tab: tab.name, component: tab.component, name: "" };
}

function Page() {
  const events = useEvents();
  /** @type {Loaded<AgentOverview>} */
  const agent = useData("/v1/agent/overview");
  const [, update] = useState({});
  useEffect(() => {
    addEventListener("popstate", () => update({}));
    addEventListener("keydown", focusName);
  }, []);
  const { data, error } = agent;
  if (!data) {
    const isRejected = ["unknown-token", "not-bootstrapped"].includes(error?.kind ?? "");
    return html`
      <header><div class="top"><span class="brand">lictor</span></div></header>
      <main>
        ${isRejected ? html`<${TokenForm} reason="This agent does not know the token. It may have been deleted, or have expired." />` : html`<${Show} from=${agent} />`}
      </main>
    `;
  }
  return html`
    <${Agent.Provider} value=${data}><${Frame} events=${events} isLost=${error && !error.status} /><//>
    <${Messages} />
  `;
}

/** The key `/` moves the focus to the field for a DNS name. @param {KeyboardEvent} event */
function focusName(event) {
  const isTyping = event.target instanceof Element && event.target.closest("input, select, textarea, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping) return;
  event.preventDefault();
  const field = document.getElementById("name");
  if (field instanceof HTMLInputElement) return field.select();
  navigate({ view: "dns" });
  focusOn("name");
}

/** @param {{ events: Loaded<AgentEvent[]>, isLost: boolean }} properties */
function Frame({ events, isLost }) {
  const { agent, datacenter } = usePlace();
  const { tab, component, name } = selected();
  const [asksForToken, setAsksForToken] = useState(false);
  const needsToken = useNeedsToken();
  const viewKey = `${component.name} ${name}`;
  const shown = useRef(viewKey);
  useEffect(() => {
    if (shown.current === viewKey) return;
    shown.current = viewKey;
    scrollTo(0, 0);
    // The user may have moved the focus into the new view already.
    if (!document.activeElement?.closest("main")) document.getElementById("title")?.focus({ preventScroll: true });
  }, [viewKey]);
  const askForToken = () => {
    setAsksForToken(!asksForToken);
    focusOn("token");
  };
  return html`
    <header>
      <div class="top">
        <${Link} class="brand" to=${{}}>lictor<//>
        <${DatacenterChoice} />
        <span class="agent">${agent.Server ? "server" : "client agent"} ${agent.Node} in ${agent.Datacenter}, lictor ${agent.LictorVersion}</span>
        ${agent.PageReadOnly && html`<span class="badge">read-only</span>`}
        ${agent.ACLsEnabled && !needsToken && html`<button aria-expanded=${asksForToken} onClick=${askForToken}>Token</button>`}
      </div>
      <nav aria-label="Views">
        ${TABS.map(
          ({ name, label }) =>
            html`<${Link} to=${{ view: name }} aria-current=${name === tab ? "page" : null}>${label}<//>`,
        )}
      </nav>
    </header>
    <main key=${datacenter} class=${isLost ? "lost" : ""}>
      ${isLost && html`<p class="alert" role="alert">The agent does not respond. This page shows the last known data and keeps trying.</p>`}
      ${(needsToken || asksForToken) && html`<${TokenForm} reason=${needsToken ? "This agent needs a token." : "Use another token."} />`}
      ${!needsToken && !isLost && html`<${Problems} />`}
      <${Age} />
      <${component} key=${viewKey} name=${name} events=${events} />
    </main>
  `;
}

function DatacenterChoice() {
  const { agent, datacenter } = usePlace();
  const names = [...new Set([...useDatacenters(), datacenter])];
  if (names.length === 1) return html`<span class="badge">${datacenter}</span>`;
  const select = (/** @type {FieldEvent} */ { target: { value } }) =>
    navigate({ ...view(), dc: value === agent.Datacenter ? null : value, from: null, events_from: null });
  return html`<select aria-label="Datacenter" value=${datacenter} onChange=${select}>
    ${names.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
  </select>`;
}

/** Says how old the data of the selected datacenter is, if it may lack recent changes. */
function Age() {
  const { headers } = useData(pathOf("/v1/catalog/overview", { limit: 0 }));
  const age = Number(headers?.get("X-Consul-LastContact") ?? 0);
  const hasLeader = headers?.get("X-Consul-KnownLeader") !== "false";
  if (hasLeader && age < AGE_MIN) return null;
  const source = headers?.has("Age") && " It comes from a replica, which lacks passing checks and all output.";
  return html`<p class="alert">
    This agent has reached no leader for ${Math.round(age / 1_000)} s, so this data may be outdated.${source}
  </p>`;
}

/** Asks for a token. @param {{ reason: string }} properties */
function TokenForm({ reason }) {
  const [isInvalid, setInvalid] = useState(false);
  const use = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    const token = event.target.token.value.trim();
    if (isValidToken(token)) setToken(token);
    else setInvalid(true);
  };
  return html`
    <form class="alert row" onSubmit=${use}>
      <label for="token">${reason} Token:</label>
      <input id="token" type="password" autocomplete="off" />
      <button class="primary">Use</button>
      ${hasToken() && html`<button type="button" onClick=${() => setToken("")}>Forget token</button>`}
      ${isInvalid && html`<span class="critical" role="alert">A token has only ASCII characters, and no spaces.</span>`}
    </form>
  `;
}

render(html`<${Page} />`, document.body);
