/**
 * Streams kernel link and routing rule events from a long-lived `ip -o monitor`. The events only make repairs faster:
 * the periodic drift check finds the same changes without them.
 */
import {
  isBridgeName,
  isMeshDevice,
  NAT_TUNNEL_DEVICE,
  RULE_FIRST_PRIORITY,
} from "../plan/names.ts";

export type LinkEvent =
  /** A port on one of shoal's bridges was added or changed. */
  | { type: "port" }
  /** One of shoal's bridges or VXLAN devices was added, changed or removed. */
  | { type: "device"; name: string }
  /** Other software added or removed a policy routing rule that comes before shoal's. */
  | { type: "rule" };

export type LinkMonitor = { stop(): void };

/**
 * A shell command that runs `ip monitor` until standard input closes, so that a killed agent leaves no process behind.
 * The shell closes its own copy of standard output, so the agent sees end of file when `ip` exits.
 */
const MONITOR = "ip -o monitor link rule </dev/null & exec >/dev/null; read -r _; kill $!";
const RESTART_DELAY_MS = 1_000;
/** Far longer than any real line. A longer unterminated line is discarded. */
const LINE_BYTES_MAX = 65_536;

/** Parses a line of `ip -o monitor link rule`. Returns undefined for events that do not affect shoal. */
export function parseLinkEvent(line: string): LinkEvent | undefined {
  // Shoal's own rules in that range are jumps, so they cause no event.
  const priority =
    /^(?:\[[^\]]*\])?(?:Deleted )?(\d+):\t.* (?:lookup |prohibit|blackhole|unreachable)/.exec(
      line,
    )?.[1];
  if (priority !== undefined)
    return Number(priority) < RULE_FIRST_PRIORITY ? { type: "rule" } : undefined;
  const master = / master (\S+)/.exec(line)?.[1];
  if (master !== undefined && isBridgeName(master)) return { type: "port" };
  const name = /^(?:\[[^\]]*\])?(?:Deleted )?\d+: ([^:@\s]+)/.exec(line)?.[1];
  if (
    name !== undefined &&
    (isBridgeName(name) || isMeshDevice(name) || name === NAT_TUNNEL_DEVICE)
  ) {
    return { type: "device", name };
  }
  return undefined;
}

/**
 * Reports link events until stopped, and restarts the monitor a second after it exits. `prefix` is prepended to the
 * command, to enter another network namespace.
 */
export function startLinkMonitor(
  prefix: string[],
  onEvent: (event: LinkEvent) => void,
): LinkMonitor {
  const state = { isStopped: false };
  let child: Bun.Subprocess<"pipe", "pipe", "ignore"> | undefined;
  const end = () => void child?.stdin.end();
  const follow = async () => {
    child = Bun.spawn([...prefix, "sh", "-c", MONITOR], {
      stdin: "pipe",
      stdout: "pipe",
      stderr: "ignore",
    });
    const decoder = new TextDecoder();
    let rest = "";
    for await (const bytes of child.stdout) {
      rest += decoder.decode(bytes, { stream: true });
      const lines = rest.split("\n");
      rest = lines.pop() ?? "";
      if (rest.length > LINE_BYTES_MAX) rest = "";
      for (const line of lines) {
        const event = parseLinkEvent(line);
        if (event && !state.isStopped) onEvent(event);
      }
    }
  };
  const keepFollowing = async () => {
    while (!state.isStopped) {
      try {
        await follow();
      } catch {
        // The monitor failed to start or its pipe broke. Until it is restarted, the periodic drift check detects link
        // changes.
      }
      end();
      if (!state.isStopped) await Bun.sleep(RESTART_DELAY_MS);
    }
  };
  void keepFollowing();
  return {
    stop: () => {
      state.isStopped = true;
      end();
    },
  };
}
