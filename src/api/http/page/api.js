// Requests to the HTTP API of the agent. One waiting request follows its events; after one, all data is loaded again.

import { createContext, useContext, useEffect, useState } from "./vendor/preact.js";
import { queryOf, view } from "./url.js";

const TOKEN = "lictor-token";
/** Shortest and longest time between an event and the next load, in ms. It grows while events continue. */
const PAUSE_MIN = 300;
const PAUSE_MAX = 5_000;
/** Shortest and longest time between two attempts to read the events, in ms. */
const RETRY_MIN = 1_000;
const RETRY_MAX = 30_000;
/** Longest time for a response, in ms. */
const TIMEOUT = 30_000;
/** Time after which a request counts as overdue, and the displayed data is marked as old, in ms. */
const LATE_TIME = 3_500;
/** Time without any response after which the agent counts as lost, in ms. A single overdue request is not enough. */
const SILENCE_TIME = 8_000;
/** Additional pause between two loads with `whileHidden` while the tab is hidden, in ms. */
const HIDDEN_PAUSE = 30_000;
/** Timeout of a read that only decides which view is shown, in ms. */
const PROBE_TIMEOUT = 5_000;
/** Time between two loads without an event, in ms. Keys, outputs of checks and other datacenters cause no events. */
const POLL_PAUSE = 5_000;
/** Time after a write during which the leader answers all reads, so that the page shows the write, in ms. */
const LEADER_TIME = 5_000;
/** Timeout of a read from the leader, in ms. After it, any server may answer, because there may be no leader. */
const LEADER_TIMEOUT = 1_500;
const EVENT_WAIT_SECS = 60;

/** What the agent says about itself. */
export const Agent = createContext(/** @type {AgentOverview} */ ({}));

/** Returns this agent, the selected datacenter, and the domain of the catalog without a final dot. */
export function usePlace() {
  const agent = useContext(Agent);
  const datacenter = view().dc || agent.Datacenter;
  return { agent, datacenter, isOwn: datacenter === agent.Datacenter, domain: agent.Domain.replace(/\.$/, "") };
}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/** Returns whether the browser can send a token. @param {string} token */
export const isValidToken = (token) => /^[\x21-\x7e]+$/.test(token);

/** Returns whether there is no token, and the agent shows not even its own node without one. */
export function useNeedsToken() {
  const { ACLsEnabled, Node } = useContext(Agent);
  return ACLsEnabled && !hasToken() && !Node;
}

/**
 * Returns whether a response lacks objects because of missing rights. The agent says so only to clients with a token.
 * @param {Loaded<unknown>} loaded
 */
export const useIsFiltered = ({ headers }) =>
  useNeedsToken() || Boolean(headers?.has("X-Consul-Results-Filtered-By-ACLs"));

/** Stores the token for this tab, or deletes it. @param {string} token */
export function setToken(token) {
  if (token) sessionStorage.setItem(TOKEN, token);
  else sessionStorage.removeItem(TOKEN);
}

/**
 * Returns a path for a read in the selected datacenter. The data may come from any server.
 * @param {string} path
 * @param {Query} parameters
 */
export const pathOf = (path, parameters = {}) => path + queryOf({ dc: view().dc, ...parameters, stale: "" });

/** @param {string} message @param {number} status @param {string | null} [kind] @returns {Failure} */
function failure(message, status, kind) {
  return Object.assign(new Error(message), { status, kind: kind ?? undefined });
}

/** Time of the last response of the agent. */
let responded = Date.now();

/** Returns whether the agent has stopped responding. @param {Loaded<unknown>} loaded a read that needs no server */
export const isLost = ({ error, isLate }) =>
  Boolean(error && !error.status) || (Boolean(isLate) && Date.now() - responded > SILENCE_TIME);

/** @param {string} path @param {RequestInit} options */
async function request(path, options, token = sessionStorage.getItem(TOKEN)) {
  // A redirect would lead to another key.
  const response = await fetch(path, {
    ...options,
    headers: token ? { "X-Consul-Token": token } : {},
    redirect: "manual",
    // The browser's cache is on disk, and would outlast the session.
    cache: "no-store",
  });
  if (response.type === "opaqueredirect")
    throw failure("the request was redirected; a name must not contain // or /../", 301);
  const text = await response.text();
  responded = Date.now();
  // A proxy may respond with an HTML page.
  const reason = text.startsWith("<") ? "" : text.trim();
  const kind = response.headers.get("X-Lictor-Error");
  if (!response.ok) throw failure(reason || `the response has the status ${response.status}`, response.status, kind);
  return { data: text ? JSON.parse(text) : null, text, headers: response.headers, time: responded };
}

/** Time of the last write. */
let written = -Infinity;

/** @param {string} path @param {AbortSignal} stop */
function get(path, stop, timeout = TIMEOUT) {
  /** @param {string} path @param {number} timeout */
  const read = (path, timeout) => request(path, { signal: AbortSignal.any([stop, AbortSignal.timeout(timeout)]) });
  const current = performance.now() - written < LEADER_TIME ? path.replace(/&?stale=$/, "") : path;
  if (current === path) return read(path, timeout);
  return read(current, LEADER_TIMEOUT).catch((error) =>
    error.status < 500 ? Promise.reject(error) : read(path, timeout),
  );
}

/** Reads `path` without repeating it. @param {string} path */
export const readOnce = async (path) => (await request(path, { signal: AbortSignal.timeout(PROBE_TIMEOUT) })).data;

/** Exchanges the code of a link of `lictor ui` for a token. @param {string} code @returns {Promise<string>} */
export async function redeem(code) {
  const options = { method: "POST", body: JSON.stringify({ Code: code }), signal: AbortSignal.timeout(TIMEOUT) };
  return (await request("/v1/agent/sign-in/redeem", options, null)).data.SecretID;
}

/**
 * Reads from the leader of the selected datacenter before a write, and then loads all data again.
 * @param {string} path
 * @param {Query} parameters
 */
export async function readCurrent(path, parameters) {
  const response = request(path + queryOf({ dc: view().dc, ...parameters }), { signal: AbortSignal.timeout(TIMEOUT) });
  return (await response.finally(reloadAll)).data;
}

/**
 * Sends a POST request that changes nothing to the selected datacenter. `token` replaces the token in use.
 * @param {string} path
 * @param {Query} parameters
 * @param {unknown} body
 * @param {string} [token]
 */
export async function post(path, parameters, body, token) {
  const options = { method: "POST", body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT) };
  return (await request(path + queryOf({ dc: view().dc, ...parameters }), options, token)).data;
}

/**
 * Sends a write to the selected datacenter, and then loads all data again.
 * @param {string} method
 * @param {string} path
 * @param {Query} parameters
 * @param {BodyInit} [body]
 */
export async function write(method, path, parameters, body) {
  try {
    const options = { method, body, signal: AbortSignal.timeout(TIMEOUT) };
    return (await request(path + queryOf({ dc: view().dc, ...parameters }), options)).data;
  } catch (error) {
    if (error instanceof Error && "kind" in error && error.kind === "may-have-happened")
      throw new Error("No server has confirmed the change, so it is not known whether it was made.", { cause: error });
    if (error instanceof Error && "status" in error) throw error;
    throw new Error("The agent has not responded, so it is not known whether the change was made.", { cause: error });
  } finally {
    written = performance.now();
    reloadAll();
  }
}

const reloads = new EventTarget();
/** Loads all data of the page again. */
export const reloadAll = () => reloads.dispatchEvent(new Event("reload"));

/**
 * Loads `path` now, after each event or write, and every `pause` ms while the page is visible. After a failure, the old
 * data remains, unless the agent has rejected the request. With `keepsOld`, the data of the previous path remains until
 * that of the new path arrives. With `whileHidden`, the loads continue in a hidden tab, but less often.
 * @param {string | undefined} path
 * @returns {Loaded<any>}
 */
export function useData(path, { keepsOld = false, pause = POLL_PAUSE, whileHidden = false } = {}) {
  const [state, setState] = useState(/** @type {Loaded<any> & { path?: string }} */ ({}));
  useEffect(() => {
    if (!path) return;
    const stop = new AbortController();
    poll(path, { pause, whileHidden }, stop.signal, (result) => {
      const isFinal = "data" in result || [400, 403, 404].includes(result.error?.status ?? 0);
      setState((old) => {
        if (isFinal || (old.path !== path && !keepsOld)) return { ...result, path };
        return { ...old, ...result, path, isOfOtherQuery: old.isOfOtherQuery || old.path !== path };
      });
    });
    return () => stop.abort();
  }, [path, pause]);
  return keepsOld || state.path === path ? state : {};
}

/**
 * @param {string} path
 * @param {{ pause: number, whileHidden: boolean }} options
 * @param {AbortSignal} stop
 * @param {(result: Loaded<any>) => void} receive
 */
async function poll(path, { pause, whileHidden }, stop, receive) {
  let wake = () => {};
  reloads.addEventListener("reload", () => wake(), { signal: stop });
  while (!stop.aborted) {
    const woken = new Promise((resolve) => (wake = () => resolve(null)));
    const start = performance.now();
    const timer = setTimeout(() => receive({ isLate: true }), LATE_TIME);
    const result = await get(path, stop).catch((error) => ({ error }));
    clearTimeout(timer);
    // The response may lack a write that ended in the meantime.
    if (!stop.aborted && written <= start) receive(result);
    await Promise.race([woken, sleep(pause)]);
    await untilVisible(whileHidden ? HIDDEN_PAUSE : undefined);
  }
}

/** Follows the events of the agent. */
export function useEvents() {
  const [state, setState] = useState(/** @type {Loaded<AgentEvent[]>} */ ({}));
  useEffect(() => {
    const stop = new AbortController();
    follow(stop.signal, setState);
    return () => stop.abort();
  }, []);
  return state;
}

/** @param {AbortSignal} stop @param {(change: (old: Loaded<AgentEvent[]>) => Loaded<AgentEvent[]>) => void} setState */
async function follow(stop, setState) {
  // With index 0, the agent responds at once.
  let [index, pause, retry] = [0, PAUSE_MIN, RETRY_MIN];
  while (!stop.aborted) {
    await untilVisible();
    if (stop.aborted) return;
    const start = Date.now();
    try {
      const path = `/v1/agent/events?index=${index}&wait=${EVENT_WAIT_SECS}s`;
      const result = await get(path, AbortSignal.any([stop, untilHidden()]), 2_000 * EVENT_WAIT_SECS);
      // Events that follow each other quickly are loaded together.
      pause = Date.now() - start > 2 * pause ? PAUSE_MIN : Math.min(2 * pause, PAUSE_MAX);
      if (index > 0) await sleep(pause);
      [index, retry] = [Math.max(1, Number(result.headers.get("X-Consul-Index"))), RETRY_MIN];
      setState(() => result);
      reloadAll();
    } catch (caught) {
      const error = /** @type {Failure} */ (caught);
      if (error.name === "AbortError") continue;
      setState(({ data }) => ({ data, error }));
      if (!error.status || error.kind === "unknown-token") reloadAll();
      await sleep(retry);
      [index, retry] = [0, Math.min(2 * retry, RETRY_MAX)];
    }
  }
}

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Waits until the tab is visible, or for at most `timeout` ms. @param {number} [timeout] */
const untilVisible = (timeout) =>
  new Promise((resolve) => {
    if (!document.hidden) return resolve(null);
    const signal = timeout ? AbortSignal.timeout(timeout) : undefined;
    document.addEventListener("visibilitychange", resolve, { once: true, signal });
    if (timeout) setTimeout(resolve, timeout);
  });

/** Stops the waiting request when the tab is hidden. */
let hidden = new AbortController();
document.addEventListener("visibilitychange", () => document.hidden && hidden.abort());

function untilHidden() {
  hidden = new AbortController();
  return hidden.signal;
}
