"""The page in which the web UI shows a plugin's panel.

A frame cannot send a token as a header. The UI therefore fetches the panel itself and posts the
HTML to this page, which contains no data. `srcdoc` would not do: it inherits the UI's policy, which
forbids the panel's styles.
"""

from registry.features.console.panel_page import FRAME_POLICY, hash_of

#: Shows the posted HTML, and reports clicks on links to the UI.
_SCRIPT = """
addEventListener("message", ({ source, data }) => {
  if (source !== parent) return;
  const panel = new DOMParser().parseFromString(data, "text/html");
  panel.querySelectorAll("meta[http-equiv]").forEach((each) => each.remove());
  document.documentElement.replaceWith(panel.documentElement);
});
addEventListener("click", (event) => {
  const link = event.target.closest("[href]")?.getAttribute("href");
  if (link === undefined || link.startsWith("#")) return;
  event.preventDefault();
  parent.postMessage(link, "*");
});
"""

PAGE = f'<!doctype html><meta name="color-scheme" content="light dark"><script>{_SCRIPT}</script>'

#: The Content-Security-Policy of a panel, plus permission to run `_SCRIPT`. The sandbox still
#: isolates the frame from the API's origin.
POLICY = FRAME_POLICY.replace(
    "sandbox;", f"sandbox allow-scripts; script-src 'sha256-{hash_of(_SCRIPT)}';"
)
