// Runs `hactl ... --json` on the node, with the user's privileges. No shell is involved.

/** hactld sends its status at least once a second. */
const SILENCE_MS = 3500;
const RETRY_MS = 2000;
const DENIED_RETRY_MS = 60_000;
const QUERY_LIMIT_MS = 60_000;
const QUERY_AGE_MS = 300_000;
export const EXIT = { usage: 2, unknown: 3, unreachable: 4 };

/** @typedef {{ text: string, exit: number | null }} Failure A command that did not end normally has no exit code. */
/** @typedef {{ output: string, failure: Failure | null }} Outcome */

/** @param {string[]} words */
function spawn(words) {
  return cockpit.spawn(["hactl", ...words, "--json"], { superuser: "try", err: "message" });
}

/** @param {ProcessError} error @returns {Failure} */
function failureOf(error) {
  if (error.problem) return { text: `Cockpit could not run hactl (${error.problem}).`, exit: null };
  return { text: error.message.replace(/^hactl: /gm, "").trim(), exit: error.exit_status };
}

/**
 * @param {string[]} words
 * @param {boolean} limited Whether the command may be ended if it takes too long.
 * @returns {Promise<Outcome>}
 */
export function run(words, limited) {
  return new Promise((resolve) => {
    const process = spawn(words);
    const timer = limited ? setTimeout(() => process.close("timeout"), QUERY_LIMIT_MS) : undefined;
    let output = "";
    /** @param {Failure | null} failure */
    const end = (failure) => {
      clearTimeout(timer);
      resolve({ output, failure });
    };
    process.stream((text) => { output += text; });
    process.then(() => end(null), (error) => end(failureOf(error)));
  });
}

/** @param {string[]} words Returns the command as a user would type it. */
export function commandLine(words) {
  const quoted = words.map((word) => /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
  return ["hactl", ...quoted].join(" ");
}

/** Follows `hactl watch`. `status` is null whenever it might be outdated. */
export class Feed {
  /** @type {WatchedStatus | null} */
  status = null;
  /** @type {Failure | "silent" | null} */
  trouble = null;
  /** @type {number | null} When the last status arrived. */
  heardMs = null;
  /** @type {CockpitProcess | null} */
  #process = null;
  #timer = 0;
  #changed;

  /** @param {() => void} changed */
  constructor(changed) {
    this.#changed = changed;
  }

  start() {
    this.stop();
    this.trouble = null;
    this.#open();
  }

  stop() {
    const process = this.#process;
    clearTimeout(this.#timer);
    this.#process = this.status = null;
    process?.close("cancelled");
  }

  #open() {
    const process = this.#process = spawn(["watch"]);
    let received = "";
    process.stream((text) => {
      // The objects are indented, so only the last line of each is a brace alone.
      const objects = (received + text).split("\n}\n");
      received = objects.pop() ?? "";
      if (process === this.#process && objects.length) this.#receive(JSON.parse(`${objects.at(-1)}}`));
    });
    /** @param {Failure} failure */
    const ended = (failure) => {
      if (process !== this.#process) return;
      this.#lose(failure);
      this.#timer = setTimeout(() => this.#open(), failure.exit === EXIT.usage ? DENIED_RETRY_MS : RETRY_MS);
    };
    process.then(() => ended({ text: "hactld has stopped.", exit: EXIT.unreachable }), (why) => ended(failureOf(why)));
    this.#timer = setTimeout(() => {
      this.trouble = "silent";
      this.#changed();
    }, 2 * SILENCE_MS);
  }

  /** @param {WatchedStatus} status */
  #receive(status) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.#lose("silent");
      this.#open(); // A stalled connection would later deliver what the old process has printed meanwhile.
    }, SILENCE_MS);
    [this.status, this.trouble, this.heardMs] = [status, null, Date.now()];
    this.#changed();
  }

  /** @param {Failure | "silent"} trouble */
  #lose(trouble) {
    this.stop();
    this.trouble = trouble;
    this.#changed();
  }
}

/**
 * @template Row
 * @typedef {{ rows: Row[], error: string | null, readMs: number }} Listing
 */

/** @typedef {{ listing: Listing<any> | null, version: string, dueMs: number, isRunning: boolean }} Query */

/** Keeps the output of the commands that list something. Each start of hactl costs CPU time, so few are repeated. */
export class Listings {
  /** @type {Map<string, Query>} */
  #queries = new Map();
  #changed;

  /** @param {() => void} changed */
  constructor(changed) {
    this.#changed = changed;
  }

  /**
   * Returns the last result, or null before the first. The command runs again when it is due or `version` changes.
   * @param {string[]} words
   * @param {unknown} version The part of the status that changes with the result.
   * @returns {Listing<any> | null}
   */
  get(words, version) {
    const key = JSON.stringify(words);
    const query = this.#queries.get(key) ?? { listing: null, version: "", dueMs: 0, isRunning: false };
    this.#queries.set(key, query);
    if (!query.isRunning && (query.version !== JSON.stringify(version) || Date.now() >= query.dueMs)) {
      Object.assign(query, { version: JSON.stringify(version), dueMs: Date.now() + QUERY_AGE_MS, isRunning: true });
      run(words, true).then(({ output, failure }) => {
        query.listing = { rows: failure ? [] : JSON.parse(output), error: failure?.text ?? null, readMs: Date.now() };
        query.isRunning = false;
        this.#changed();
      });
    }
    return query.listing;
  }

  refresh() {
    for (const query of this.#queries.values()) query.dueMs = 0;
    this.#changed();
  }

  clear() {
    this.#queries.clear();
  }
}
