// The DNS names of a service or node, with buttons that copy them.

import { html, useState } from "./vendor/preact.js";
import { announce } from "./changes.js";
import { Section } from "./parts.js";
import { Link } from "./url.js";

/** @typedef {{ name: string, meaning: string, type?: string }} DnsName */
/** @typedef {{ datacenter: string, isOwn: boolean, domain: string }} Place */

/** Number of names that are shown at first. */
const NAMES_SHOWN = 10;

/** Returns the end of the names in a datacenter. Names without a datacenter are those of the own one. @param {Place} place */
const ending = ({ datacenter, isOwn, domain }) => (isOwn ? domain : `${datacenter}.${domain}`);

/**
 * @param {string} service
 * @param {Place} place
 * @param {string[]} tags
 * @param {string[]} ports names of the ports
 * @param {string[]} queries names of the prepared queries for the service
 * @param {Topology} [topology]
 * @returns {DnsName[]}
 */
export function serviceNames(service, place, tags, ports, queries, topology) {
  const [end, subsets] = [ending(place), topology?.DNSSubsets ?? []];
  // A subset wins over a tag of the same name.
  const otherTags = tags.filter((tag) => !subsets.includes(tag.toLowerCase()));
  return [
    { name: `${service}.service.${end}`, meaning: "healthy instances" },
    place.isOwn && { name: `${service}.service.${place.datacenter}.${end}`, meaning: "from any datacenter" },
    { name: `_${service}._tcp.service.${end}`, meaning: "with ports (SRV)", type: "SRV" },
    ...ports.map((port) => ({ name: `${service}.service.${port}.port.${end}`, meaning: "named port (SRV)", type: "SRV" })),
    topology?.InMesh && { name: `${service}.connect.${end}`, meaning: "its proxies" },
    topology?.VirtualAddress && { name: `${service}.virtual.${end}`, meaning: "virtual address" },
    ...subsets.map((subset) => ({ name: `${subset}.${service}.service.${end}`, meaning: "subset" })),
    ...queries.map((query) => ({ name: `${query}.query.${end}`, meaning: "prepared query" })),
    ...otherTags.map((tag) => ({ name: `${tag}.${service}.service.${end}`, meaning: "tag" })),
  ].filter((name) => typeof name === "object");
}

/** @param {CatalogNode} node @param {Place} place @returns {DnsName[]} */
export function nodeNames({ Node, Address }, place) {
  const reverse = place.isOwn && reverseName(Address);
  return [
    { name: `${Node}.node.${ending(place)}`, meaning: "address, and metadata as TXT" },
    place.isOwn && { name: `${Node}.node.${place.datacenter}.${place.domain}`, meaning: "from any datacenter" },
    reverse && { name: reverse, meaning: "reverse name (PTR)", type: "PTR" },
  ].filter((name) => typeof name === "object");
}

/** Returns nothing if the address is a host name. @param {string} address */
function reverseName(address) {
  if (/^\d+(\.\d+){3}$/.test(address)) return `${address.split(".").reverse().join(".")}.in-addr.arpa`;
  if (!/^[\da-f]*:[\da-f:]+$/i.test(address)) return undefined;
  const digits = (/** @type {string} */ part) =>
    part
      .split(":")
      .map((group) => group && group.padStart(4, "0"))
      .join("");
  const [head, tail = ""] = address.split("::").map(digits);
  return `${[...(head.padEnd(32 - tail.length, "0") + tail)].reverse().join(".")}.ip6.arpa`;
}

/** Returns whether programs accept a name. @param {DnsName} name */
const isUsable = ({ name }) => name.length <= 253 && name.split(".").every((label) => /^[\w-]{1,63}$/.test(label));

/** @param {{ names: DnsName[] }} properties */
export function Names({ names }) {
  const [showsAll, setShowsAll] = useState(false);
  const usable = names.filter(isUsable);
  const item = (/** @type {DnsName} */ { name, meaning, type }) => html`<li>
    <span><${Link} to=${{ name, type }}><code>${name}</code><//> <span class="note">${meaning}</span></span>
    <button aria-label="Copy ${name}" onClick=${(/** @type {FieldEvent} */ event) => copy(name, event.target)}>Copy</button>
  </li>`;
  return html`<${Section} title="DNS names">
    ${usable.length === 0 && html`<p class="quiet">Most programs cannot query this name, because it is not a host name.</p>`}
    <ul class="names">${usable.slice(0, showsAll ? undefined : NAMES_SHOWN).map(item)}</ul>
    ${
      usable.length > NAMES_SHOWN &&
      html`<button onClick=${() => setShowsAll(!showsAll)}>
      ${showsAll ? "Show fewer" : `Show all ${usable.length}`}
    </button>`
    }
  <//>`;
}

/** @param {string} name @param {Element} button */
async function copy(name, button) {
  try {
    await navigator.clipboard.writeText(name);
  } catch {
    // Browsers have `navigator.clipboard` only with HTTPS and on localhost.
    getSelection()?.selectAllChildren(button.parentElement?.querySelector("code") ?? button);
    if (!document.execCommand("copy")) return announce("The name is selected. Copy it with the keyboard.");
  }
  return announce(`Copied ${name}`);
}
