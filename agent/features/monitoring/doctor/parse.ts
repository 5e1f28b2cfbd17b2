/** Parsers for /proc files and command output. They skip malformed input instead of throwing. */
import { z } from "zod";
import { parseJson } from "../../../../core/parse-json.ts";
import type { DnsOutcome } from "./facts.ts";

/** Extracts a chain's rules from `iptables -S` output, without the `-A CHAIN` prefix. */
export function parseRules(text: string, chain: string): string[] {
  const head = `-A ${chain} `;
  return text
    .split("\n")
    .flatMap((line) => (line.startsWith(head) ? [line.slice(head.length).trim()] : []));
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
