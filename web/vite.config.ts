// Builds the console and the public page, and proxies the API to a running node during development.

import { defineConfig } from "vite";
import { places } from "./src/map/places.plugin.ts";

const node = `http://${process.env.OVERLAY_ADDRESS ?? "127.0.0.1:60051"}`;

export default defineConfig({
  plugins: [places()],
  build: {
    rolldownOptions: { input: ["index.html", "public.html"] },
    // The content security policy forbids data: URLs.
    assetsInlineLimit: 0,
    license: { fileName: "assets/licenses.txt" },
    reportCompressedSize: false,
    // The chart library is the largest chunk, and it is loaded on demand.
    chunkSizeWarningLimit: 700,
  },
  server: {
    // The node rejects requests from other origins.
    proxy: { "/api": { target: node, changeOrigin: true, headers: { origin: node } } },
  },
});
