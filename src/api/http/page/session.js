// The token of this tab: how it arrives in a link of `lictor ui`, whether one is needed, and why it has stopped working.

import { render, useEffect, useLayoutEffect, useState } from "./vendor/preact.js";
import { hasToken, pathOf, readOnce, redeem, setToken, useData } from "./api.js";
import { reasonOf, timeText } from "./parts.js";

/** Key of the time at which the token expires by the clock of the browser. It is stored once the token has worked. */
const EXPIRY = "lictor-token-expiry";
/** Key that is set if the user has chosen to continue without a token. */
const ANONYMOUS = "lictor-anonymous";
/** Event on which the modules forget the data that they hold outside of components. */
export const DISCARD = "lictor-discard";
/** Time between two loads of the token in use, in ms. */
const OWN_PAUSE = 60_000;
/** Largest error of the stored expiry, in ms. The header `Date` has only seconds. */
const EXPIRY_ERROR = 2_000;
/** The policies that permit only reading: the built-in one, and that of `lictor ui -read-only`. */
const READ_ONLY_POLICIES = ["builtin/global-read-only", "ui-read-only"];

/** Returns the code of a link, and removes it from the URL and from the history of the tab. */
function takeCode() {
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (code !== null) history.replaceState(null, "", location.pathname + location.search);
  return code;
}

const firstCode = takeCode();

// The browser may keep a document that the user has left, and show it again after the user has signed out in another one.
addEventListener("pagehide", discard);
addEventListener("pageshow", (event) => event.persisted && location.reload());

/** Removes all data from this document. */
function discard() {
  render(null, document.body);
  dispatchEvent(new Event(DISCARD));
}

/**
 * Returns the state of this tab, and the functions that change it. `prompt` is set while the page asks for a token, and
 * `number` changes with each new token.
 */
export function useSession() {
  const idle = { isRedeeming: false, prompt: /** @type {{ reason: string } | null} */ (null) };
  const [state, setState] = useState({ ...idle, isRedeeming: firstCode !== null, number: 0 });
  const ask = (reason = "") => setState(({ number }) => ({ ...idle, prompt: { reason }, number }));
  const signIn = (/** @type {string} */ token) => {
    sessionStorage.removeItem(EXPIRY);
    setToken(token);
    setState(({ number }) => ({ ...idle, number: number + 1 }));
  };
  const cancel = () => {
    if (!hasToken()) sessionStorage.setItem(ANONYMOUS, "true");
    setState(({ number }) => ({ ...idle, number }));
  };
  const open = (/** @type {string | null} */ code) => {
    if (code === null) return;
    setState(({ number }) => ({ ...idle, isRedeeming: true, number }));
    redeem(code).then(signIn, (error) => ask(linkFailure(error)));
  };
  useLayoutEffect(() => {
    open(firstCode);
    // If only the fragment of the URL changes, the browser does not load the page again.
    addEventListener("hashchange", () => open(takeCode()));
  }, []);
  return { ...state, ask, signIn, cancel };
}

/** @param {Failure} error */
function linkFailure(error) {
  if (error.status === 403) return "This link was already used, or it has expired. Create a new one.";
  return `The link could not be used: ${error.status ? reasonOf(error) : "the agent does not respond."}`;
}

/** Forgets the token, and loads the page again so that none of its data remains. */
export function signOut() {
  setToken("");
  for (const key of [EXPIRY, ANONYMOUS]) sessionStorage.removeItem(key);
  discard();
  location.reload();
}

/** Loads the token in use, and remembers when it expires. @param {AgentOverview} [agent] */
export function useOwnToken(agent) {
  // A local token exists only in the datacenter of this agent.
  const path = agent?.ACLsEnabled && hasToken() ? pathOf("/v1/acl/token/self", { dc: null }) : undefined;
  /** @type {Loaded<Token>} */
  const { data, headers } = useData(path, { pause: OWN_PAUSE });
  useLayoutEffect(() => {
    if (!data) return;
    const agentTime = Date.parse(headers?.get("Date") ?? "") || Date.now();
    const left = data.ExpirationTime ? Date.parse(data.ExpirationTime) - agentTime : Infinity;
    sessionStorage.setItem(EXPIRY, String(Date.now() + left));
  }, [data]);
  return data;
}

/** Returns whether a token has nothing but a policy for reading. @param {Token} token */
export const isReadOnly = ({ Policies = [], Roles, ServiceIdentities, NodeIdentities, TemplatedPolicies }) =>
  Policies.length === 1 &&
  READ_ONLY_POLICIES.includes(Policies[0].Name) &&
  !(Roles || ServiceIdentities || NodeIdentities || TemplatedPolicies);

/** Says why the agent rejects the token. */
export function rejection() {
  const expiry = sessionStorage.getItem(EXPIRY);
  if (expiry === null) return "This agent does not know the token. It may have been deleted, or have expired.";
  if (Number(expiry) - EXPIRY_ERROR <= Date.now()) return `Your token expired at ${timeText(Number(expiry))}.`;
  return "Your token was deleted or replaced, so this agent no longer accepts it.";
}

/**
 * Calls `ask` if the agent shows nothing without a token. Returns whether the views may be shown.
 * @param {AgentOverview | undefined} agent
 * @param {() => void} ask
 */
export function useMayShow(agent, ask) {
  const [seesSomething, setSeesSomething] = useState(false);
  const isInDoubt = Boolean(agent?.ACLsEnabled && !agent.Node && !hasToken() && !sessionStorage.getItem(ANONYMOUS));
  useEffect(() => {
    if (!isInDoubt) return;
    let isCurrent = true;
    readsAnything().then((reads) => isCurrent && (reads ? setSeesSomething(true) : ask()));
    return () => void (isCurrent = false);
  }, [isInDoubt]);
  return !isInDoubt || seesSomething;
}

/** Returns whether a node, a key or an intention is visible. Services are visible only with their nodes. */
async function readsAnything() {
  const sizes = await Promise.allSettled([
    readOnce(pathOf("/v1/catalog/overview", { limit: 0 })).then(({ Nodes }) => Nodes.Total),
    readOnce(pathOf("/v1/kv/", { keys: "", separator: "/" })).then((keys) => keys.length),
    readOnce(pathOf("/v1/connect/intentions")).then((intentions) => intentions.length),
  ]);
  return sizes.some((size) => size.status === "fulfilled" && size.value > 0);
}
