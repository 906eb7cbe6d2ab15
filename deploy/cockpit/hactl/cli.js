// Runs `hactl ... --json` on the node, with the user's privileges. No shell is involved.

/** hactld sends its status at least once a second. */
const SILENCE_MS = 3500;
/** After a silence, a stalled connection first delivers old statuses. They all arrive sooner than this. */
const BACKLOG_MS = 800;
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
  // For a command that a signal has ended, Cockpit 287 has no status, and Cockpit 337 a negative one.
  if ((error.exit_status ?? -1) < 0) return { text: "hactl was ended by a signal.", exit: null };
  return { text: error.message.replace(/^hactl: /gm, "").trim(), exit: error.exit_status };
}

/**
 * @param {string[]} words
 * @param {boolean} limited Whether the command may be ended if it takes too long.
 * @param {AbortSignal} [signal] It ends the command.
 * @returns {Promise<Outcome>}
 */
export function run(words, limited, signal) {
  return new Promise((resolve) => {
    const process = spawn(words);
    signal?.addEventListener("abort", () => process.close("cancelled"));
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
  #trustedFromMs = 0;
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
    this.#trustedFromMs = 0;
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
    // The command keeps running, because a busy node would need long to start another.
    this.#timer = setTimeout(() => {
      [this.status, this.trouble, this.#trustedFromMs] = [null, "silent", Infinity];
      this.#changed();
    }, SILENCE_MS);
    this.#trustedFromMs = Math.min(this.#trustedFromMs, performance.now() + BACKLOG_MS);
    if (performance.now() < this.#trustedFromMs) return;
    [this.status, this.trouble, this.heardMs] = [status, null, Date.now()];
    this.#changed();
  }

  /** @param {Failure} trouble */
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

/**
 * @typedef {object} Query
 * @property {string[]} words
 * @property {Listing<any> | null} listing
 * @property {string} version
 * @property {number} dueMs
 * @property {boolean} isWanted
 */

/**
 * Keeps the output of the commands that list something. Each start of hactl costs CPU time, so few are repeated, and
 * one runs at a time.
 */
export class Listings {
  /** @type {Map<string, Query>} */
  #queries = new Map();
  /** @type {{ query: Query, control: AbortController } | null} */
  #running = null;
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
    const [key, wanted] = [words, version].map((value) => JSON.stringify(value));
    const query = this.#queries.get(key) ?? { words, listing: null, version: wanted, dueMs: 0, isWanted: true };
    this.#queries.set(key, query);
    if (query.version !== wanted) query.dueMs = Math.min(query.dueMs, Date.now());
    Object.assign(query, { version: wanted, isWanted: true });
    return query.listing;
  }

  /** Drops the lists for which `get` was not called since the last time, and reads the one that is due the longest. */
  settle() {
    for (const [key, query] of this.#queries) {
      if (!query.isWanted) this.#queries.delete(key);
      if (!query.isWanted && query === this.#running?.query) this.#running.control.abort();
      query.isWanted = false;
    }
    const [next] = [...this.#queries.values()].sort((one, other) => one.dueMs - other.dueMs);
    if (!this.#running && next?.dueMs <= Date.now()) this.#read(next);
  }

  /** @param {Query} query */
  async #read(query) {
    const control = new AbortController();
    this.#running = { query, control };
    query.dueMs = Date.now() + QUERY_AGE_MS;
    const { output, failure } = await run(query.words, true, control.signal);
    this.#running = null;
    query.listing = { rows: failure ? [] : JSON.parse(output), error: failure?.text ?? null, readMs: Date.now() };
    this.#changed();
  }

  refresh() {
    for (const query of this.#queries.values()) query.dueMs = 0;
    this.#changed();
  }
}
