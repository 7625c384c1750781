// The state of the page, which is in its URL, and links that change it.

import { html } from "./vendor/preact.js";
import { saveScroll } from "./scroll.js";

/** @returns {Record<string, string | undefined>} the parameters of the URL */
export const view = () => Object.fromEntries(new URLSearchParams(location.search));

/** Returns `?a=1&b=2`. @param {Query} parameters */
export function queryOf(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value !== null && value !== undefined);
  return `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}`;
}

/** Returns the URL of a view in the selected datacenter. @param {Query} to */
const urlOf = (to) => queryOf({ dc: view().dc, ...to });

/** Opens a view. With `replace`, the history of the browser gets no new entry. @param {Query} to */
export function navigate(to, { replace = false } = {}) {
  const url = urlOf(to);
  saveScroll();
  history[replace || url === location.search ? "replaceState" : "pushState"](null, "", url);
  dispatchEvent(new Event("popstate"));
}

/** Returns the text of the search, without surrounding spaces and in lower case. */
export const searchText = () => (view().search ?? "").trim().toLowerCase();

/** Moves the focus to an element that may only exist after the next rendering. @param {string} id */
export const focusOn = (id) => requestAnimationFrame(() => document.getElementById(id)?.focus());

/**
 * A link to a view. The element with the ID `focus` then gets the focus.
 * @param {{ to: Query, focus?: string, children: Content }} properties
 */
export function Link({ to, focus, children, ...attributes }) {
  const follow = (/** @type {MouseEvent} */ event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    navigate(to);
    if (focus) focusOn(focus);
  };
  return html`<a href=${urlOf(to)} onClick=${follow} ...${attributes}>${children}</a>`;
}

/** @param {{ name: string }} properties */
export const ServiceLink = ({ name }) => html`<${Link} to=${{ service: name }}>${name}<//>`;

/** @param {{ name: string }} properties */
export const NodeLink = ({ name }) => html`<${Link} to=${{ node: name }}>${name}<//>`;
