/** Knot DNS, and a recent Pebble that resolves through it, behind relay.ts. All run in the router's namespace. */
import { randomBytes } from "node:crypto";
import { mkdirSync, readlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { run, tryRun } from "../../../../scripts/lab/command.ts";
import { hostAddress, namespacePath, ROUTER_ADDRESS } from "../../../../scripts/lab/fabric.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { startPebble } from "../../../../scripts/lab/pebble.ts";
import { launch, makeControlGroup, untilReady } from "../../../../scripts/lab/processes.ts";
import { buildArtifact } from "../apps/images.ts";
import type { Fault } from "./relay.ts";

const RELAY_PORT = "14001";
const ZONE = `$TTL 1
@ SOA ns ops 1 60 60 600 1
@ NS ns
ns A ${ROUTER_ADDRESS}
* A ${hostAddress(1)}
`;

/** Knot serves the zone `test`, and accepts updates (RFC 2136) with this key. */
const knotConfig = (dir: string, secret: string) => `server:
  listen: ${ROUTER_ADDRESS}@53
  rundir: ${dir}
database:
  storage: ${dir}
key:
  - id: updater
    algorithm: hmac-sha256
    secret: ${secret}
acl:
  - id: update
    key: updater
    action: update
zone:
  - domain: test
    storage: ${dir}
    acl: update
`;

export async function startAcmeServers(lab: Lab) {
  const { path: root } = await buildArtifact("acme-sid");
  const loader = join(root, readlinkSync(join(root, "loader")));
  const program = (path: string) => [loader, "--library-path", dirname(loader), join(root, path)];
  const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
  const dir = join(lab.dir, "pebble");
  mkdirSync(dir, { recursive: true });
  const controlGroup = await makeControlGroup(`${lab.name}-lab/acme`);
  const start = async (name: string, command: string[], probe: string[]) => {
    const [pidPath, logPath] = [join(dir, `${name}.pid`), join(dir, `${name}.log`)];
    const id = await launch({ command: [...inRouter, ...command], pidPath, logPath, controlGroup });
    await untilReady(
      name,
      id,
      logPath,
      async () => (await tryRun([...inRouter, ...probe])).code === 0,
    );
  };

  const tsigSecret = randomBytes(32).toString("base64");
  writeFileSync(join(dir, "test.zone"), ZONE);
  writeFileSync(join(dir, "knot.conf"), knotConfig(dir, tsigSecret));
  const dig = [...program("usr/bin/kdig"), `@${ROUTER_ADDRESS}`, "+short", "+tcp"];
  // Knot writes knot.pid itself, in another format.
  await start(
    "dns-server",
    [...program("usr/sbin/knotd"), "-c", join(dir, "knot.conf")],
    [...dig, "ns.test"],
  );

  const bindingKey = randomBytes(32).toString("base64url");
  const pebble = await startPebble(lab, {
    command: program("usr/bin/pebble"),
    dnsServer: `${ROUTER_ADDRESS}:53`,
    bindingKeys: { ops: bindingKey },
  });
  const setFault = (fault: Fault) => writeFileSync(join(dir, "fault"), fault);
  setFault("none");
  const directoryUrl = `https://${ROUTER_ADDRESS}:${RELAY_PORT}/dir`;
  await start(
    "relay",
    [
      "env",
      "-i",
      process.execPath,
      join(import.meta.dir, "relay.ts"),
      dir,
      pebble.directoryUrl,
      RELAY_PORT,
    ],
    ["curl", "--fail", "--noproxy", "*", "--cacert", pebble.directoryCaPath, directoryUrl],
  );
  const challengeRecord = (domain: string) =>
    run([...inRouter, ...dig, `_acme-challenge.${domain}`, "TXT"]);
  return { ...pebble, directoryUrl, tsigSecret, bindingKey, setFault, challengeRecord };
}
