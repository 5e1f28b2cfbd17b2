/** Collects the facts about a host from which the plan is made. */
import { z } from "zod";
import { isIpv4 } from "../../../core/ipv4.ts";
import { parseJson } from "../../../core/parse-json.ts";
import installer from "../../../scripts/install.sh" with { type: "text" };
import { isHostInterface } from "../../platform/host/address.ts";
import inspectScript from "./inspect.sh" with { type: "text" };
import { factLines, type Login, runScript } from "./remote.ts";

/** The part of `shoal status` that describes the node. */
export const statusSchema = z.object({
  version: z.string(),
  node: z.object({
    state: z.string(),
    isManager: z.boolean(),
    error: z.string().optional(),
    nodeId: z.string().optional(),
    clusterId: z.string().optional(),
    nodeAddr: z.string().optional(),
  }),
});
export type NodeStatus = z.output<typeof statusSchema>["node"];

export type Architecture = "amd64" | "arm64";
const ARCHITECTURES = new Map<string, Architecture>([
  ["x86_64", "amd64"],
  ["aarch64", "arm64"],
]);

export type Facts = {
  hostname: string;
  /** Undefined if shoal does not support it. */
  architecture: Architecture | undefined;
  hasSystemd: boolean;
  hasDockerGroup: boolean;
  addresses: { device: string; address: string }[];
  /** The listening TCP sockets. */
  listeners: { port: number; process: string | undefined }[];
  installed: { version: string; commit: string | undefined } | undefined;
  hasDebianPackage: boolean;
  /** True if the host has the state of a cluster node, even if its agent is stopped. */
  hasNodeState: boolean;
  /** Undefined if no agent is running. */
  node: NodeStatus | undefined;
  /** The requirements that `install.sh --check` found missing, each with its remedy. */
  missing: string[];
  notes: string[];
};

export type Host = Login & { facts: Facts };

export const installerFlags = (isBesideSwarm: boolean) => (isBesideSwarm ? ["--beside-swarm"] : []);

/** @throws {ClusterError} if the script fails. */
export async function inspectHost(login: Login, isBesideSwarm: boolean): Promise<Host> {
  const args = [installer, ...installerFlags(isBesideSwarm)];
  return { ...login, facts: parseFacts(await runScript(login.root, inspectScript, args)) };
}

/** Parses the output of inspect.sh. */
export function parseFacts(output: string): Facts {
  const lines = (name: string) => factLines(output, name);
  const check = lines("check");
  const marked = (mark: RegExp) =>
    check.filter((it) => mark.test(it)).map((it) => it.replace(mark, ""));
  const missing = marked(/^ +MISSING +/);
  if (missing.length === 0 && check.at(-1) !== "exit 0")
    missing.push(`a successful "install.sh --check": ${check.slice(-2).join("; ")}`);
  const [, version, commit] = /^(\S+)(?: \((.*)\))?/.exec(lines("version")[0] ?? "") ?? [];
  return {
    hostname: lines("hostname")[0] ?? "",
    architecture: ARCHITECTURES.get(lines("machine")[0] ?? ""),
    hasSystemd: lines("systemd").length > 0,
    hasDockerGroup: lines("docker-group").length > 0,
    addresses: lines("address").flatMap((line) => {
      const [, device = "", address = ""] = /^\d+: (\S+) +inet ([\d.]+)/.exec(line) ?? [];
      return isIpv4(address) && isHostInterface(device) ? [{ device, address }] : [];
    }),
    listeners: lines("listener").map((line) => ({
      port: Number(line.trim().split(/\s+/)[3]?.split(":").at(-1)),
      process: /users:\(\("([^"]*)"/.exec(line)?.[1],
    })),
    installed: version === undefined ? undefined : { version, commit },
    hasDebianPackage: lines("package").length > 0,
    hasNodeState: lines("member").length > 0,
    node: statusSchema.safeParse(parseJson(lines("status").join("\n"))).data?.node,
    missing,
    notes: marked(/^ +note +/),
  };
}
