// The view of past failovers and moves, each with the timeline of its steps.

import { h } from "./dom.js";
import { card, date, listed, marked, note, prose, quoted } from "./widgets.js";

/** @import { Listing } from "./cli.js" */
/** @import { View } from "./main.js" */

const PAGE = 25;

/** @type {Record<string, string>} */
const STEPS = {
  detect: "Notice the failure",
  "old-lease": "Wait for the old node lease",
  leave: "Release the volume",
  decide: "Choose a node",
  assigned: "Give the order",
  listen: "Check the floating IP",
  fence: "Fence the disks",
  label: "Write the label",
  settle: "Wait for old writes",
  prepare: "Prepare the network",
  replay: "Replay the journal",
  mount: "Mount",
  track: "Load the clients",
  export: "Start the NFS server",
  address: "Take the floating IP",
  wake: "Call the clients",
  services: "Start the services",
  reclaim: "Clients reclaim their locks",
};

/** @param {View} view @param {number} pages */
export function historyView(view, pages) {
  /** @type {Listing<HistoryEntry> | null} */
  const all = view.listings.get(["history"], view.status.history_digest);
  const listing = all && { ...all, rows: all.rows.filter((entry) => entry.kind === "takeover").reverse() };
  return [card("Failovers and moves", null,
    note("The client pause is the time for which no node served the volume. Programs that open a file also wait until "
      + "all clients have reclaimed their locks."),
    listed(listing, "No volume has started, moved or failed over yet.", (rows) => [
      ...rows.slice(0, pages * PAGE).map(takeover),
      rows.length > pages * PAGE && h("a", { href: `#/history/${pages + 1}` }, "Show older ones"),
    ]))];
}

/** @param {HistoryEntry} entry @param {number} index */
function takeover(entry, index) {
  const kind = entry.after_fault || entry.fenced ? "Failover" : entry.from ? "Planned move" : "Start";
  const route = entry.from && entry.from !== entry.to ? `from ${entry.from} to ${entry.to}` : `on ${entry.to}`;
  const title = `${kind} of ${entry.volume} ${route}`;
  const pause = kind !== "Start" && `Client pause ${entry.stall_ms == null ? "unknown" : time(entry.stall_ms)}`;
  return h("details.takeover", { "data-key": entry.id, open: index === 0 },
    h("summary", {},
      h("strong", {}, entry.verdict === "serving" ? title : marked("critical", `${title} failed`)),
      h("span", {}, pause),
      h("span.note", {}, date(entry.unix_ms))),
    h("p", {}, "Cause: ", quoted(entry.why ?? entry.cause), "."),
    entry.no_client_returned && h("p", {}, marked("warning", "None of the awaited clients returned.")),
    timeline(entry.steps ?? [], kind === "Start" ? null : entry.stall_ms),
    note(prose(`\`hactl history show ${entry.id}\` has the details.`)));
}

/**
 * The client pause ends when the new primary has the floating IP. Clients are served during the rest of the timeline.
 * @param {TimedStep[]} steps
 * @param {number | null} pauseMs
 */
function timeline(steps, pauseMs) {
  const totalMs = Math.max(1, ...steps.map((step) => step.after_ms + step.took_ms));
  /** @param {number} fromMs @param {number} toMs */
  const place = (fromMs, toMs) => `left: ${100 * fromMs / totalMs}%; width: ${100 * (toMs - fromMs) / totalMs}%`;
  const address = steps.find((step) => step.name === "address");
  const openedMs = address ? address.after_ms + address.took_ms : 0;
  const pause = address && pauseMs ? place(Math.max(0, openedMs - pauseMs), openedMs) : null;
  const axis = h("div.axis", {}, h("span", {}, "0"), h("span", {}, `All steps: ${time(totalMs)}`));
  return h("table.timeline", {},
    h("thead", {}, h("tr", {}, ["Step", "Duration", axis].map((head) => h("th", { scope: "col" }, head)))),
    h("tbody", {},
      pause && h("tr.pause", {},
        h("th", { scope: "row" }, "Client pause"),
        h("td", {}, time(pauseMs ?? 0)),
        h("td", {}, h("div.track", { role: "img", "aria-label": `It ended after ${time(openedMs)}.` },
          h("span", { style: pause })))),
      steps.map((step) => h("tr", {},
        h("th", { scope: "row" }, STEPS[step.name] ?? step.name),
        h("td", {}, time(step.took_ms)),
        h("td", {}, h("div.lane", { role: "img", "aria-label": `It began after ${time(step.after_ms)}.` },
          pause && h("i", { style: pause }),
          h("span", { style: place(step.after_ms, step.after_ms + step.took_ms) })))))));
}

/** @param {number} ms */
function time(ms) {
  return ms < 1000 ? `${ms} ms` : `${(ms / 1000).toFixed(1)} s`;
}
