// The first view: the problems with their next steps, and the picture of the cluster.

import { h } from "./dom.js";
import { picture } from "./picture.js";
import { byName, capitalized, card, date, icon, note, prose } from "./widgets.js";

/** @import { Action } from "./actions.js" */
/** @import { View } from "./main.js" */

const PROBLEMS_SHOWN = 4;

/** @type {Action} */
const MAINTENANCE_ON = {
  title: "Switch maintenance mode on",
  verb: "Switch on",
  words: ["maintenance", "on"],
  choice: {
    label: "Duration",
    options: [
      { text: "1 hour", words: ["--for", "1h"] },
      { text: "4 hours", words: ["--for", "4h"] },
      { text: "Until I switch it off", words: [] },
    ],
  },
};

/** @type {Action} */
const MAINTENANCE_OFF = { title: "Switch maintenance mode off", verb: "Switch off", words: ["maintenance", "off"] };

/** @type {Action} */
const TEST_MESSAGE = {
  title: "Send a test message",
  verb: "Send",
  words: ["notify", "test"],
  describe: (/** @type {DeliveryRow[]} */ rows) =>
    rows.map((row) => `${row.node}: ${row.channel} ${row.error ? `failed: ${row.error}` : "sent"}`).join("\n"),
};

/** @param {View} view */
export function overview(view) {
  const { status } = view;
  const tools = [
    status.maintenance
      ? view.button("End maintenance mode…", MAINTENANCE_OFF)
      : view.button("Maintenance mode…", MAINTENANCE_ON),
    view.button("Send a test message…", TEST_MESSAGE),
  ];
  const risks = status.volumes.filter((volume) => volume.risk);
  return [
    problemList(status.summary.problems),
    card("Hosts and volumes", tools,
      picture(view, status.volumes),
      !status.volumes.length && !status.missing_volumes.length && h("p", {},
        prose("Create the first volume in a terminal. `hactl volume add --help` shows how.")),
      risks.map((volume) => note(`Accepted risk: the storage of ${volume.name} fails requirements (${volume.risk}).`))),
  ];
}

/**
 * The result is an element even without problems, so that their arrival leaves the focus in the cards below.
 * @param {Problem[]} problems
 */
export function problemList(problems) {
  /** @type {Map<string, Problem[]>} Volumes with the same problem share an entry. */
  const alike = new Map();
  for (const found of problems) {
    const key = JSON.stringify([found.code, found.nodes, found.text, found.step, !found.volume]);
    alike.set(key, [...alike.get(key) ?? [], found]);
  }
  const entries = [...alike.values()].map(problem);
  const [first, more] = [entries.slice(0, PROBLEMS_SHOWN), entries.slice(PROBLEMS_SHOWN)];
  return h("div.problems", {}, problems.length > 0 && card("Problems", null,
    h("ul", {}, first),
    more.length > 0 && h("details", {}, h("summary", {}, `${more.length} more`), h("ul", {}, more))));
}

/** @param {Problem[]} alike */
function problem(alike) {
  const [found] = alike;
  const volumes = alike.flatMap((each) => each.volume ?? []).sort(byName);
  const [kind, names] = volumes.length ? ["Volume", volumes] : ["Node", found.nodes];
  const subject = names.length && `${kind}${names.length > 1 ? "s" : ""} ${names.join(", ")}`;
  const since = found.since_unix_s ? ` since ${date(found.since_unix_s * 1000)}` : "";
  return h("li", {}, icon(found.severity), h("div", {},
    h("p", {}, h("strong", {}, subject || "Cluster", ": "), found.text, "."),
    h("p", {}, "Next step: ", prose(found.step), "."),
    note(`${capitalized(found.severity)}${since}. Manual: /usr/share/doc/hactl/${found.runbook}`)));
}
