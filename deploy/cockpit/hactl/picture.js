// The picture of the cluster: a column for each host, and a row for each volume with its primary and its disks.

import { h } from "./dom.js";
import { byName, capitalized, duration, icon, marked, note } from "./widgets.js";

/** @import { View } from "./main.js" */

/**
 * The icon and the words for each state of a volume, and what its primary does then.
 * @type {Record<string, [string, string, string]>}
 */
const STATES = {
  serving: ["ok", "Served", "Serves"],
  reclaiming: ["busy", "Clients are reconnecting", "Serves"],
  starting: ["busy", "Starting", "Takes over"],
  leaving: ["busy", "Being released", "Releases"],
  suspended: ["critical", "Suspended", "Cannot serve"],
  stuck: ["critical", "Cannot be unmounted", "Cannot release"],
  stopped: ["off", "Stopped", ""],
  down: ["critical", "Down", ""],
};

/** @type {Record<string, string>} */
const LEG_STATES = { complete: "complete", copying: "copying", stale: "outdated", blank: "empty", witness: "" };

/** @param {WatchedStatus} status @param {VolumeStatus} volume */
function volumeState(status, volume) {
  if (volume.awaits_reports || !status.quorum) return marked("unknown", "Unknown");
  if (volume.fault && volume.state === "serving") return marked("critical", "Unusable");
  const harm = status.summary.problems.find((each) => each.volume === volume.name && each.severity === "critical");
  if (harm && volume.state === "serving") {
    return marked("critical", harm.code === "volume-full" ? "Writes fail" : "Served with a fault");
  }
  const [severity, text] = STATES[volume.state] ?? ["unknown", capitalized(volume.state)];
  return marked(severity, text);
}

/** @param {View} view @param {VolumeStatus[]} volumes */
export function picture(view, volumes) {
  const { status } = view;
  const hasShared = volumes.some((volume) => !volume.disks.length || volume.disks.some((disk) => !disk.node));
  const heads = status.nodes.map((node) => h("th", { scope: "col" }, host(view, node)));
  const head = h("tr", {}, h("td"), heads, hasShared && h("th", { scope: "col" }, h("div.host", {}, "Shared storage")));
  const sorted = [...volumes].sort((one, other) => byName(one.name, other.name));
  const rows = sorted.map((volume) => h("tr", { "data-key": volume.name },
    h("th", { scope: "row" },
      h("a", { href: `#/volume/${encodeURIComponent(volume.name)}` }, volume.name), volumeState(status, volume)),
    status.nodes.map((node) => h("td", { "data-host": node.name }, h("div.place", {},
      role(status, volume, node.name),
      volume.disks.filter((disk) => disk.node === node.name).map((disk) => mirrorDisk(volume, disk))))),
    hasShared && h("td", {}, h("div.place", {},
      !volume.disks.length && h("span.chip", {}, icon("leg"), "Disks"),
      volume.disks.filter((disk) => !disk.node).map((disk) => mirrorDisk(volume, disk))))));
  const columns = `--columns: ${heads.length + Number(hasShared)}`;
  return [
    h("div.scroll", { tabindex: 0, role: "group", "aria-label": "Hosts and volumes" },
      h("table.picture", { style: columns }, h("thead", {}, head), h("tbody", {}, rows))),
    volumes.some((volume) => volume.disks.length) && note(
      "A leg is one full copy of a volume's data. The mirror witness stores no files; it breaks the tie between legs."),
  ];
}

/** @param {View} view @param {MemberStatus} node */
function host(view, node) {
  const [verb, command] = node.drained || node.standby ? ["Resume", "resume"] : ["Drain", "drain"];
  const action = { title: `${verb} ${node.name}`, verb, words: ["node", command, node.name] };
  return h("div.host", {},
    h("span.name", {}, icon("host"), node.name, node.name === view.status.me && h("small", {}, "this host")),
    node.reachable && !view.status.quorum ? marked("critical", "No quorum") : hostState(node),
    !node.votes_only && view.button(`${verb}…`, action, node.name));
}

/** @param {MemberStatus} node */
function hostState(node) {
  if (!node.reachable) return marked("critical", "Unreachable");
  if (node.excluded) return marked("off", "Fenced");
  if (node.drained || node.standby) return marked("off", "Drained");
  if (node.votes_only) return marked("ok", "Only votes");
  return node.ready ? marked("ok", "Ready") : marked("warning", "Not ready");
}

/** @param {WatchedStatus} status @param {VolumeStatus} volume @param {string} node */
function role(status, volume, node) {
  if (!status.quorum) return null;
  if (node === volume.server) {
    const [severity, , text] = STATES[volume.state] ?? ["unknown", "", "Primary"];
    return h(`span.chip.primary.${severity}`, {}, icon(text === "Serves" ? "serves" : severity), text);
  }
  const needsPrimary = volume.server !== null && volume.needs.includes(volume.server);
  const ability = needsPrimary ? "Can take it only in a move" : "Can take over";
  return volume.ready.includes(node) && h("span.chip.standby", {}, ability);
}

/** @param {VolumeStatus} volume @param {MirrorDisk} disk */
function mirrorDisk(volume, disk) {
  const isWitness = disk.state === "witness";
  const isSick = volume.sick_legs.some((leg) => leg.wwid === disk.wwid);
  const differs = volume.comparison?.suspect === disk.wwid;
  const copy = disk.state === "copying" && disk.reachable ? volume.copy : null;
  const facts = [
    disk.reachable === false && "unreachable",
    disk.state === "complete" && !disk.reachable ? "last seen complete" : LEG_STATES[disk.state] ?? disk.state,
    copy && `${copy.percent} %`,
    copy?.left_s && `${duration(copy.left_s)} left`,
    differs ? "but it differs" : isSick && "but its disk is sick",
  ].filter(Boolean).join(", ");
  const isWell = (isWitness || disk.state === "complete") && disk.reachable !== false && !isSick && !differs;
  return h(`span.chip${isWell ? "" : ".warning"}`, { title: disk.wwid },
    icon(isWell ? isWitness ? "witness" : "leg" : copy ? "busy" : "warning"),
    h("span", {}, isWitness ? "Mirror witness" : "Leg", facts && `: ${facts}`,
      copy && h("progress", { max: 100, value: copy.percent, "aria-label": `Copy of ${volume.name}` })));
}
