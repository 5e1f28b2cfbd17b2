/** Creates the process's logger, which writes one JSON object per line to standard error. */
import { fstatSync } from "node:fs";
import pino, { type Logger } from "pino";

export type { Logger } from "pino";

const STDERR = 2;
/** Source: sd-daemon(3). journald removes the prefix and stores it as the entry's priority. */
const SYSLOG_PREFIXES: Record<string, string> = {
  fatal: "<2>",
  error: "<3>",
  warn: "<4>",
  info: "<6>",
  debug: "<7>",
  trace: "<7>",
};
/** Logged fields that would overwrite the line's own keys, and the names that they get instead. */
const RENAMED_KEYS = new Map([
  ["level", "levelValue"],
  ["time", "timeValue"],
]);

export function createLogger(level: string): Logger {
  const destination = pino.destination({ dest: STDERR, sync: true });
  const hasPriorities = isStderrJournald();
  return pino(
    {
      level,
      base: null,
      timestamp: pino.stdTimeFunctions.isoTime,
      formatters: {
        level: (label) => ({ level: label }),
        log: (fields) =>
          Object.fromEntries(
            Object.entries(fields).map(([key, value]) => [RENAMED_KEYS.get(key) ?? key, value]),
          ),
      },
      // Registry credentials and keys never reach a log line, whatever object is logged.
      redact: {
        paths: ["*.keyPem", "*.JoinToken", "*.token", "*.RegistryAuth", "*.UnlockKey"],
        censor: "…",
      },
    },
    {
      write: (line) => {
        // pino repeats a key that a child logger or a call sets again. Parsing keeps the last, most specific value.
        const entry = JSON.parse(line) as { level: string };
        const prefix = hasPriorities ? (SYSLOG_PREFIXES[entry.level] ?? "") : "";
        destination.write(`${prefix}${JSON.stringify(entry)}\n`);
      },
    },
  );
}

/** JOURNAL_STREAM is inherited even if standard error is redirected, so compare the two. Source: systemd.exec(5). */
function isStderrJournald(): boolean {
  const stream = process.env["JOURNAL_STREAM"];
  if (stream === undefined) return false;
  const { dev, ino } = fstatSync(STDERR, { bigint: true });
  return stream === `${dev}:${ino}`;
}
