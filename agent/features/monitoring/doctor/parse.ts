/** Parsers for /proc files and command output. They skip malformed input instead of throwing. */
import { z } from "zod";
import { parseJson } from "../../../../core/parse-json.ts";
import type { DnsOutcome, PingOutcome } from "./facts.ts";

/** Extracts a chain's rules from `iptables -S` output, without the `-A CHAIN` prefix. */
export function parseRules(text: string, chain: string): string[] {
  const head = `-A ${chain} `;
  return text
    .split("\n")
    .flatMap((line) => (line.startsWith(head) ? [line.slice(head.length).trim()] : []));
}

/** Interprets the result of `ping -M do`. BusyBox ping lacks that option and counts as not installed. */
export function readPing(result: { code: number; stdout: string; stderr: string }): PingOutcome {
  if (result.code === 0) return "answered";
  const said = `${result.stdout}\n${result.stderr}`;
  if (/message too long|Frag needed|Packet too big/i.test(said)) return "too-big";
  if (result.code === 127 || /invalid option|unrecognized option|usage/i.test(said)) {
    return "no-tool";
  }
  if (/not permitted|Permission denied/i.test(said)) return "no-tool";
  return "silent";
}

/** Parses a /proc/sys file that contains one number. */
export function parseNumber(text: string): number | undefined {
  const match = /^\s*(-?\d+)\s*$/.exec(text);
  return match ? Number(match[1]) : undefined;
}

const asked: z.ZodType<DnsOutcome> = z.discriminatedUnion("type", [
  z.object({
    type: z.literal("answered"),
    code: z.enum(["NOERROR", "NXDOMAIN", "other"]),
    isAuthority: z.boolean(),
    ms: z.number(),
  }),
  z.object({ type: z.literal("silent") }),
]);

/** Parses the output of `shoal net ask`. */
export function parseDnsOutcome(text: string): DnsOutcome | undefined {
  return asked.safeParse(parseJson(text)).data;
}
