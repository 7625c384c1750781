// Texts for dates that may be far away, for durations and for sizes.

import { html } from "./vendor/preact.js";
import { count, number } from "./parts.js";

const calendar = new Intl.DateTimeFormat("en", { dateStyle: "medium", timeStyle: "short", hourCycle: "h23" });

/** A local date with its year, and the time of day. @param {{ value: string }} properties */
export const Time = ({ value }) => html`<time datetime=${value} title=${value}>${calendar.format(new Date(value))}</time>`;

/** Returns a duration, rounded down to the largest unit of which it has two. @param {number} seconds */
export function durationText(seconds) {
  const units = Object.entries({ year: 365 * 86_400, day: 86_400, hour: 3_600, minute: 60 });
  const [unit, size] = units.find(([, size]) => seconds >= 2 * size || seconds === size) ?? ["second", 1];
  return count(Math.floor(seconds / size), unit);
}

/** @param {number} bytes */
export function bytesText(bytes) {
  const [unit, size] = Object.entries({ GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10 }).find(([, size]) => bytes >= size) ?? [];
  return size ? `${number(Math.round((10 * bytes) / size) / 10)} ${unit}` : count(bytes, "byte");
}

/** @type {Record<string, number>} */
const UNIT_SECONDS = { s: 1, m: 60, h: 3_600, d: 86_400, w: 604_800 };
const DURATION_PART = /(\d+(?:\.\d+)?) ?([smhdw]) ?/g;
/** Shortest lifetime that the servers accept for a token, in seconds. */
const LIFETIME_MIN = 60;

/** Converts a lifetime such as `1d12h` to seconds. The API has no unit for days, and treats zero as "never expires". @param {string} typed */
export function lifetimeOf(typed) {
  const text = typed.trim();
  if (text.replace(DURATION_PART, "") !== "")
    throw new Error(`The lifetime "${text}" is not valid. Use numbers with s, m, h, d or w, such as 8h or 7d.`);
  const parts = [...text.matchAll(DURATION_PART)];
  const seconds = parts.reduce((sum, [, amount, unit]) => sum + Number(amount) * UNIT_SECONDS[unit], 0);
  if (seconds < LIFETIME_MIN) throw new Error(`The lifetime "${text}" is too short. It must be at least 1m.`);
  return `${Math.round(seconds)}s`;
}
