// The dialog that edits a policy. It never replaces a version that the user has not seen.

import { html, useRef } from "./vendor/preact.js";
import { pathOf, readCurrent, useData, write } from "./api.js";
import { Change, Conflict, DescriptionField } from "./changes.js";
import { wordsOf } from "./grants.js";
import { Facts, Show } from "./parts.js";

const EXAMPLE = 'service "web" { policy = "write" }\nnode_prefix "" { policy = "read" }';
/** The version of a policy that no longer exists. */
const DELETED = "deleted";

/** @typedef {Named & { Description: string, Rules: string, Datacenters?: string[], Hash: string }} WholePolicy */

/** The fields of a policy. `bodyOf` reads them. @param {{ policy?: WholePolicy }} properties */
export const PolicyFields = ({ policy }) => html`
  <label>Name <input name="Name" required autocomplete="off" defaultValue=${policy?.Name ?? ""} /></label>
  <${DescriptionField} text=${policy?.Description} />
  <label>Rules <textarea name="Rules" rows="10" autocomplete="off" required=${!policy} spellcheck=${false} placeholder=${EXAMPLE}
    defaultValue=${policy?.Rules ?? ""} /></label>
  <label>Datacenters <input name="datacenters" autocomplete="off" placeholder="empty for all"
    defaultValue=${policy?.Datacenters?.join(", ") ?? ""} /></label>
`;

/** Returns the body of a request that writes a policy. @param {Record<string, string>} fields */
export const bodyOf = ({ Name, Description, Rules, datacenters }) =>
  JSON.stringify({ Name: Name.trim(), Description, Rules, Datacenters: wordsOf(datacenters) });

/** @param {{ policy: Named, isInUse: boolean }} properties */
export function EditPolicy({ policy: { ID, Name }, isInUse }) {
  const path = `/v1/acl/policy/${ID}`;
  const save = async (/** @type {Record<string, string>} */ fields) => {
    if (!fields.base) throw new Error("Nothing was saved, because the policy has not been loaded.");
    // The route has no compare-and-set, so the page compares just before it writes.
    const version = await readCurrent(path, { dc: fields.primary || null }).then(
      (/** @type {WholePolicy} */ { Hash }) => Hash,
      (error) => (error.status === 404 ? DELETED : Promise.reject(error)),
    );
    if (![fields.base, fields.replaced].includes(version))
      throw new Error(`Nothing was saved, because another client has ${version === DELETED ? "deleted" : "changed"} this policy.`);
    await write("PUT", version === DELETED ? "/v1/acl/policy" : path, {}, bodyOf(fields));
    return `Saved the policy ${fields.Name.trim()}.`;
  };
  return html`<${Change} label="Edit" title="Edit the policy ${Name}" action="Save" run=${save}>
    <${Editor} path=${path} />
    ${isInUse && html`<p class="alert">The token that this page uses has this policy, so you may lose your own access.</p>`}
  <//>`;
}

/** The fields with the version that was loaded first, and any later version below them. @param {{ path: string }} properties */
function Editor({ path }) {
  /** @type {Loaded<{ SourceDatacenter: string }>} */
  const replication = useData(pathOf("/v1/acl/replication", { dc: null }));
  // Copies of a policy may be outdated, so it is read in the primary datacenter. Empty if that is the own one.
  const primary = replication.data?.SourceDatacenter ?? "";
  /** @type {Loaded<WholePolicy>} */
  const loaded = useData(replication.data || replication.error ? pathOf(path, { dc: primary || null }) : undefined);
  const first = useRef(loaded.data);
  first.current ??= loaded.data;
  const [base, current] = [first.current, loaded.data];
  if (!base) return html`<${Show} from=${loaded} />`;
  return html`
    <input type="hidden" name="base" value=${base.Hash} />
    <input type="hidden" name="primary" value=${primary} />
    <${PolicyFields} policy=${base} />
    ${current && current.Hash !== base.Hash && html`<${Changed} current=${current} />`}
    ${
      loaded.error?.status === 404 &&
      html`<${Conflict} kind="policy" version=${DELETED} isDeleted><p>Its tokens and roles do not get a new one.</p><//>`
    }
  `;
}

/** @param {{ current: WholePolicy }} properties */
const Changed = ({ current: { Name, Description, Datacenters = [], Rules, Hash } }) =>
  html`<${Conflict} kind="policy" version=${Hash}>
    <p>Take what you need from its current version:</p>
    <${Facts} pairs=${Object.entries({ Name, Description, Datacenters: Datacenters.join(", ") })} />
    <pre>${Rules}</pre>
  <//>`;
