// The invitations with which hosts can join, and their creation and revocation.

import { html } from "./vendor/preact.js";
import { pathOf, useData, usePlace, write } from "./api.js";
import { Change } from "./changes.js";
import { Expiry, List, wordsOf } from "./grants.js";
import { count } from "./parts.js";
import { useSecret } from "./secret.js";
import { lifetimeOf } from "./units.js";

export function Invitations() {
  const { datacenter } = usePlace();
  /** @type {Loaded<{ SourceDatacenter: string }>} */
  const replication = useData(pathOf("/v1/acl/replication"));
  const dc = replication.data?.SourceDatacenter || datacenter;
  const original = useData(replication.data || replication.error ? pathOf("/v1/acl/invitations", { dc }) : undefined);
  // While the primary datacenter is unreachable, a linked one lists its own copies.
  const copies = useData(original.error && dc !== datacenter ? pathOf("/v1/acl/invitations", { dc: datacenter }) : undefined);
  const loaded = original.error && copies.data ? copies : original;
  const secret = useSecret();
  const create = async (/** @type {Record<string, string>} */ { Role, Datacenter, uses, TTL, services }) => {
    const body = { Role, Datacenter: Datacenter.trim(), Uses: Number(uses), TTL: lifetimeOf(TTL), Services: wordsOf(services) };
    const invitation = await write("PUT", "/v1/acl/invitation", { dc }, JSON.stringify(body));
    secret.show(`This command sets up ${hostsOf(invitation)}.`, `sudo lictor init ${invitation.Invitation}`);
    return "Created the invitation.";
  };
  const button = html`<${Change} label="New invitation" title="New invitation" action="Create" kind="primary" run=${create}>
    <label>Hosts <select name="Role">
      <option value="client">client agents</option>
      <option value="server">servers</option>
      <option value="datacenter">the first server of a new datacenter</option>
    </select></label>
    <label>Datacenter <input name="Datacenter" required autocomplete="off" defaultValue=${datacenter} /></label>
    <label>Number of hosts <input name="uses" type="number" required min="1" defaultValue="1" /></label>
    <label>Lifetime <input name="TTL" required autocomplete="off" defaultValue="1h" /></label>
    <label>Services that the hosts may register <input name="services" autocomplete="off" placeholder="none" defaultValue="*" /></label>
  <//>`;
  const row = (/** @type {Invitation} */ invitation) => {
    const { ID, Services, ExpirationTime } = invitation;
    const revoke = async () => {
      await write("DELETE", `/v1/acl/invitation/${ID}`, { dc });
      return "Revoked the invitation.";
    };
    return [
      html`${hostsOf(invitation)} <code class="accessor quiet">${ID}</code>`,
      Services.includes("*") ? "any service" : Services.join(", ") || "no service",
      html`<${Expiry} time=${ExpirationTime} />`,
      html`<${Change} label="Revoke" title="Revoke the invitation for ${hostsOf(invitation)}?" action="Revoke" kind="danger" run=${revoke}>
        <p>No further host can join with it. Hosts that have used it stay.</p>
      <//>`,
    ];
  };
  return html`<${List}
    title="Invitations"
    from=${loaded}
    head=${["still invites", "may register", "expires", "actions"]}
    row=${row}
    texts=${(/** @type {Invitation} */ it) => [it.ID, hostsOf(it), ...it.Services]}
    create=${button}
    >${secret.box}<//
  >`;
}

/** Returns the hosts that can still use an invitation. @param {Invitation} invitation */
const hostsOf = ({ Role, Datacenter, Uses }) =>
  Role === "datacenter"
    ? `the first server of the new datacenter ${Datacenter}`
    : `${count(Uses, Role === "server" ? "server" : "client agent")} of ${Datacenter}`;
