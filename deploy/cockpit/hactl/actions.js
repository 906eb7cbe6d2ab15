// The dialog of an action. It shows the command and what `--plan` prints for it, and runs it only after that.

import { EXIT, commandLine, run } from "./cli.js";
import { h, show } from "./dom.js";
import { marked, note, quoted } from "./widgets.js";

/** @import { Outcome } from "./cli.js" */

/**
 * @typedef {object} Action
 * @property {string} title
 * @property {string} verb The label of the button that runs it.
 * @property {string[]} words
 * @property {{ label: string, options: { text: string, words: string[] }[] }} [choice] It adds further words.
 * @property {(result: any) => string} [describe] It is needed if the JSON is not the result of a change.
 */

/** @typedef {{ action: Action, words: string[], plan?: Outcome, hasStarted?: boolean, result?: Outcome }} Attempt */

export class ActionDialog {
  /** @type {Attempt | null} */
  #attempt = null;
  #isConnected = true;
  #element;
  #finished;

  /** @param {HTMLDialogElement} element @param {() => void} finished */
  constructor(element, finished) {
    this.#element = element;
    this.#finished = finished;
  }

  /** @param {Action} action */
  open(action) {
    this.#element.replaceChildren();
    this.#plan(action, 0);
    this.#element.showModal();
  }

  /** @param {boolean} isConnected Whether the node's hactld answers. */
  follow(isConnected) {
    if (isConnected === this.#isConnected) return;
    this.#isConnected = isConnected;
    this.#render();
  }

  /** @param {Action} action @param {number} chosen */
  async #plan(action, chosen) {
    /** @type {Attempt} */
    const attempt = { action, words: [...action.words, ...action.choice?.options[chosen].words ?? []] };
    this.#attempt = attempt;
    this.#render();
    attempt.plan = await run([...attempt.words, "--plan"], true);
    this.#render();
  }

  /** @param {Attempt} attempt */
  async #run(attempt) {
    attempt.hasStarted = true;
    this.#render();
    this.#element.querySelector("button")?.focus();
    attempt.result = await run(attempt.words, false);
    this.#finished();
    if (attempt.result.failure) { // It must not go unnoticed, even if the user has turned to another action.
      while (this.#element.open && this.#attempt !== attempt) {
        await new Promise((closed) => this.#element.addEventListener("close", closed, { once: true }));
      }
      this.#attempt = attempt;
      if (!this.#element.open) this.#element.showModal();
    }
    this.#render();
  }

  #render() {
    const attempt = this.#attempt;
    if (!attempt) return;
    const { action, plan, hasStarted } = attempt;
    /** @type {ChangeResult | null} */
    const planned = plan && !plan.failure ? JSON.parse(plan.output) : null;
    const mayRun = this.#isConnected && planned?.would_change;
    const steps = planned?.output.split("\n").map((step) => h("li", {}, quoted(step.trim())));
    show(
      this.#element,
      h("h2", { id: "action-title" }, action.title),
      this.#choice(attempt),
      h("h3", {}, "What will happen"),
      h("div", { "aria-live": "polite" },
        !plan && marked("busy", "Asking hactl for its plan…"),
        plan?.failure && marked("critical", "This is not possible: ", quoted(plan.failure.text)),
        steps && h("ul.plan", {}, steps)),
      h("h3", {}, "Command"),
      h("pre", {}, commandLine(attempt.words)),
      h("div.outcome", { role: "status" }, this.#outcome(attempt)),
      h("div.tools", {},
        !hasStarted && h("button.primary", { disabled: !mayRun, onclick: () => this.#run(attempt) }, action.verb),
        h("button", { "data-key": "close", onclick: () => this.#element.close() }, hasStarted ? "Close" : "Cancel")),
    );
  }

  /** @param {Attempt} attempt */
  #choice({ action, hasStarted }) {
    if (!action.choice) return null;
    /** @param {Event} event */
    const onchange = (event) => this.#plan(action, /** @type {HTMLSelectElement} */ (event.target).selectedIndex);
    const options = action.choice.options.map((option) => h("option", {}, option.text));
    return h("label", {}, action.choice.label, h("select", { disabled: hasStarted, onchange }, options));
  }

  /** @param {Attempt} attempt */
  #outcome({ action, hasStarted, result }) {
    if (!result && !this.#isConnected) {
      return marked("unknown", "This node does not answer.", hasStarted && " The outcome is unknown.");
    }
    if (!result) return hasStarted && [marked("busy", "Running…"), note("It continues if you close this dialog.")];
    const { output, failure } = result;
    const json = output.endsWith("\n") ? JSON.parse(output) : null;
    const details = json && h("pre", {}, action.describe ? action.describe(json) : json.output);
    if (!failure) return [marked("ok", "Done."), details];
    // hactld may have stopped after it had accepted the order, while the command was waiting for the result.
    const isUnknown = [null, EXIT.unknown, EXIT.unreachable].includes(failure.exit);
    const verdict = isUnknown ? marked("unknown", "The outcome is unknown.") : marked("critical", "It failed.");
    return [verdict, details, h("pre", {}, failure.text)];
  }
}
