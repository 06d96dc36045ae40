// Replaces the dashboard's content every few seconds, and marks it as stale while the node does not answer.
"use strict";

const INTERVAL_MS = 2500;
const TIMEOUT_MS = 8000;

/** The level, and the problems without their changing numbers. @type {(page: Document) => string | undefined} */
const verdictOf = (page) => page.querySelector(".verdict")?.textContent?.replace(/\b\d+\b/g, "");

/** @returns {Promise<void>} */
async function refresh() {
  try {
    if (document.hidden) return;
    const reply = await fetch(location.origin + location.pathname, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await reply.text(), "text/html");
    document.body.classList.toggle("stale", !reply.ok);
    document.title = page.title || document.title;
    // Replacing the content would drop text that the operator is copying.
    const isPaused = getSelection()?.type === "Range" && verdictOf(page) === verdictOf(document);
    document.body.classList.toggle("paused", isPaused);
    if (isPaused) return;

    for (const selector of ["main", "details table"]) {
      const part = page.querySelector(selector);
      if (part) document.querySelector(selector)?.replaceWith(part);
    }
  } catch {
    document.body.classList.add("stale");
  } finally {
    setTimeout(refresh, INTERVAL_MS);
  }
}

setTimeout(refresh, INTERVAL_MS);
