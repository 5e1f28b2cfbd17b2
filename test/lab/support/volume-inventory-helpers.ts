/** Helpers for the lab tests of the volume inventory. */
import type { Host } from "../../../scripts/lab/host.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { waitFor } from "./lab.ts";
import type { VolumeInfo, VolumeList } from "../../../agent/specs/volumes.ts";

/** Writes a random identity to the volume once, so that a new, empty volume is detected. */
const PROGRAM = `
trap 'exit 0' TERM
[ -e /data/identity ] || cat /proc/sys/kernel/random/uuid > /data/identity
while :; do sleep 1 & wait $!; done`;

export function createService(manager: Host, name: string, volume: string, ...flags: string[]) {
  const mount = ["--mount", `type=volume,source=${volume},target=/data`];
  const common = ["--detach", "--no-resolve-image", "--restart-delay", "100ms", "--name", name];
  // The lab has no registry, so a pull would only delay the start.
  common.push("--label=shoal.pull=never");
  const command = [IMAGE, "sh", "-c", PROGRAM];
  return manager.docker("service", "create", ...common, ...mount, ...flags, ...command);
}

/** Waits until a container of the service runs on the host, and returns the identity of its volume. */
export function identityOn(host: Host, service: string): Promise<string> {
  return waitFor(`service ${service} to run on ${host.name}`, async () => {
    const filter = `label=com.docker.swarm.service.name=${service}`;
    const id = await host.engine("ps", "--quiet", "--filter", filter);
    return id !== "" && (await host.engine("exec", id, "cat", "/data/identity"));
  });
}

export async function listVolumes(manager: Host, ...args: string[]): Promise<VolumeList> {
  return JSON.parse(await manager.run(["shoal", "volume", "ls", "--json", ...args])) as VolumeList;
}

/** Waits until the volume's only copy satisfies `check`. */
export function waitForCopy(
  manager: Host,
  name: string,
  check: (copy: VolumeInfo) => boolean = () => true,
): Promise<VolumeInfo> {
  return waitFor(`the record of volume ${name}`, async () => {
    const { Volumes } = await listVolumes(manager, name);
    const [copy, other] = Volumes;
    if (copy && !other && check(copy)) return copy;
    throw new Error(JSON.stringify(Volumes));
  });
}

export function nodeIdOf(host: Host): Promise<string> {
  return host.docker("info", "--format", "{{.Swarm.NodeID}}");
}

/** Runs a command that must fail, and returns its error message. */
export async function errorOf(host: Host, ...command: string[]): Promise<string> {
  const { code, stderr, stdout } = await host.tryRun(command);
  if (code === 0) throw new Error(`${command.join(" ")} succeeded: ${stdout}`);
  return stderr;
}
