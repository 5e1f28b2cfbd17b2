/** Pings with the host's `ping` command. */
type CommandResult = { code: number; stdout: string; stderr: string };

export type PingOutcome = "answered" | "silent" | "too-big" | "no-tool";

/** The size of the IPv4 and ICMP headers in an echo request. */
const PING_HEADER_BYTES = 28;

/** Sends one ping of this size, headers included, with fragmentation disabled. */
export async function tryPing(
  run: (argv: string[]) => Promise<CommandResult>,
  address: string,
  sizeBytes: number,
  timeoutMs: number,
): Promise<PingOutcome> {
  const seconds = String(Math.max(1, Math.ceil(timeoutMs / 1_000)));
  const size = String(sizeBytes - PING_HEADER_BYTES);
  const options = ["-n", "-M", "do", "-c", "1", "-W", seconds, "-w", seconds, "-s", size];
  return readPing(await run(["ping", ...options, address]));
}

/** Interprets the result of `ping -M do`. BusyBox ping lacks that option and counts as not installed. */
export function readPing(result: CommandResult): PingOutcome {
  if (result.code === 0) return "answered";
  const said = `${result.stdout}\n${result.stderr}`;
  if (/message too long|Frag needed|Packet too big/i.test(said)) return "too-big";
  if (result.code === 127 || /invalid option|unrecognized option|usage/i.test(said)) {
    return "no-tool";
  }
  if (/not permitted|Permission denied/i.test(said)) return "no-tool";
  return "silent";
}
