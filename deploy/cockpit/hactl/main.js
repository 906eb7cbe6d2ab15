// Connects the page to Cockpit, and chooses the view. Nothing runs on the node while the page is not visible.

import { ActionDialog } from "./actions.js";
import { EXIT, Feed, Listings } from "./cli.js";
import { h, show } from "./dom.js";
import { historyView } from "./history.js";
import { overview } from "./overview.js";
import { volumeView } from "./volume.js";
import { card, marked, note, prose, timeOfDay } from "./widgets.js";

/** @import { Action } from "./actions.js" */

/**
 * @typedef {object} View
 * @property {WatchedStatus} status
 * @property {Listings} listings
 * @property {typeof button} button
 */

const main = /** @type {HTMLElement} */ (document.querySelector("main"));
const admin = cockpit.permission({ admin: true });
const feed = new Feed(render);
const listings = new Listings(render);
const dialog = new ActionDialog(/** @type {HTMLDialogElement} */ (document.querySelector("dialog")), () => {
  listings.refresh();
});

/**
 * @param {string} label
 * @param {Action} action
 * @param {string} [subject] It tells several buttons with the same label apart.
 */
function button(label, action, subject) {
  const name = subject && `${label} ${subject}`;
  return h("button", { disabled: !admin.allowed, "aria-label": name, onclick: () => dialog.open(action) }, label);
}

function render() {
  const { status } = feed;
  const [section = "", argument = "", period = ""] = cockpit.location.path;
  dialog.follow(feed.trouble === null);
  const [severity, summary, ...explanation] = status ? [status.summary.severity, status.summary.text] : withoutStatus();
  /** @param {string} path @param {string} label */
  const tab = (path, label) => h("a", { href: `#/${path}`, "aria-current": path === section && "page" }, label);
  const isVolume = section === "volume";
  show(
    main,
    h("header.top", {},
      h("h1", {}, status ? `NFS cluster ${status.cluster}` : "NFS cluster"),
      h(`p.summary.${severity}`, { role: "status" }, marked(severity, summary)),
      status && admin.allowed === false && note("Turn on administrative access to change anything."),
      h("nav", { "aria-label": "Views" }, tab("", "Overview"), tab("history", "History"),
        isVolume && h("a", { href: window.location.hash, "aria-current": "page" }, `Volume ${argument}`))),
    h("div.cards", { "data-key": isVolume ? `${section}/${argument}` : section },
      status ? content({ status, listings, button }, section, argument, period)
        : explanation.length > 0 && card("What to do", null, explanation.map((text) => h("p", {}, prose(text))))),
  );
  // A node that is silent may be busy. It gets no further command, and need not repeat those that have ended.
  if (feed.trouble !== "silent" || cockpit.hidden) listings.settle();
}

/** @param {View} view @param {string} section @param {string} argument @param {string} period */
function content(view, section, argument, period) {
  if (section === "volume") return volumeView(view, argument, period);
  return section === "history" ? historyView(view, Number(argument) || 1) : overview(view);
}

/** Returns a severity, a summary and paragraphs. */
function withoutStatus() {
  const { trouble, heardMs } = feed;
  if (!trouble) return ["busy", "Asking hactld for the status…"];
  const since = heardMs ? ` The last status arrived at ${timeOfDay(heardMs)}.` : "";
  const elsewhere = "The volumes may still be served. Open this page on another node to see them.";
  if (trouble === "silent") {
    const cause = "The node may be very busy, down or cut off, or its hactld may hang. This page keeps trying.";
    return ["unknown", `This node does not answer, so the state of the cluster is unknown.${since}`, cause, elsewhere];
  }
  if (trouble.exit === EXIT.usage && !admin.allowed) {
    const remedy = "Turn on administrative access at the top of this page.";
    return ["off", "You need administrative access to see the cluster.", remedy, `hactl says: ${trouble.text}`];
  }
  const what = trouble.exit === EXIT.unreachable ? "hactld does not run on this node" : "This node gives no status";
  return ["unknown", `${what}, so the state of the cluster is unknown.${since}`, trouble.text, elsewhere];
}

function restart() {
  if (cockpit.hidden) feed.stop();
  else feed.start();
  render();
}

const prefersDark = window.matchMedia("(prefers-color-scheme: dark)");

/** Cockpit keeps the user's choice of style in the browser's storage. */
function followStyle() {
  const style = window.localStorage.getItem("shell:style") ?? "auto";
  document.documentElement.classList.toggle("dark", style === "dark" || (style === "auto" && prefersDark.matches));
}

prefersDark.addEventListener("change", followStyle);
window.addEventListener("storage", followStyle);
cockpit.addEventListener("visibilitychange", restart);
cockpit.addEventListener("locationchanged", render);
admin.addEventListener("changed", render); // After the first answer, Cockpit reloads the page for each change.
followStyle();
restart();
