// The view of one volume. Its lists come from commands of their own, so each says when it was read.

import { commandLine } from "./cli.js";
import { h } from "./dom.js";
import { loadCard } from "./load.js";
import { problemList } from "./overview.js";
import { picture } from "./picture.js";
import { capitalized, card, date, duration, listed, marked, note, prose, quoted, size, table } from "./widgets.js";

/** @import { Listing } from "./cli.js" */
/** @import { View } from "./main.js" */

/** @type {Record<string, string>} */
const PROTECTIONS = {
  "in-use": "in use", read: "recently read", age: "still young", recent: "recent", burst: "before a large change",
};
/** @type {Record<string, string>} */
const BACKUPS = { restic: "restic backup", offsite: "off-site copy" };
const NOT_SERVED = "This is known only while the volume is served.";

/**
 * Returns the problems of one volume with their causes, and those of the nodes and the cluster. A step that several
 * volumes need names this one.
 * @param {StatusSummary} summary @param {string} name
 */
function incidentsOf({ incidents, problems }, name) {
  const concerns = (/** @type {Symptom} */ symptom) => symptom.volumes.includes(name) || !symptom.volumes.length;
  const narrowed = (/** @type {Symptom} */ symptom) => {
    const { code, text } = symptom.problem;
    const problem = problems.find((each) => each.volume === name && each.code === code && each.text === text);
    return problem ? { problem, volumes: [name], step: symptom.step && problem.step } : symptom;
  };
  return incidents
    .filter(({ cause, consequences }) => [cause, ...consequences].some(concerns))
    .map((each) => ({ cause: narrowed(each.cause), consequences: each.consequences.filter(concerns).map(narrowed) }));
}

/** @param {View} view @param {string} name @param {string} period */
export function volumeView(view, name, period) {
  const { status } = view;
  const volume = status.volumes.find((each) => each.name === name);
  const incidents = incidentsOf(status.summary, name);
  const others = status.summary.incidents.length - incidents.length;
  const problems = problemList(incidents, others > 0 && h("p", {},
    `${others === 1 ? "1 problem concerns" : `${others} problems concern`} only other volumes. `,
    h("a", { href: "#/" }, "Show all problems")));
  if (!volume) return [problems, card(`Volume ${name}`, null, h("p", {}, "No node reports a volume with this name."))];
  const options = volume.ready.map((node) => ({ text: node, words: [node] }));
  const move = view.button("Move…", {
    title: `Move volume ${name}`,
    verb: "Move",
    words: ["volume", "move", name],
    choice: options.length ? { label: "New primary", options } : undefined,
  });
  return [
    problems,
    card(`Volume ${name}`, [move, h("button", { onclick: () => view.listings.refresh() }, "Read the lists again")],
      picture(view, [volume])),
    card("Space", null, volume.space ? spaceBar(volume.space) : note(NOT_SERVED)),
    loadCard(view, volume, period),
    exportsCard(view, volume),
    clientsCard(view, volume),
    snapshotsCard(view, volume),
    backupsCard(view, volume),
    h("div", {}, volume.disks.length > 0 && card("Comparison of the legs", null, comparison(volume.comparison))),
  ];
}

/** @param {SpaceStatus} space */
function spaceBar(space) {
  const reserved = Math.max(0, space.size_bytes - space.files_bytes - space.snapshots_bytes - space.free_bytes);
  const parts = Object.entries(
    { files: space.files_bytes, snapshots: space.snapshots_bytes, free: space.free_bytes, reserved });
  return [
    h("div.space", { "aria-hidden": "true" },
      parts.map(([part, bytes]) => h(`span.${part}`, { style: `flex-grow: ${1000 * bytes / space.size_bytes}` }))),
    h("ul.legend", {},
      parts.map(([part, bytes]) => h("li", {}, h(`span.${part}`), `${capitalized(part)}: ${size(bytes)}`)),
      h("li", {}, `Total: ${size(space.size_bytes)}`)),
  ];
}

/** @param {View} view @param {VolumeStatus} volume */
function exportsCard(view, volume) {
  const version = [volume.clients, volume.exports, volume.address, volume.nfs_versions];
  /** @type {Listing<ExportRow> | null} */
  const listing = view.listings.get(["export", "list", volume.name], version);
  return card("Exports", null, listed(listing, "The volume exports nothing. Add an export with `hactl export add`.",
    (rows) => table(["Path", "Allowed clients", "Quota", "Mount it on a client with"], rows.map((row) => [
      [row.path, row.directory && row.directory !== row.path && note(`Directory ${row.directory}`)],
      row.clients.map((rule) => h("p", {}, rule.client, " ", h("span.note", {}, rule.options.join(", ")))),
      row.quota_bytes ? size(row.quota_bytes) : "None",
      h("code.command", {}, row.mount_command),
    ]))));
}

/** @param {View} view @param {VolumeStatus} volume */
function clientsCard(view, volume) {
  if (!volume.nfs) return card("Clients", null, note(NOT_SERVED));
  /** @type {Listing<VolumeClient> | null} */
  const listing = view.listings.get(["client", "list", volume.name], [volume.epoch, volume.nfs.known, volume.nfs.back]);
  return card("Clients", null, listed(listing, "No client is connected.",
    (rows) => table(["Name", "Address", "NFS version", "State", "Open files", "Locks"], rows.map((row) => [
      row.name, row.address ?? "Unknown", row.nfs ?? "Unknown", capitalized(row.state),
      row.opens ?? "Unknown", row.locks ?? "Unknown",
    ]))));
}

/** @param {View} view @param {VolumeStatus} volume */
function snapshotsCard(view, volume) {
  const { name, snapshots: pool, snapshot_schedule: schedule } = volume;
  if (volume.state !== "serving") return card("Snapshots", null, note(NOT_SERVED));
  if (schedule === null && volume.snapshot_age_s === null) {
    return card("Snapshots", null,
      h("p", {}, prose(`The volume has no snapshots. \`hactl volume snapshot enable ${name}\` prepares it for them.`)));
  }
  const take = view.button("Take a snapshot…", {
    title: `Take a snapshot of ${name}`, verb: "Take it", words: ["volume", "snapshot", "create", name, "--keep-all"],
  });
  const version = [volume.epoch, pool?.count, pool?.protected, (volume.snapshot_age_s ?? 0) < 60];
  /** @type {Listing<SnapshotRow> | null} */
  const listing = view.listings.get(["volume", "snapshot", "list", name], version);
  /** @param {SnapshotRow} row */
  const hold = (row) => schedule !== null && view.button("Hold…", {
    title: `Hold snapshot ${row.name}`, verb: "Hold", words: ["volume", "snapshot", "hold", name, row.name],
  }, row.name);
  /** @param {SnapshotRow} row */
  const release = (row) => row.holds.map((tag) => note("Release it with ",
    h("code.command", {}, commandLine(["volume", "snapshot", "release", name, row.name, "--tag", tag]))));
  return card("Snapshots", take,
    h("p", {}, schedule ? `The schedule keeps ${schedule.replace(/(\w+)=(\d+)/g, " $2 $1")}.` : "There is no schedule.",
      " Each name is a time in UTC. A protected snapshot is not removed when space runs out."),
    listed(listing, "There are no snapshots yet.",
      (rows) => table(["Name", "Made", "Protection", "Removing it frees", "Action"], [...rows].reverse().map((row) => [
        row.name,
        row.discarded ? "By a restore" : row.scheduled ? "By the schedule" : "Manually",
        protection(row),
        row.frees_bytes === null ? "Unknown" : size(row.frees_bytes),
        row.holds.length ? release(row) : hold(row),
      ]))));
}

/** @param {SnapshotRow} row */
function protection(row) {
  if (row.used_percent === null) return marked("critical", "Lost: its space ran out");
  if (!row.protected.length) return marked("off", "Not protected");
  const reasons = row.protected.map((why) => why === "held" ? `held (${row.holds.join()})` : PROTECTIONS[why] ?? why);
  return marked("ok", `Protected: ${reasons.join(", ")}`);
}

/** @param {View} view @param {VolumeStatus} volume */
function backupsCard(view, volume) {
  const { name } = volume;
  const problems = view.status.summary.problems.filter((problem) => problem.volume === name).map(({ code }) => code);
  const version = [volume.backups, volume.state === "serving", problems.includes("backup-failed")];
  /** @type {Listing<BackupRow> | null} */
  const listing = view.listings.get(["volume", "backup", "show", name], version);
  return card("Backups", null, listed(listing, "No backup is set up. See `hactl volume backup --help`.",
    (rows) => table(["Kind", "Destination", "Last success", "Next run", "Action"], rows.map((row) => [
      capitalized(BACKUPS[row.kind] ?? row.kind).replace("Restic", "restic"),
      row.destination ?? "None",
      [
        row.success_unix_s ? date(row.success_unix_s * 1000) : row.success_unix_s === 0 ? "Never" : "Unknown",
        row.error && h("p", {}, marked("warning", "The last run failed: ", quoted(row.error))),
        row.warning && h("p", {}, marked("warning", quoted(row.warning))),
      ],
      row.running ? marked("busy", "Running") : row.next_unix_s ? date(row.next_unix_s * 1000) : "Unknown",
      view.button("Run now…", {
        title: `Run the ${BACKUPS[row.kind]} of ${name}`,
        verb: "Run",
        words: ["volume", "backup", "run", name, row.kind],
      }, row.kind),
    ]))));
}

/** @param {ComparisonStatus | null} found */
function comparison(found) {
  if (!found) return note(NOT_SERVED);
  const ended = found.ended_unix_s && date(found.ended_unix_s * 1000);
  const running = found.equalizing ? "The unused blocks of the legs are being made equal" : "A comparison is running";
  return [
    h("p", {}, found.differing_bytes
      ? marked("critical", `The legs differ in up to ${size(found.differing_bytes)}.`)
      : ended ? marked("ok", `The legs were identical on ${ended}.`) : "The legs have not been compared yet."),
    found.affected.length > 0 && h("ul", {}, found.affected.map((owner) => h("li", {}, owner))),
    found.percent !== null && h("p", {}, marked("busy", `${running}: ${found.percent} %`)),
    note(found.every_days ? `They are compared every ${duration(found.every_days * 86400)}.` : "There is no schedule."),
  ];
}
