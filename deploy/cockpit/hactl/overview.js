// The first view: the problems with their next steps, and the picture of the cluster.

import { h } from "./dom.js";
import { picture } from "./picture.js";
import { byName, capitalized, card, date, icon, note, prose, quoted } from "./widgets.js";

/** @import { Action } from "./actions.js" */
/** @import { Part } from "./dom.js" */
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
    problemList(status.summary.incidents),
    card("Hosts and volumes", tools,
      picture(view, status.volumes),
      !status.volumes.length && !status.missing_volumes.length && h("p", {},
        prose("Create the first volume in a terminal. `hactl volume add --help` shows how.")),
      risks.map((volume) => note(`Accepted risk: the storage of ${volume.name} fails requirements (${volume.risk}).`))),
  ];
}

/**
 * The result is an element even without problems, so that their arrival leaves the focus in the cards below.
 * @param {Incident[]} incidents
 * @param {Part} [remark]
 */
export function problemList(incidents, remark) {
  const entries = incidents.map(incident);
  return h("div.problems", {}, (entries.length > 0 || remark) && card("Problems", null, list(entries), remark));
}

/** The worst entries come first, so only lesser ones are folded away. @param {HTMLElement[]} entries */
function list(entries) {
  const more = entries.slice(PROBLEMS_SHOWN);
  return [
    h("ul", {}, entries.slice(0, PROBLEMS_SHOWN)),
    more.length > 0 && h("details", {}, h("summary", {}, `${more.length} more`), h("ul", {}, more)),
  ];
}

/** @param {Incident} _ */
function incident({ cause, consequences }) {
  const found = cause.problem;
  const severity = consequences[0]?.problem.severity === "critical" ? "critical" : found.severity;
  const since = found.since_unix_s ? ` since ${date(found.since_unix_s * 1000)}` : "";
  const effects = consequences.map((each) => h("li", {}, sentence(each), nextStep(each)));
  return h("li", {}, icon(severity), h("div", {},
    sentence(cause),
    effects.length > 0 && h("div.consequences", {}, list(effects)),
    nextStep(cause),
    note(`${capitalized(severity)}${since}. Manual: /usr/share/doc/hactl/${found.runbook}`)));
}

/** @param {Symptom} symptom */
function sentence({ problem, volumes }) {
  const [kind, names] = volumes.length ? ["Volume", [...volumes].sort(byName)] : ["Node", problem.nodes];
  const subject = names.length && `${kind}${names.length > 1 ? "s" : ""} ${names.join(", ")}`;
  return h("p", {}, h("strong", {}, subject || "Cluster", ": "), quoted(problem.text), ".");
}

/** @param {Symptom} symptom */
function nextStep({ step }) {
  return step !== "" && h("p", {}, "Next step: ", prose(step), ".");
}
