/** A broken upgrade binary: it reports a version like shoal, but its agent hangs forever and ignores SIGTERM. */
if (process.argv.includes("--json")) {
  console.log(JSON.stringify({ version: "9.9.9", commit: "hangs", level: 99 }));
} else {
  process.on("SIGTERM", () => undefined);
  setInterval(() => undefined, 1_000);
}
