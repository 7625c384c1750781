// Says whether a token has a right, and which rule decides, as `lictor acl check` does.

import { html, useState } from "./vendor/preact.js";
import { isValidToken, pathOf, post, useData } from "./api.js";
import { Mark, reasonOf } from "./parts.js";
import { view } from "./url.js";

/** The resources whose rules have names, and those that have one rule for everything. */
const NAMED = ["service", "node", "key", "intention", "agent", "session", "query", "event"];
const UNNAMED = ["acl", "operator", "mesh", "keyring"];
const RIGHTS = [...NAMED, ...UNNAMED].flatMap((resource) =>
  (resource === "key" ? ["read", "list", "write", "write-prefix"] : ["read", "write"]).map((it) => `${resource}:${it}`),
);

/** The URL parameter `check` is the accessor of a token from the list. */
export function RightForm() {
  const accessor = view().check;
  /** @type {Loaded<Token[]>} */
  const listed = useData(accessor && pathOf("/v1/acl/tokens", { "hide-secrets": "" }), { pause: 60_000 });
  const description = listed.data?.find(({ AccessorID }) => AccessorID === accessor)?.Description;
  const [question, setQuestion] = useState({ token: accessor ? "listed" : "own", secret: "", right: RIGHTS[0], name: "" });
  const [result, setResult] = useState(/** @type {Loaded<Decision> & { question?: object }} */ ({}));
  const set = (/** @type {FieldEvent} */ { target }) => setQuestion({ ...question, [target.name]: target.value });
  const [Resource, Access] = question.right.split(":");
  const hasName = NAMED.includes(Resource);
  const submit = async (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    setResult({ question });
    const right = { Resource, Access, Segment: hasName ? question.name : "" };
    const secret = question.token === "secret" ? question.secret.trim() : undefined;
    const loaded = await decide(right, question.token === "listed" ? accessor : undefined, secret).then(
      (data) => ({ data }),
      (error) => ({ error }),
    );
    setResult((old) => (old.question === question ? { ...loaded, question } : old));
  };
  return html`<form class="rights" onSubmit=${submit}>
    <label class="wide">Token <select name="token" value=${question.token} onInput=${set}>
      <option value="own">the token in use</option>
      ${accessor && html`<option value="listed">${description || accessor}</option>`}
      <option value="secret">another token, by its secret</option>
    </select></label>
    ${
      question.token === "secret" &&
      html`<label class="wide">Secret <input name="secret" type="password" required autocomplete="off" onInput=${set} /></label>`
    }
    <label>Permission <select id="right" name="right" value=${question.right} onInput=${set}>
      ${RIGHTS.map((right) => html`<option value=${right}>${right}</option>`)}
    </select></label>
    <label>Name <input name="name" autocomplete="off" autocapitalize="off" disabled=${!hasName}
      placeholder=${hasName ? "" : "not needed"} value=${hasName ? question.name : ""} onInput=${set} /></label>
    <button class="primary">Check</button>
    <div class="wide" role="status">${result.question === question && html`<${Result} ...${result} />`}</div>
  </form>`;
}

/** @param {Loaded<Decision>} properties */
function Result({ data, error }) {
  if (error) {
    const reason = error.kind === "unknown-token" ? "The servers do not know this token." : reasonOf(error);
    return html`<p class="problem">${reason}</p>`;
  }
  if (!data) return html`<p class="loading">Checking…</p>`;
  const { Allow, Policy, Rule } = data;
  // Names of identities contain spaces, and those of policies do not.
  const reason = Policy
    ? html`${Policy.includes(" ") ? "" : "policy "}${Policy} has the rule <code>${Rule}</code>`
    : "no rule applies, so the default policy decides";
  return html`<p>
    <${Mark} status=${Allow ? "passing" : "critical"} label=${Allow ? "allowed" : "denied"} />
    ${" "}<strong>${Allow ? "Yes" : "No"}</strong>: ${reason}
  </p>`;
}

/**
 * Asks about the token with this accessor, the token with this secret, or else the token in use.
 * @param {object} right @param {string} [accessor] @param {string} [secret] @returns {Promise<Decision>}
 */
async function decide(right, accessor, secret) {
  if (secret !== undefined && !isValidToken(secret)) throw new Error("A token has only ASCII characters, and no spaces.");
  const [decision] = await post("/v1/internal/acl/authorize", { explain: "", accessor }, [right], secret);
  return decision;
}
