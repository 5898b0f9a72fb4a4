import { svelte } from "@sveltejs/vite-plugin-svelte";
import { defineConfig, type Plugin } from "vite";

/** Where `npm run dev` finds an agent: the variable that commands use, too. */
const address = process.env["REGISTRY_HTTP_ADDR"] || "127.0.0.1:8500";
const agent = address.includes("://") ? address : `http://${address}`;

/** The Content-Security-Policy forbids `style` attributes in HTML text; a class does the same. */
const noInlineStyles: Plugin = {
  name: "no-inline-styles",
  enforce: "pre",
  transform: (code, id) =>
    id.includes("/bits-ui/") && code.includes('style="display: contents;"')
      ? code.replaceAll('style="display: contents;"', 'class="contents"')
      : null,
};

export default defineConfig({
  plugins: [noInlineStyles, svelte()],
  // Addresses are relative to <base>, which the agent sets to the path of the UI.
  base: "./",
  build: {
    outDir: "built",
    emptyOutDir: true,
    target: "es2022",
    assetsInlineLimit: 0, // the Content-Security-Policy allows no data: fonts
    modulePreload: { polyfill: false },
    rolldownOptions: {
      output: {
        // What several pages use is one file. As 25 small files it delays a page's first rows.
        codeSplitting: {
          groups: [
            { name: "frame", tags: ["$initial"] },
            { name: "shared", test: /[\\/]ui[\\/]src[\\/]/, minShareCount: 2 },
          ],
        },
      },
    },
  },
  server: { proxy: { "/v1": agent, "/ui/panels": agent } },
});
