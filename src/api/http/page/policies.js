// The lists of policies and of roles, and their creation and deletion.

import { html, useState } from "./vendor/preact.js";
import { pathOf, useData, usePlace, write } from "./api.js";
import { Change, DescriptionField } from "./changes.js";
import { GrantFields, Grants, List, grantsIn, grantsOf, isBuiltIn, isFixed, useList } from "./grants.js";
import { Show, count } from "./parts.js";
import { EditPolicy, PolicyFields, bodyOf } from "./policy.js";
import { view } from "./url.js";

/** @param {{ own?: Token }} properties */
export function Policies({ own }) {
  const policies = useList("policies");
  const button = html`<${Change} label="New policy" title="New policy" action="Create" kind="primary" run=${createPolicy}>
    <${PolicyFields} />
  <//>`;
  const row = (/** @type {Policy} */ policy) => [
    html`<strong>${policy.Name}</strong> ${policy.Datacenters && html`<span class="badge">only in ${policy.Datacenters.join(", ")}</span>`}`,
    html`<${Rules} policy=${policy} />`,
    html`${!isFixed(policy.ID) && html`<${EditPolicy} policy=${policy} isInUse=${own?.Policies?.some(({ ID }) => ID === policy.ID)} />`}
      ${isBuiltIn(policy.ID) ? html`<span class="badge">built in</span>` : html`<${Delete} kind="policy" item=${policy} own=${own} />`}`,
  ];
  const texts = (/** @type {Policy} */ { ID, Name, Description }) => [ID, Name, Description];
  return html`<${List} title="Policies" from=${policies} head=${["name", "rules", "actions"]} row=${row} texts=${texts} create=${button} />`;
}

/** @param {{ own?: Token }} properties */
export function Roles({ own }) {
  const { datacenter } = usePlace();
  const roles = useList("roles");
  const create = async (/** @type {Record<string, string>} */ fields) => {
    const body = { Name: fields.Name.trim(), Description: fields.Description, ...grantsIn(fields, datacenter) };
    await write("PUT", "/v1/acl/role", {}, JSON.stringify(body));
    return `Created the role ${body.Name}.`;
  };
  const button = html`<${Change} label="New role" title="New role" action="Create" kind="primary" run=${create}>
    <label>Name <input name="Name" required autocomplete="off" /></label>
    <${DescriptionField} />
    <${GrantFields} />
  <//>`;
  const row = (/** @type {Role} */ role) => [
    html`<strong>${role.Name}</strong>`,
    role.Description,
    html`<${Grants} of=${role} />`,
    html`<${Delete} kind="role" item=${role} own=${own} />`,
  ];
  const texts = (/** @type {Role} */ role) => [role.ID, role.Name, role.Description, ...grantsOf(role).map(({ name }) => name)];
  const head = ["name", "description", "permissions", "actions"];
  return html`<${List} title="Roles" from=${roles} head=${head} row=${row} texts=${texts} create=${button} />`;
}

/** @param {Record<string, string>} fields */
async function createPolicy(fields) {
  await write("PUT", "/v1/acl/policy", {}, bodyOf(fields));
  return `Created the policy ${fields.Name.trim()}.`;
}

/** The description of a policy, and its rules on request. A link to the policy shows them at once. @param {{ policy: Policy }} properties */
function Rules({ policy: { ID, Name, Description } }) {
  const [isOpen, setOpen] = useState(view().search === ID);
  const loaded = useData(isOpen ? pathOf(`/v1/acl/policy/${ID}`) : undefined);
  const rules = (/** @type {{ Rules: string }} */ { Rules }) => html`<pre>${Rules.trim() || "(no rules)"}</pre>`;
  return html`
    <button title="Rules of ${Name}" aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>Rules</button>
    ${Description} ${isOpen && html`<${Show} from=${loaded}>${rules}<//>`}
  `;
}

/** @param {{ kind: "policy" | "role", item: Named, own?: Token }} properties */
function Delete({ kind, item: { ID, Name }, own }) {
  const remove = async () => {
    await write("DELETE", `/v1/acl/${kind}/${ID}`, {});
    return `Deleted the ${kind} ${Name}.`;
  };
  return html`<${Change} label="Delete" title="Delete the ${kind} ${Name}?" action="Delete" kind="danger" run=${remove}>
    <${Users} kind=${kind} id=${ID} own=${own} />
  <//>`;
}

/** Says which tokens and roles lose a policy or a role. @param {{ kind: "policy" | "role", id: string, own?: Token }} properties */
function Users({ kind, id, own }) {
  const tokens = useList("tokens", { [kind]: id, "hide-secrets": "" });
  /** @type {Loaded<Role[]>} */
  const roles = useData(kind === "policy" ? pathOf("/v1/acl/roles", { policy: id }) : undefined);
  const lost = [id, ...(roles.data ?? []).map(({ ID }) => ID)];
  const isInUse = [...(own?.Policies ?? []), ...(own?.Roles ?? [])].some(({ ID }) => lost.includes(ID));
  const { datacenter } = usePlace();
  const sentence = (/** @type {Token[]} */ all, /** @type {string} */ more) =>
    html`<p>This removes its rules from ${count(all.length, "token")} known in ${datacenter}${more}. It cannot be undone.</p>`;
  const withRoles = (/** @type {Token[]} */ all) =>
    html`<${Show} from=${roles}>
      ${(/** @type {Role[]} */ { length }) => sentence(all, length > 0 ? `, and from all tokens of ${count(length, "role")}` : "")}
    <//>`;
  return html`
    <${Show} from=${tokens}>${(/** @type {Token[]} */ all) => (kind === "policy" ? withRoles(all) : sentence(all, ""))}<//>
    ${isInUse && html`<p class="alert" role="alert">The token that this page uses has this ${kind}, so you may lose your own access.</p>`}
    ${!own && html`<p class="alert">This page does not know which token it uses. If that has this ${kind}, you may lose your own access.</p>`}
  `;
}
