// Builds the parts of the page. Strings only ever become text nodes.
"use strict";

/** @typedef {Node | string} Content */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Record<string, string>} attributes
 * @param {Content[]} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
function element(tag, attributes, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

/** @type {(selector: string) => HTMLElement} */
const part = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

/** @type {() => HTMLDialogElement} */
const dialog = () => /** @type {HTMLDialogElement} */ (part("dialog"));

/** @type {(...children: Content[]) => HTMLElement} */
const paragraph = (...children) => element("p", {}, ...children);

/** @type {(text: string) => HTMLElement} */
const faint = (text) => element("p", {}, element("small", {}, text));

/** @type {(text: string) => HTMLElement} */
const problem = (text) => element("p", { class: "problem" }, text);

/** A name that somebody else has chosen. @type {(text: string) => HTMLElement} */
const named = (text) => element("bdi", {}, text);

/** @type {(error: unknown) => string} */
const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @type {(count: number, noun: string) => string} */
const counted = (count, noun) => `${count.toLocaleString()} ${noun}${count === 1 ? "" : "s"}`;

/** @type {(bytes: number) => string} */
function size(bytes) {
  const units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power === 0 ? 0 : 1)} ${units[power]}`;
}

/** In the browser's time zone. @type {(moment: number | string) => HTMLElement} */
function when(moment) {
  const date = new Date(moment);
  const text = date.toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" });
  return element("time", { datetime: date.toISOString() }, text);
}

/** @type {(headings: string[], rows: Content[][], ifEmpty: string) => HTMLElement} */
function table(headings, rows, ifEmpty) {
  if (rows.length === 0) return faint(ifEmpty);

  /** @type {(content: Content, column: number) => HTMLElement} */
  const cell = (content, column) => element("td", headings[column] ? { "data-name": headings[column] } : {}, content);
  const body = element("tbody", {});
  for (const row of rows) body.append(element("tr", {}, ...row.map(cell)));

  const head = element("tr", {}, ...headings.map((heading) => element("th", { scope: "col" }, heading)));
  return element("table", {}, element("thead", {}, head), body);
}

/** @type {(text: string, kind: "ok" | "bad") => void} */
function notify(text, kind) {
  part("#notice").className = kind;
  part("#notice").textContent = text;
}

/** Replaces the content of `place` by what `load` makes, or by its error.
 * @type {(place: HTMLElement, load: () => Promise<Content[]>) => Promise<void>} */
async function fill(place, load) {
  place.setAttribute("aria-busy", "true");
  place.replaceChildren(...(await load().catch((error) => [problem(messageOf(error))])));
  place.removeAttribute("aria-busy");
}

/** @type {(title: string, ...content: Content[]) => HTMLElement} */
const card = (title, ...content) => element("section", { "aria-label": title }, element("h2", {}, title), ...content);

/** A part of the page that loads by itself, so that one failure hides nothing else.
 * @type {(title: string, load: () => Promise<Content[]>) => HTMLElement} */
function panel(title, load) {
  const content = element("div", {}, faint("Loading…"));
  void fill(content, load);
  return card(title, content);
}

/** @type {(label: string, control: HTMLElement) => HTMLElement} */
const field = (label, control) => element("label", {}, label, control);

/** @type {(choices: [string, string][]) => HTMLSelectElement} */
const choice = (choices) => element("select", {}, ...choices.map(([value, text]) => element("option", { value }, text)));

/** @type {(label: string, submit: () => Promise<void>, ...fields: HTMLElement[]) => HTMLElement} */
function form(label, submit, ...fields) {
  const made = element("form", {}, ...fields, element("button", {}, label));
  made.addEventListener("submit", (event) => {
    event.preventDefault();
    submit().catch((error) => notify(messageOf(error), "bad"));
  });
  return made;
}

/** Shows a dialog until a button closes it. Returns that button's label, or nothing. The first button has the focus.
 * @type {(title: Content[], content: Content[], labels: string[]) => Promise<string>} */
function tell(title, content, labels) {
  const buttons = labels.map((label, index) => {
    const button = element("button", index === 0 ? { autofocus: "" } : { class: "primary" }, label);
    button.addEventListener("click", () => dialog().close(label));
    return button;
  });

  const heading = element("p", { id: "question", class: "reason" }, ...title);
  dialog().replaceChildren(heading, ...content, element("div", { class: "actions" }, ...buttons));
  dialog().returnValue = "";
  dialog().showModal();
  return new Promise((resolve) => {
    const answer = () => {
      dialog().replaceChildren();
      resolve(dialog().returnValue);
    };
    dialog().addEventListener("close", answer, { once: true });
  });
}

/** What an action has done. `rest` says what it has not. @typedef {string | {done: string, rest: string}} Outcome */

/** Asks, does the work, and shows the page again with the outcome. Cancel comes first, so that Enter does no harm.
 * @type {(verb: string, question: Content[], effect: string, work: () => Promise<Outcome>) => Promise<void>} */
async function act(verb, question, effect, work) {
  if ((await tell(question, [paragraph(effect)], ["Cancel", verb])) !== verb) return;

  notify("Working…", "ok");
  // A request that fails may have done a part.
  const outcome = await work().catch((error) => ({ done: "", rest: messageOf(error) }));
  await show();

  const { done, rest } = typeof outcome === "string" ? { done: outcome, rest: "" } : outcome;
  notify(`${done} ${rest}`.trim(), rest ? "bad" : "ok");
}
