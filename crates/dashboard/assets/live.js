// Refreshes the page in place. Every page and action also works without JavaScript.

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 15000;

// What a refresh loads. Unlike the address in the browser's history, it has the result of the action that has led here.
let search = location.search;

/**
 * Keeps the result of an action from being shown again when the operator returns to this page.
 * @returns {void}
 */
function showResultOnce() {
  const withoutResult = search.replace(/[?&]done=\w+&changed=\d+&of=\d+.*/, "");
  if (withoutResult === search) return;
  history.replaceState(null, "", withoutResult || location.pathname);
  // The browser may keep the page itself.
  addEventListener("pagehide", () => {
    search = withoutResult;
    document.querySelector("main > [role=status]")?.remove();
  });
}

/**
 * Updates `current` to match `next`. Nodes are reused, which preserves focus and text selection.
 * @param {ChildNode} current
 * @param {ChildNode} next
 * @returns {void}
 */
function patch(current, next) {
  if (current.isEqualNode(next)) return;
  if (!(current instanceof Element && next instanceof Element) || current.tagName !== next.tagName) {
    current.replaceWith(next);
    return;
  }
  for (const name of current.getAttributeNames()) {
    if (!next.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  const before = [...current.childNodes];
  const after = [...next.childNodes];
  for (const [index, child] of after.entries()) {
    const existing = before[index];
    if (existing) patch(existing, child);
    else current.append(child);
  }
  for (const child of before.slice(after.length)) child.remove();
}

/**
 * Runs `update`. Rows are patched by position, so a focused link can become that of another row. The focus then follows
 * its target, or is dropped if that is gone.
 * @param {() => void} update
 * @returns {void}
 */
function keepingFocus(update) {
  const focused = document.activeElement;
  if (!(focused instanceof HTMLAnchorElement)) return update();
  const { href, className } = focused;
  update();
  if (focused.isConnected && focused.href === href) return;
  focused.blur();
  const links = document.querySelector("main")?.querySelectorAll("a") ?? [];
  [...links].find((link) => link.href === href && link.className === className)?.focus({ preventScroll: true });
}

/**
 * Loads the page again. A database outage is a page like any other, and replaces the figures.
 * @returns {Promise<boolean>} Whether the dashboard responded.
 */
async function refresh() {
  // `fetch` rejects a URL that contains credentials, which `location.href` may.
  const url = location.origin + location.pathname + search;
  const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  // After an outage, a page that is not live returns. A confirmation must never change while it is read.
  if (page.getElementById("content") && !page.getElementById("live")) {
    location.reload();
    return true;
  }
  for (const id of ["tabs", "content"]) {
    const current = document.getElementById(id);
    const next = page.getElementById(id);
    if (!current || !next) return false;
    keepingFocus(() => patch(current, next));
  }
  document.title = page.title;
  return true;
}

/**
 * Refreshes while the tab is visible and `toggle` is pressed.
 * @param {HTMLElement} toggle
 * @param {HTMLElement} warning Shown while the figures are stale.
 * @returns {Promise<never>}
 */
async function poll(toggle, warning) {
  let live = true;
  toggle.hidden = false;
  toggle.addEventListener("click", () => {
    live = !live;
    toggle.setAttribute("aria-pressed", String(live));
  });
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
    if (live && !document.hidden) warning.hidden = await refresh().catch(() => false);
  }
}

showResultOnce();

const button = document.getElementById("live");
const offline = document.getElementById("offline");
if (button && offline) void poll(button, offline);

// The second click of a double click could reach another replica, which does not know the result of the first.
document.querySelector("form[method=post] button")?.addEventListener("click", (event) => {
  if (event instanceof MouseEvent && event.detail > 1) event.preventDefault();
});

// On a narrow screen the tabs scroll, and the current one may be out of view.
document.querySelector("#tabs [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
