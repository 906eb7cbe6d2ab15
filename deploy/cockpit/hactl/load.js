// The charts of a volume's load and space, and its busiest clients and exports.

import { h } from "./dom.js";
import { card, date, duration, listed, note, size, table } from "./widgets.js";

/** @import { Listing } from "./cli.js" */
/** @import { View } from "./main.js" */

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {[string, (step: LoadFigures) => number | null][]} lines
 * @property {(value: number) => string} format
 * @property {number} least The scale is at least this, so that the noise of an idle volume looks small.
 * @property {(step: LoadFigures) => string | null} [blame]
 * @property {(step: LoadFigures) => number | null} [capacity]
 */

const perSecond = (/** @type {number} */ bytes) => `${size(bytes)}/s`;
const rounded = (/** @type {number} */ value) => value.toLocaleString("en", { maximumFractionDigits: +(value < 100) });

/** @type {Chart[]} */
const CHARTS = [
  {
    title: "Throughput",
    lines: [["Read", (step) => step.read_bytes_per_s], ["Written", (step) => step.write_bytes_per_s]],
    format: perSecond,
    least: 2 ** 20,
    blame: (step) => step.most_bytes,
  },
  {
    title: "Requests",
    lines: [["Requests", (step) => step.requests_per_s]],
    format: (value) => `${rounded(value)}/s`,
    least: 16,
    blame: (step) => step.most_requests,
  },
  {
    title: "Disk latency",
    lines: [["Reads", (step) => step.read_latency_ms], ["Writes", (step) => step.write_latency_ms]],
    format: (value) => `${rounded(value)} ms`,
    least: 8,
  },
  {
    title: "Used space",
    lines: [["Files", (step) => step.files_bytes], ["Snapshots", (step) => step.snapshots_bytes]],
    format: size,
    least: 1,
    capacity: (step) => step.size_bytes,
  },
];
const HOUR = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const DAY = new Intl.DateTimeFormat(undefined, { weekday: "short" });
const MOMENT = new Intl.DateTimeFormat(undefined, { weekday: "short", hour: "2-digit", minute: "2-digit" });

/** @param {View} view @param {VolumeStatus} volume @param {string} period */
export function loadCard(view, volume, period) {
  const isWeek = period === "week";
  /** @type {Listing<VolumeLoad> | null} */
  const listing = view.listings.get(["top", volume.name, "--since", isWeek ? "7d" : "1d"], view.status.history_digest);
  const home = `#/volume/${encodeURIComponent(volume.name)}`;
  const periods = h("nav", { "aria-label": "Period" },
    h("a", { href: home, "aria-current": !isWeek && "true" }, "Day"),
    h("a", { href: `${home}/week`, "aria-current": isWeek && "true" }, "Week"));
  return card("Load and space", periods, listed(listing, "", ([load]) => {
    if (!load.total) return h("p", {}, `There are no figures yet: ${load.unknown}.`);
    const failovers = load.failovers_unix_s.slice(-5).map((unixS) => date(unixS * 1000));
    return [
      h("div.charts", {}, CHARTS.map((each) => chart(each, load, isWeek))),
      busiest("Busiest clients", load.clients),
      busiest("Busiest exports", load.exports),
      note(`Each point is the average of ${duration(load.step_s)}, and grey times have no figures. `,
        "The tables have averages of the whole period, and their requests are estimates.",
        failovers.length > 0 && ` Last failovers: ${failovers.join("; ")}.`),
    ];
  }));
}

/** @param {string} heading @param {LoadShare[]} shares */
function busiest(heading, shares) {
  const headings = [heading, "Read", "Written", "Requests"];
  return shares.length > 0 && h("div.busiest", {}, table(headings, shares.map((each) => [
    each.address && each.address !== each.name ? `${each.name} (${each.address})` : each.name,
    perSecond(each.read_bytes_per_s), perSecond(each.write_bytes_per_s), `${rounded(each.requests_per_s)}/s`,
  ])));
}

/** @param {Chart} _ @param {VolumeLoad} load @param {boolean} isWeek */
function chart({ title, lines, format, least, blame, capacity }, load, isWeek) {
  const { steps, step_s: stepS, start_unix_s: startS, end_unix_s: endS } = load;
  const highest = (/** @type {LoadFigures} */ step) => Math.max(...lines.map(([, value]) => value(step) ?? 0));
  const peak = steps.reduce((best, step) => highest(step) > highest(best) ? step : best);
  const scale = capacity ? Math.max(least, ...steps.map((step) => capacity(step) ?? 0))
    : 2 ** Math.ceil(Math.log2(Math.max(least, highest(peak))));
  const x = (/** @type {number} */ unixS) => (100 * (Math.min(unixS, endS) - startS) / (endS - startS)).toFixed(2);
  const vertical = (/** @type {number[]} */ times) => times.map((unixS) => `M${x(unixS)} 0V100`).join("");
  /** A line is broken where figures are missing. @param {Chart["lines"][0][1]} value */
  const line = (value) => steps.map((step, index) => {
    const [amount, before, after] = [value(step), steps[index - 1], steps[index + 1]];
    if (amount === null) return "";
    const isJoined = (/** @type {LoadFigures} */ other) =>
      other && Math.abs(other.unix_s - step.unix_s) === stepS && value(other) !== null;
    const y = (100 - 100 * amount / scale).toFixed(1);
    return (isJoined(before) ? `L${x(step.unix_s + stepS / 2)} ${y}` : `M${x(step.unix_s)} ${y}`)
      + (isJoined(after) ? "" : `H${x(step.unix_s + stepS)}`);
  }).join("");
  const gaps = [...steps.map((step) => step.unix_s), endS].map((untilS, index) => {
    const fromS = index ? steps[index - 1].unix_s + stepS : startS;
    return fromS < untilS ? `M${x(fromS)} 0H${x(untilS)}V100H${x(fromS)}z` : "";
  });
  const ticks = ticksOf(startS, endS, isWeek);
  const culprit = blame?.(peak);
  return h("figure.chart", {},
    h("figcaption", {}, h("h3", {}, title),
      lines.length > 1 && lines.map(([name], index) => h(index ? "span.second" : "span", {}, name)),
      load.failovers_unix_s.length > 0 && h("span.failover", {}, "Failover")),
    h("div.plot", { "aria-hidden": "true" }, h("span.scale", {}, format(scale)), drawing({
      gap: gaps.join(""),
      grid: `${vertical(ticks)}M0 50H100`,
      second: lines[1] ? line(lines[1][1]) : "",
      first: line(lines[0][1]),
      failover: vertical(load.failovers_unix_s),
    })),
    h("div.ticks", { "aria-hidden": "true" }, ticks.filter((unixS) => +x(unixS) > 5 && +x(unixS) < 95).map((unixS) =>
      h("span", { style: `left: ${x(unixS)}%` }, (isWeek ? DAY : HOUR).format(unixS * 1000)))),
    note(`Highest: ${format(highest(peak))}`, highest(peak) > 0 && ` on ${MOMENT.format(peak.unix_s * 1000)}`,
      culprit && `, mostly from ${culprit}`, "."));
}

/**
 * Returns each midnight, or each sixth hour, of local time.
 * @param {number} startS @param {number} endS @param {boolean} isWeek
 */
function ticksOf(startS, endS, isWeek) {
  const [ticks, moment] = [/** @type {number[]} */ ([]), new Date(startS * 1000)];
  for (moment.setHours(0, 0, 0, 0); +moment < endS * 1000; moment.setHours(moment.getHours() + (isWeek ? 24 : 6))) {
    if (+moment > startS * 1000) ticks.push(+moment / 1000);
  }
  return ticks;
}

/** @param {Record<string, string>} paths By their class. */
function drawing(paths) {
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  svg.setAttribute("viewBox", "0 0 100 100");
  svg.setAttribute("preserveAspectRatio", "none");
  for (const [name, shape] of Object.entries(paths)) {
    const path = svg.appendChild(document.createElementNS(svg.namespaceURI, "path"));
    path.setAttribute("class", name);
    path.setAttribute("d", shape);
  }
  return svg;
}
