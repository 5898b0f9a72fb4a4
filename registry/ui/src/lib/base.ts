/** Where the browser finds the UI and the API. A reverse proxy may put a prefix before both. */

const element = document.querySelector("base")!;

/** The path of the UI, with a final slash. */
export const base = new URL(document.baseURI).pathname;

// The agent may send a relative base, which must not move with the address of the page.
element.href = base;

/** The path of the UI as the agent knows it. */
const ownPath = element.dataset["path"] ?? base;

/** What precedes every path of the agent: "" without a proxy. */
export const prefix = base.endsWith(ownPath) ? base.slice(0, -ownPath.length) : "";
