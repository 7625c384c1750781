// The lists of the tokens of people, programs and hosts, and their creation and deletion.

import { html } from "./vendor/preact.js";
import { usePlace, write } from "./api.js";
import { Change, DescriptionField } from "./changes.js";
import { Expiry, GrantFields, Grants, List, grantsIn, grantsOf, isBuiltIn, isOfHost, useList } from "./grants.js";
import { Pages, ROWS, Show, Table, firstRow, isFound, number } from "./parts.js";
import { useSecret } from "./secret.js";
import { lifetimeOf } from "./units.js";
import { Link, view } from "./url.js";

/** @param {{ own?: Token }} properties */
export function Tokens({ own }) {
  const { datacenter } = usePlace();
  /** @type {Loaded<Token[]>} */
  const loaded = useList("tokens", { "hide-secrets": "" });
  const secret = useSecret();
  const create = async (/** @type {Record<string, string>} */ fields) => {
    const body = {
      Description: fields.Description,
      ExpirationTTL: fields.ttl.trim() ? lifetimeOf(fields.ttl) : undefined,
      Local: "local" in fields,
      ...grantsIn(fields, datacenter),
    };
    const token = await write("PUT", "/v1/acl/token", {}, JSON.stringify(body));
    secret.show("This is the secret of the new token.", token.SecretID);
    return "Created the token.";
  };
  const button = html`<${Change} label="New token" title="New token" action="Create" kind="primary" run=${create}>
    <${DescriptionField} />
    <${GrantFields} hasRoles />
    <label>Lifetime <input name="ttl" autocomplete="off" placeholder="such as 8h or 7d; empty for no end" /></label>
    <label class="choice"><input type="checkbox" name="local" /> Valid only in ${datacenter}</label>
  <//>`;
  const others = loaded.data?.filter((token) => !isOfHost(token));
  const newestFirst = { ...loaded, data: others?.toSorted((a, b) => b.CreateIndex - a.CreateIndex) };
  return html`<${List}
    title="Tokens"
    from=${newestFirst}
    head=${["token", "permissions", "expires", "actions"]}
    row=${(/** @type {Token} */ token) => tokenRow(token, token.AccessorID === own?.AccessorID)}
    texts=${(/** @type {Token} */ token) => [token.AccessorID, token.Description, ...grantsOf(token).map(({ name }) => name)]}
    create=${button}
    >${secret.box}<//
  ><${HostTokens} loaded=${loaded} own=${own} />`;
}

/** The tokens of hosts, which the main list leaves out. @param {{ loaded: Loaded<Token[]>, own?: Token }} properties */
function HostTokens({ loaded, own }) {
  const all = loaded.data?.filter(isOfHost) ?? [];
  if (all.length === 0) return null;
  const found = all.filter(({ AccessorID, Description }) => isFound(AccessorID, Description));
  const shown = found.slice(firstRow("tokens_from"), firstRow("tokens_from") + ROWS);
  const table = () => html`
    <${Table}
      label="Tokens of hosts"
      head=${["token", "permissions", "expires", "actions"]}
      rows=${shown.map((token) => tokenRow(token, token.AccessorID === own?.AccessorID))}
      keys=${shown.map(({ AccessorID }) => AccessorID)}
      empty="There are no tokens."
    />
    <${Pages} from="tokens_from" total=${found.length} label="Pages of tokens of hosts" />
  `;
  return html`<section class="access">
    <details>
      <summary>Tokens of hosts (${number(all.length)})</summary>
      <p class="note">They include those of removed hosts. Deleting the token of a host removes the host.</p>
      <${Show} from=${loaded}>${table}<//>
    </details>
  </section>`;
}

/** @param {Token} token */
const nameOf = ({ Description, AccessorID }) => (Description ? `"${Description}"` : AccessorID);

/** @param {Token} token @param {boolean} isInUse */
function tokenRow(token, isInUse) {
  const { AccessorID, Description, Local, AuthMethod, ExpirationTime } = token;
  const badges = [isInUse && "in use", Local && "local", AuthMethod && `login with ${AuthMethod}`].filter(Boolean);
  const remove = async () => {
    await write("DELETE", `/v1/acl/token/${AccessorID}`, {});
    return `Deleted the token ${nameOf(token)}.`;
  };
  const question = html`<${Change} label="Delete" title="Delete the token ${nameOf(token)}?" action="Delete" kind="danger" run=${remove}>
    <p>Every client and agent that uses the token <code>${AccessorID}</code> loses its permissions. This cannot be undone.</p>
    ${isInUse && html`<p class="alert">This page uses this token, so the servers will refuse. Sign in with another token first.</p>`}
  <//>`;
  return [
    html`${Description} ${badges.map((text) => html`<span class="badge">${text}</span> `)}
      <code class="accessor quiet">${AccessorID}</code>`,
    html`<${Grants} of=${token} />`,
    html`<${Expiry} time=${ExpirationTime} />`,
    html`<${Link} class="button" title="Check the permissions of ${nameOf(token)}" to=${{ ...view(), check: AccessorID }} focus="right">Check<//>
      ${!isBuiltIn(AccessorID) && question}`,
  ];
}
