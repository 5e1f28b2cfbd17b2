/** The steps from three Docker hosts to an application on HTTPS. scripts/journey.ts and its lab test share them. */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { CommandError, waitFor } from "../lab/command.ts";
import { IMAGE } from "../lab/image.ts";
import { type Pebble, startPebble } from "../lab/pebble.ts";
import { PROXY_IMAGE, proxyRootTar } from "../lab/proxy-image.ts";
import type { SystemdHost } from "../lab/systemd-host.ts";
import type { SystemdLab } from "../lab/systemd-lab.ts";
import { createWorkstation, type Workstation } from "../lab/workstation.ts";
import { release } from "../release.ts";

export const HOSTNAME = "shop.example.com";
const REPLICAS = 3;

export type Scene = {
  lab: SystemdLab;
  workstation: Workstation;
  pebble: Pebble;
  releaseDir: string;
};

/** Returns the path of this machine's release archive. Without `binary`, the source is compiled. */
export async function buildArchive(lab: SystemdLab, binary?: string): Promise<string> {
  const only = [process.arch === "x64" ? "linux-amd64" : "linux-arm64"];
  const [archive = ""] = await release({ out: join(lab.dir, "release"), only, binary });
  return archive;
}

/** Sets up everything that a user already has: SSH access, a CA on the Internet, and an image in a registry. */
export async function prepareScene(lab: SystemdLab, archive: string): Promise<Scene> {
  const proxyRoot = Bun.file(await proxyRootTar());
  const [workstation, pebble] = await Promise.all([
    createWorkstation(lab, archive),
    startPebble(lab),
    ...lab.hosts.map((host) =>
      host.run(["docker", "import", "-", PROXY_IMAGE], { stdin: proxyRoot }),
    ),
  ]);
  return { lab, workstation, pebble, releaseDir: join(archive, "..") };
}

/** Returns the arguments of the first command. The lab's CA and image replace the public ones. */
export function createArguments(
  { pebble }: Scene,
  hosts = ["root@h1", "root@h2", "root@h3"],
): string[] {
  const acme = ["--acme-directory", pebble.directoryUrl, "--acme-ca", pebble.directoryCaPath];
  return [
    "cluster",
    "create",
    ...hosts,
    "--acme-email",
    "ops@example.com",
    ...acme,
    "--ingress-image",
    PROXY_IMAGE,
  ];
}

/** Runs shoal on the workstation and returns its output. @throws {CommandError} */
export async function runShoal(
  { workstation }: Scene,
  args: string[],
  cwd = workstation.home,
): Promise<string> {
  const result = await workstation.shoal(args, { cwd });
  if (result.code !== 0) throw new CommandError(["shoal", ...args], result);
  return result.stderr + result.stdout;
}

/** Writes a Compose project that is built from source, and runs the second command in its directory. */
export function deploy(scene: Scene): Promise<string> {
  const dir = join(scene.workstation.home, "shop");
  mkdirSync(dir, { recursive: true });
  writeFileSync(join(dir, "Dockerfile"), `FROM ${IMAGE}\nENV LAB_VERSION=journey\n`);
  const compose = `services:
  web:
    build: .
    deploy:
      replicas: ${REPLICAS}
      labels:
        shoal.ingress.host: ${HOSTNAME}
        shoal.ingress.port: "80"
`;
  writeFileSync(join(dir, "compose.yaml"), compose);
  // There is no terminal on which to confirm the plan.
  return runShoal(scene, ["deploy", "--yes"], dir);
}

/**
 * Waits until every replica has responded over HTTPS through the host, and checks the redirect from HTTP. curl trusts
 * only Pebble's root.
 */
export async function verifyHttps(
  { lab, pebble }: Scene,
  { name, address }: SystemdHost,
): Promise<void> {
  const flags = ["--noproxy", "*", "--connect-to", `::${address}:`];
  const trust = ["--cacert", pebble.rootPath, "--capath", "/nonexistent"];
  const containers = new Set<string>();
  await waitFor(`responses from ${REPLICAS} tasks over HTTPS through ${name}`, async () => {
    const body = await lab.client.curl(`https://${HOSTNAME}/`, ...flags, ...trust);
    const container = /^(\S+) .* version=journey$/.exec(body)?.[1];
    if (container === undefined) throw new Error(`Unexpected response: ${body}`);
    return containers.add(container).size === REPLICAS;
  });
  const redirect = await lab.client.curl(
    `http://${HOSTNAME}/`,
    ...flags,
    "-o",
    "/dev/null",
    "-w",
    "%{redirect_url}",
  );
  if (redirect !== `https://${HOSTNAME}/`)
    throw new Error(`HTTP through ${name} redirects to "${redirect}"`);
}

/** @throws {Error} unless the CA has received exactly one order and issued one certificate. */
export function verifyOneOrder({ pebble }: Scene): void {
  const [orders, issued] = [pebble.orderCount(), pebble.issuedCount()];
  if (orders !== 1 || issued !== 1)
    throw new Error(`Expected one certificate, but ${orders} were ordered and ${issued} issued`);
}
