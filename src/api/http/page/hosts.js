// The hosts that have joined with an invitation, as `lictor hosts` lists them.

import { html } from "./vendor/preact.js";
import { List, useList } from "./grants.js";
import { Mark } from "./parts.js";
import { Time } from "./units.js";
import { NodeLink } from "./url.js";

/** The marks for the status in gossip. @type {Record<string, string>} */
const STATUSES = { alive: "passing", failed: "critical", leaving: "warning", left: "warning" };

export function Hosts() {
  /** @type {Loaded<Host[]>} */
  const hosts = useList("hosts");
  const head = ["status", "host", "role", "version", "gossip", "may register", "certificate expires"];
  const texts = (/** @type {Host} */ host) => [host.Node, roleOf(host), host.Version, host.Status, ...host.Services];
  const rank = (/** @type {Host} */ { Status }) => (Status === "alive" ? 1 : 0);
  const absentFirst = { ...hosts, data: hosts.data?.toSorted((a, b) => rank(a) - rank(b)) };
  return html`<${List} title="Hosts" from=${absentFirst} head=${head} row=${row} texts=${texts} />`;
}

/** @param {Host} host */
const roleOf = ({ Role, Ephemeral }) => `${Ephemeral ? "ephemeral " : ""}${Role === "server" ? "server" : "client agent"}`;

/** @param {Host} host */
function row(host) {
  const { Node, Version, Status, LastContact, Services, Expires } = host;
  return [
    html`<${Mark} status=${STATUSES[Status] ?? ""} label=${Status} />`,
    html`<${NodeLink} name=${Node} />`,
    roleOf(host),
    Version,
    html`${Status}${Status !== "alive" && LastContact && html` since <${Time} value=${LastContact} />`}`,
    Services.includes("*") ? ["any service", ...Services.filter((name) => name !== "*")].join(", ") : Services.join(", ") || "no service",
    Expires && html`<${Time} value=${Expires} />`,
  ];
}
