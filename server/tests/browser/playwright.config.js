// Used by dev/scripts/browser.sh.
import { defineConfig } from "@playwright/test";

export default defineConfig({
  testMatch: "**/*.spec.js",
  outputDir: "../../../test-results",
  // Each worker starts a cluster and a browser, and keeps one core busy.
  workers: 2,
  forbidOnly: Boolean(process.env.CI),
  // These only detect hangs.
  timeout: 180_000,
  expect: { timeout: 60_000 },
  reporter: [["list"], ["./support/count-reporter.js"]],
  use: {
    actionTimeout: 60_000,
    screenshot: "only-on-failure",
    launchOptions: { executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic"] },
  },
});
