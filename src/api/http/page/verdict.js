// The verdict about a datacenter, which the agent decides for `lictor status`, too. It also sets the icon of the tab.

import { html, useEffect } from "./vendor/preact.js";
import { Mark, count, reasonOf, useHiding } from "./parts.js";

/** The color and the path of the icon for each status. @type {Record<string, [string, string]>} */
const ICONS = {
  passing: ["#1a7a3c", "M4 8l3 3 5-6"],
  critical: ["#bd2626", "M5 5l6 6m0-6l-6 6"],
  maintenance: ["#1f5fc4", "M6 4v8m4-8v8"],
  "": ["#5c6572", "M4 8h8"],
};

/** Returns whether an entry only says that a part of the state could not be read. @param {Problem} problem */
export const isUnknown = ({ Kind }) => Kind === "unknown";

/** @param {string} text @returns {Summary} */
export const unknown = (text) => ({ status: "", label: "Not known", text });

/** Puts the verdict into words. Returns nothing while it is loading. @param {Loaded<DatacenterStatus>} status */
export function useSummary(status) {
  const { data, error, isLate } = status;
  const scope = useHiding(status) === "no" ? "" : " that you may read";
  if (error) return unknown(`the status cannot be read: ${reasonOf(error)}`);
  const isFailing = data?.Verdict === "failing" && !data.OnlyMaintenance;
  // A failing verdict remains while the next one is overdue, because the status is slow during an outage.
  if (isLate && !isFailing) return unknown("the agent has not sent a current status");
  if (!data) return undefined;
  if (isFailing) return { status: "critical", label: "Failing", text: failures(data) };
  if (data.OnlyMaintenance) return { status: "maintenance", label: "In maintenance", text: `nothing else fails${scope}` };
  if (data.Verdict !== "healthy") return unknown("no failure is visible, but a part of the state cannot be read");
  return { status: "passing", label: "Healthy", text: `nothing fails${scope}` };
}

/** @param {DatacenterStatus} status */
function failures({ Leader, CutOff, Servers, ServiceHealth, Problems }) {
  const servers = Servers.filter(({ Alive }) => !Alive).length;
  const problems = Problems.filter((problem) => problem.Severity === "problem" && !isUnknown(problem)).length;
  const parts = [
    !Leader && (CutOff ? "no server responds" : "there is no leader"),
    servers > 0 && count(servers, "failed server"),
    ServiceHealth.Failing > 0 && `${count(ServiceHealth.Failing, "service")} down or degraded`,
    problems > 0 && count(problems, "problem"),
  ];
  return parts.filter(Boolean).join(", ") || "a check does not pass";
}

/** @param {{ summary?: Summary }} properties */
export const Verdict = ({ summary }) =>
  html`<p class="verdict ${summary?.status}" role="status" aria-label="Verdict">
    ${summary ? html`<${Mark} status=${summary.status} /> <strong>${summary.label}:</strong> ${summary.text}` : html`<span class="loading">Loading…</span>`}
  </p>`;

/** Shows a verdict in the icon of the tab. @param {Summary} [summary] */
export function useIcon(summary) {
  useEffect(() => {
    if (!summary) return;
    const [color, path] = ICONS[summary.status];
    const image = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><circle cx="8" cy="8" r="8" fill="${color}"/>
      <path d="${path}" fill="none" stroke="#fff" stroke-width="2"/></svg>`;
    const link = document.querySelector("link[rel=icon]");
    link?.setAttribute("href", `data:image/svg+xml,${encodeURIComponent(image)}`);
    return () => link?.setAttribute("href", "data:,");
  }, [summary?.status]);
}
