// Shows addresses, IDs and texts that contain them. A port never breaks across lines, and a long ID recedes.

import { html } from "./vendor/preact.js";

/** Length up to which an address stays on one line. A longer one may break before its port. */
const UNBROKEN_MAX = 28;
/** A UUID or a hash, as in the IDs that Nomad generates. */
const RANDOM = /[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}|[\da-f]{32}/;
/** A port with its colon, or a word with a random part. */
const PORT_OR_ID = new RegExp(String.raw`((?<=[\w\]]):\d{1,5}\b|(?<![\w-])[\w-]*?(?:${RANDOM.source})[\w-]*)`);

/** Returns the first 8 digits of the random part of an ID, or the whole ID if it has none. @param {string} id */
export const shortId = (id) => RANDOM.exec(id)?.[0].slice(0, 8) ?? id;

/** Returns `host:port`, or only the host if there is no port. @param {string} host @param {number} [port] */
export const addressText = (host, port) => (port ? `${host.includes(":") ? `[${host}]` : host}:${port}` : host);

/** An address, which may end with a port. @param {{ text: string }} properties */
export function Address({ text }) {
  if (text.length <= UNBROKEN_MAX) return html`<code class="unbroken">${text}</code>`;
  const [, host, port] = /^(.*?)(:\d+)?$/s.exec(text) ?? [];
  return html`<code>${host}${port && html`<span class="unbroken">${port}</span>`}</code>`;
}

/** The ID of an instance. It is cut off where it lacks room, but it is copied as a whole. @param {{ text: string }} properties */
export const Id = ({ text }) => html`<span class="id" title=${text}>${text}</span>`;

/** A text of the agent or of a check. With `isExact`, its IDs are not cut off. @param {{ text: string, isExact?: boolean }} properties */
export const Prose = ({ text, isExact }) =>
  // The parts at odd places are those that the pattern has found.
  text.split(PORT_OR_ID).map((part, at) => {
    if (at % 2 === 0) return part;
    if (part.startsWith(":")) return html`<span class="unbroken">${part}</span>`;
    return isExact ? part : html`<${Id} text=${part} />`;
  });

/** Quotes a word for a shell, unless it needs no quotes. @param {string} word */
export const shellWord = (word) => (/^[\w.:/@-]+$/.test(word) ? word : `'${word.replaceAll("'", String.raw`'\''`)}'`);

/** A name in which each space has a mark. @param {{ text: string }} properties */
export const ExactName = ({ text }) =>
  text.split(/(\s)/).map((part, at) => (at % 2 === 0 ? part : html`<span class="space">${part}</span>`));
