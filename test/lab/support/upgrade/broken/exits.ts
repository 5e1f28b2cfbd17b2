/** A broken upgrade binary: it reports a version like shoal, but its agent exits immediately. */
if (process.argv.includes("--json")) {
  console.log(JSON.stringify({ version: "9.9.9", commit: "exits", level: 99 }));
} else process.exit(1);
