// Reads the HTTP API of the agent. One waiting request follows its events; after a change, all data is loaded again.

import { createContext, useContext, useEffect, useState } from "./vendor/preact.js";

const TOKEN = "lictor-token";
/** Shortest and longest time between a change and the next load, in ms. It grows while changes continue. */
const PAUSE_MIN = 300;
const PAUSE_MAX = 5_000;
/** Shortest and longest time between two attempts to reach the agent, in ms. */
const RETRY_MIN = 1_000;
const RETRY_MAX = 30_000;
/** Longest time for a response, in ms. */
const TIMEOUT = 30_000;
/** Time between two loads of data whose changes cause no event, in ms. */
const POLL_PAUSE = 5_000;
const EVENT_WAIT_SECS = 60;

/** Number of the current load. When it changes, all components load their data again. It is 0 until the agent responds. */
export const Load = createContext(0);

/** Number of unanswered requests, without the waiting one. */
let loading = 0;

class ApiError extends Error {
  constructor(status, text) {
    // A proxy may respond with an HTML page.
    const reason = text.startsWith("<") ? "" : text.trim();
    super(reason || `the response has the status ${status}`);
    this.status = status;
  }
}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/** Stores the token for this tab, or deletes it, and loads the page again. */
export function setToken(token) {
  if (token) sessionStorage.setItem(TOKEN, token);
  else sessionStorage.removeItem(TOKEN);
  location.reload();
}

async function get(path, stop, timeout = TIMEOUT) {
  const headers = hasToken() ? { "X-Consul-Token": sessionStorage.getItem(TOKEN) } : {};
  const signal = AbortSignal.any([stop, AbortSignal.timeout(timeout)]);
  const response = await fetch(path, { headers, signal });
  const text = await response.text();
  if (!response.ok) throw new ApiError(response.status, text);
  return { data: JSON.parse(text), headers: response.headers };
}

/**
 * Loads `path` now and after each change. Returns `data`, `headers` and `error`. After a failure, the old data remains.
 * With `keepsOld`, the data of the previous path remains, too, until that of the new path arrives.
 */
export function useData(path, { keepsOld = false } = {}) {
  const load = useContext(Load);
  const [state, setState] = useState({});
  useEffect(() => {
    if (!path || !load) return;
    const stop = new AbortController();
    const receive = (result) => {
      if (!stop.signal.aborted) setState((old) => ({ ...(old.path === path && old), error: null, ...result, path }));
    };
    loading++;
    get(path, stop.signal)
      .then(receive, (error) => receive({ error }))
      .finally(() => loading--);
    return () => stop.abort();
  }, [path, load]);
  return keepsOld || state.path === path ? state : {};
}

/** Loads `path` at intervals while the page is visible. Returns `data` or `error`. */
export function usePolled(path) {
  const [state, setState] = useState({});
  useEffect(() => {
    const stop = new AbortController();
    (async () => {
      while (!stop.signal.aborted) {
        const result = await get(path, stop.signal).catch((error) => ({ error }));
        if (!stop.signal.aborted) setState(result);
        await sleep(POLL_PAUSE);
        await untilVisible();
      }
    })();
    return () => stop.abort();
  }, [path]);
  return state;
}

/** Follows the events of the agent. `isLost` says that the agent does not respond, `error` that it sends no events. */
export function useEvents() {
  const [state, setState] = useState({ events: [], load: 0 });
  useEffect(() => void follow(setState), []);
  return state;
}

async function follow(setState) {
  // With index 0, the agent responds at once.
  let [index, pause, retry] = [0, PAUSE_MIN, RETRY_MIN];
  for (;;) {
    await untilVisible();
    const start = Date.now();
    try {
      const path = `/v1/agent/events?index=${index}&wait=${EVENT_WAIT_SECS}s`;
      const { data, headers } = await get(path, untilHidden(), 2_000 * EVENT_WAIT_SECS);
      // Changes that follow each other quickly are loaded together.
      pause = Date.now() - start > 2 * pause ? PAUSE_MIN : Math.min(2 * pause, PAUSE_MAX);
      if (index > 0) await sleep(pause);
      while (loading > 0) await sleep(PAUSE_MIN);
      [index, retry] = [Math.max(1, Number(headers.get("X-Consul-Index"))), RETRY_MIN];
      setState(({ load }) => ({ events: data, load: load + 1 }));
    } catch (error) {
      if (error.name === "AbortError") continue;
      // If only the events cannot be read, the other data is loaded at intervals.
      const isLost = !(error instanceof ApiError);
      setState(({ events, load }) => (isLost ? { events, load, isLost } : { events, load: load + 1, error }));
      await sleep(retry);
      [index, retry] = [0, Math.min(2 * retry, RETRY_MAX)];
    }
  }
}

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const untilVisible = () =>
  new Promise((resolve) => {
    if (!document.hidden) resolve();
    else document.addEventListener("visibilitychange", resolve, { once: true });
  });

/** Stops the waiting request when the tab is hidden. */
let hidden = new AbortController();
document.addEventListener("visibilitychange", () => document.hidden && hidden.abort());

function untilHidden() {
  hidden = new AbortController();
  return hidden.signal;
}
