// The frame of the page: its header, the token, and the view that the URL selects.

import { html, render, useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { Access } from "./access.js";
import { ThisAgent } from "./agent.js";
import { Agent, isLost, pathOf, useData, useEvents, useNeedsToken, usePlace } from "./api.js";
import { Services } from "./catalog.js";
import { Dialogs, Messages } from "./changes.js";
import { Datacenters, useDatacenters } from "./datacenters.js";
import { Dns, inDatacenter } from "./dns.js";
import { Entries } from "./entries.js";
import { Intentions } from "./intentions.js";
import { Key, NewKey } from "./key.js";
import { Keys } from "./keys.js";
import { NodeView } from "./node.js";
import { Nodes } from "./nodes.js";
import { Home } from "./overview.js";
import { Show, VerdictLabel, timeText } from "./parts.js";
import { Problems } from "./problems.js";
import { scrollToStart } from "./scroll.js";
import { ServiceView } from "./service.js";
import { isReadOnly, rejection, useMayShow, useOwnToken, useSession } from "./session.js";
import { Account, SignIn } from "./signin.js";
import { durationText } from "./units.js";
import { Link, focusOn, navigate, view } from "./url.js";
import { unknown, useIcon, useSummary } from "./verdict.js";

/** Age of the data from which the page mentions it, in ms. */
const AGE_MIN = 10_000;
/** Time between two updates of the age while the agent does not respond, in ms. */
const TICK_TIME = 1_000;

/** The links in the header, with the component that each one opens. */
const TABS = [
  { name: null, label: "Overview", component: Home },
  { name: "services", label: "Services", component: Services },
  { name: "nodes", label: "Nodes", component: Nodes },
  { name: "dns", label: "DNS", component: Dns },
  { name: "keys", label: "Keys", component: Keys },
  { name: "intentions", label: "Intentions", component: Intentions },
  { name: "config", label: "Config", component: Entries },
  { name: "datacenters", label: "Datacenters", component: Datacenters },
  { name: "access", label: "Access", component: Access },
  { name: "agent", label: "This agent", component: ThisAgent },
];

/** Returns the component that the URL selects, the name of its tab, and the name of the object that it shows. */
function selected() {
  const { view: wanted, service, node, key, folder, name, create, list, check } = view();
  if (service) return { tab: "services", component: ServiceView, name: service };
  if (node) return { tab: "nodes", component: NodeView, name: node };
  if (key) return { tab: "keys", component: Key, name: key };
  if (folder !== undefined) return { tab: "keys", component: create === undefined ? Keys : NewKey, name: folder };
  // Bookmarks may have this address for the hosts. With `check`, it opens the form for the rights of a token.
  if (wanted === "access" && list === "hosts" && !check) return { tab: "nodes", component: Nodes, name: "" };
  const tab = TABS.find((tab) => tab.name === (name ? "dns" : wanted)) ?? TABS[0];
  return { tab: tab.name, component: tab.component, name: "" };
}

function Page() {
  const session = useSession();
  const [, update] = useState({});
  useLayoutEffect(() => void addEventListener("popstate", () => update({})), []);
  if (session.isRedeeming) return html`<${Bare}><p class="loading" role="status">Signing in…</p><//>`;
  if (session.prompt) {
    return html`<${Bare}><${SignIn} reason=${session.prompt.reason} onToken=${session.signIn} onCancel=${session.cancel} /><//>`;
  }
  return html`<${Connection} key=${session.number} ask=${session.ask} signIn=${session.signIn} />`;
}

/** The frame of the page while it has no data. @param {{ children: Content }} properties */
const Bare = ({ children }) => html`
  <header><div class="top"><span class="brand">lictor</span></div></header>
  <main>${children}</main>
`;

/** Shows the views once the agent has accepted the token. @param {{ ask: () => void, signIn: (token: string) => void }} properties */
function Connection({ ask, signIn }) {
  /** @type {Loaded<AgentOverview>} */
  const agent = useData("/v1/agent/overview");
  const { data, error } = agent;
  const own = useOwnToken(data);
  const mayShow = useMayShow(data, ask);
  useTicks(Boolean(error || agent.isLate));
  if (["unknown-token", "not-bootstrapped"].includes(error?.kind ?? "") && !data) {
    return html`<${Bare}><${SignIn} reason=${rejection()} onToken=${signIn} /><//>`;
  }
  if (!data || !mayShow) return html`<${Bare}><${Show} from=${data ? {} : agent} /><//>`;
  const shown = own && isReadOnly(own) ? { ...data, PageReadOnly: true } : data;
  return html`
    <${Agent.Provider} value=${shown}><${Frame} own=${own} ask=${ask} lostSince=${isLost(agent) ? agent.time : undefined} /><//>
    <${Messages} />
  `;
}

/** Renders the component again each second. @param {boolean} isOn */
function useTicks(isOn) {
  const [, update] = useState({});
  useEffect(() => {
    const timer = isOn ? setInterval(() => update({}), TICK_TIME) : undefined;
    return () => clearInterval(timer);
  }, [isOn]);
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

/**
 * While the agent does not respond, `lostSince` is the time of the last data.
 * @param {{ own?: Token, ask: () => void, lostSince?: number }} properties
 */
function Frame({ own, ask, lostSince }) {
  const events = useEvents();
  const { agent, datacenter } = usePlace();
  const { tab, component, name } = selected();
  const needsToken = useNeedsToken();
  const isHome = component === Home;
  const status = useData(isHome || !needsToken ? pathOf("/v1/agent/status") : undefined, { whileHidden: true });
  const lastSummary = useSummary(status);
  const summary = lostSince ? unknown("the agent does not respond") : lastSummary;
  useIcon(summary);
  const problems = !needsToken && !lostSince && html`<${Problems} status=${status} isHome=${isHome} />`;
  const viewKey = `${component.name} ${name}`;
  const shown = useRef(viewKey);
  useEffect(() => {
    if (shown.current === viewKey) return;
    shown.current = viewKey;
    scrollToStart();
    // The user may have moved the focus into the new view already.
    if (!document.activeElement?.closest("main")) document.getElementById("title")?.focus({ preventScroll: true });
  }, [viewKey]);
  useLayoutEffect(() => {
    addEventListener("keydown", focusName);
    return () => removeEventListener("keydown", focusName);
  }, []);
  return html`
    <header>
      <div class="top">
        <${Link} class="brand" to=${{}}>lictor<//>
        <${DatacenterChoice} />
        <span class="agent">${agent.Server ? "server" : "client agent"} ${agent.Node} in ${agent.Datacenter}, lictor ${agent.LictorVersion}</span>
        ${agent.PageReadOnly && html`<span class="badge">read-only</span>`}
        ${agent.ACLsEnabled && html`<${Account} own=${own} onSignIn=${ask} />`}
      </div>
      <nav aria-label="Views">
        ${TABS.map(
          ({ name, label }) =>
            html`<${Link} to=${{ view: name }} aria-current=${name === tab ? "page" : null}>${label}<//>`,
        )}
      </nav>
    </header>
    <main key=${datacenter} class=${lostSince ? "lost" : ""}>
      ${lostSince ? html`<${Lost} since=${lostSince} />` : html`<${Age} />`}
      ${!isHome && problems}
      <${VerdictLabel.Provider} value=${summary?.label ?? ""}>
        <${component} key=${viewKey} name=${name} events=${events} status=${status} summary=${summary} problems=${problems} />
      <//>
    </main>
  `;
}

function DatacenterChoice() {
  const { agent, datacenter, domain } = usePlace();
  const names = [...new Set([...useDatacenters(), datacenter])];
  if (names.length === 1) return html`<span class="badge">${datacenter}</span>`;
  const select = (/** @type {FieldEvent} */ { target: { value } }) => {
    const dc = value === agent.Datacenter ? null : value;
    const { name } = view();
    navigate({ ...view(), dc, name: name && inDatacenter(name, dc, names, domain), from: null, events_from: null });
  };
  return html`<select aria-label="Datacenter" value=${datacenter} onChange=${select}>
    ${names.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
  </select>`;
}

/** Says that the agent does not respond, and how old the data is. @param {{ since: number }} properties */
const Lost = ({ since }) =>
  html`<p class="alert banner" role="alert">
    The agent does not respond. This page keeps trying, and shows the data from ${timeText(since)}${" "}
    <span aria-hidden="true">(${durationText(Math.max(0, Date.now() - since) / 1_000)} ago)</span>
  </p>`;

/** Says how old the data of the selected datacenter is, if it may lack recent changes. */
function Age() {
  const { headers } = useData(pathOf("/v1/catalog/overview", { limit: 0 }));
  const age = Number(headers?.get("X-Consul-LastContact") ?? 0);
  const hasLeader = headers?.get("X-Consul-KnownLeader") !== "false";
  if (hasLeader && age < AGE_MIN) return null;
  const source = headers?.has("Age") && " It comes from a replica, which lacks passing checks and all output.";
  return html`<p class="alert banner">
    This agent has reached no leader for ${Math.round(age / 1_000)} s, so this data may be outdated.${source}
  </p>`;
}

render(html`<${Page} /><${Dialogs} />`, document.body);
