// The small parts that all views share. Each severity has a shape of its own, so that nothing depends on colour alone.

import { h } from "./dom.js";

/** @import { Listing } from "./cli.js" */
/** @import { Content, Part } from "./dom.js" */

const CIRCLE = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13z";

/** @type {Record<string, string>} */
const ICONS = {
  ok: `${CIRCLE}M5 8.2l2 2l4-4.4`,
  warning: "M8 2l6.5 12h-13zM8 6.5v3.3M8 11.9v.1",
  critical: "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3zM5.7 5.7l4.6 4.6M10.3 5.7l-4.6 4.6",
  unknown: `${CIRCLE}M6.2 6.3a1.8 1.8 0 1 1 1.8 2v.9M8 11.5v.1`,
  busy: `${CIRCLE}M8 4.5V8l2.5 1.5`,
  off: `${CIRCLE}M5 8h6`,
  host: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h.1M4.5 11.25h.1",
  serves: "M4.5 2.5l9 5.5l-9 5.5z",
  leg: "M2.5 4a5.5 2 0 0 0 11 0a5.5 2 0 0 0-11 0v8a5.5 2 0 0 0 11 0V4M2.5 8a5.5 2 0 0 0 11 0",
  witness: "M1 8q7-9 14 0q-7 9-14 0zM8 6.5a1.5 1.5 0 1 0 0 3a1.5 1.5 0 0 0 0-3z",
};

/** @param {string} name */
export function icon(name) {
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  const path = document.createElementNS(svg.namespaceURI, "path");
  path.setAttribute("d", ICONS[name] ?? ICONS.unknown);
  svg.setAttribute("viewBox", "0 0 16 16");
  svg.setAttribute("aria-hidden", "true");
  svg.setAttribute("class", `icon ${name}`);
  svg.append(path);
  return svg;
}

/** @param {string} severity @param {Content[]} content */
export function marked(severity, ...content) {
  return h("span.marked", {}, icon(severity), h("span", {}, ...content));
}

/** @param {Content} title @param {Content} tools @param {Content[]} content */
export function card(title, tools, ...content) {
  return h("section.card", {}, h("header", {}, h("h2", {}, title), h("div.tools", {}, tools)), ...content);
}

/**
 * On a narrow screen, each cell is shown on a line of its own, after the heading of its column.
 * @param {string[]} headings
 * @param {(Part | Part[])[][]} rows
 */
export function table(headings, rows) {
  const head = h("tr", {}, headings.map((text) => h("th", { scope: "col" }, text)));
  const body = rows.map((cells) =>
    h("tr", {}, cells.map((cell, index) => h("td", { "data-label": headings[index] }, h("div", {}, cell)))));
  return h("table.list", {}, h("thead", {}, head), h("tbody", {}, body));
}

/**
 * @template Row
 * @param {Listing<Row> | null} listing
 * @param {string} empty
 * @param {(rows: Row[]) => Content} describe
 */
export function listed(listing, empty, describe) {
  if (!listing) return marked("busy", "Reading…");
  const content = listing.rows.length ? describe(listing.rows) : h("p", {}, prose(empty));
  return h("div", {},
    listing.error === null ? content : h("p", {}, marked("unknown", "This list is unknown: ", prose(listing.error))),
    note(`Read at ${timeOfDay(listing.readMs)}.`));
}

/** @param {Content[]} content */
export function note(...content) {
  return h("p.note", {}, ...content);
}

/**
 * Shows the commands in hactl's messages as code. It is not for text with names from clients, which could pose as one.
 * @param {string} text
 * @returns {Part[]}
 */
export function prose(text) {
  return text.split(/`([^`]*)`/).map((part, index) => index % 2 ? h("code", {}, part) : part);
}

/**
 * Like `prose` for text that may have names from clients. It only puts quotation marks in the place of backticks.
 * @param {string} text
 */
export function quoted(text) {
  return text.replace(/`([^`]*)`/g, "“$1”");
}

/** @param {string} text */
export function capitalized(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Sorts v2 before v10. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** @param {number} bytes */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(units.length - 1, Math.max(0, Math.floor(Math.log2(bytes) / 10)));
  const amount = bytes / 1024 ** power;
  return `${amount.toFixed(power && amount < 100 ? 1 : 0)} ${units[power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });

/** @param {number} unixMs */
export function date(unixMs) {
  return DATE.format(unixMs);
}

/** @param {number} unixMs */
export function timeOfDay(unixMs) {
  return TIME.format(unixMs);
}
