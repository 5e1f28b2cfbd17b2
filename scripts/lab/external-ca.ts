/**
 * An external CA for a lab: Debian's cfssl with its own root, in the router's network namespace. It signs for clients
 * that present a certificate from one of the trusted roots. It uses the lab's cgroup and directory, so it is removed
 * with the lab.
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import {
  type CertificateAuthority,
  createKeyAndCsr,
  createRootCa,
  issueCertificate,
} from "../../net/pki/issue.ts";
import { namespacePath, ROUTER_ADDRESS } from "./fabric.ts";
import type { Lab } from "./lab.ts";
import { end, launch, makeControlGroup, readProcessId, untilReady } from "./processes.ts";

export type ExternalCa = {
  /** The URL of the signing endpoint. */
  url: string;
  /** The CA's root certificate, issued a month ago, and its key. `rootPath` is the certificate's file. */
  root: CertificateAuthority;
  rootPath: string;
  start(trustedPem: string): Promise<void>;
  stop(): Promise<void>;
};

const PORT = 8888;
const ROOT_AGE_MS = 30 * 86_400_000;
const LIFETIME = "24h";

/** Prepares the CA without starting it. A lab can have only one. */
export async function makeExternalCa(lab: Pick<Lab, "name" | "dir">): Promise<ExternalCa> {
  const dir = join(lab.dir, "external-ca");
  mkdirSync(dir, { recursive: true });
  const place = (name: string, text: string) => {
    writeFileSync(join(dir, name), text, { mode: 0o600 });
    return join(dir, name);
  };
  const root = await createRootCa({ nowMs: Date.now() - ROOT_AGE_MS });
  const server = await createKeyAndCsr();
  const certificatePem = await issueCertificate({
    ca: root,
    csrPem: server.csrPem,
    nodeId: "external-ca",
    role: "worker",
    clusterId: "none",
    lifetimeMs: 86_400_000,
    nowMs: Date.now(),
    sans: [ROUTER_ADDRESS],
  });
  const rootPath = place("root.pem", root.certificatePem);
  const files = {
    ca: rootPath,
    "ca-key": place("root.key", root.keyPem),
    "tls-cert": place("tls.pem", certificatePem),
    "tls-key": place("tls.key", server.keyPem),
  };
  const pidPath = join(dir, "cfssl.pid");
  const made: ExternalCa = {
    url: `https://${ROUTER_ADDRESS}:${PORT}/api/v1/cfssl/sign`,
    root,
    rootPath,
    start: async (trustedPem) => {
      const usages = ["signing", "key encipherment", "server auth", "client auth"];
      const policy = { signing: { default: { expiry: LIFETIME, usages } } };
      const flags = {
        ...files,
        address: ROUTER_ADDRESS,
        port: String(PORT),
        config: place("policy.json", JSON.stringify(policy)),
        "mutual-tls-ca": place("clients.pem", trustedPem),
      };
      const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
      const id = await launch({
        command: [
          ...inRouter,
          "cfssl",
          "serve",
          ...Object.entries(flags).flatMap(([name, value]) => [`-${name}`, value]),
        ],
        pidPath,
        logPath: join(dir, "cfssl.log"),
        controlGroup: await makeControlGroup(`${lab.name}-lab/external-ca`),
      });
      const probe = ["bash", "-c", `exec 3<>/dev/tcp/${ROUTER_ADDRESS}/${PORT}`];
      await untilReady(
        "the external CA",
        id,
        join(dir, "cfssl.log"),
        () => Bun.spawnSync([...inRouter, ...probe]).exitCode === 0,
      );
    },
    stop: () => end(readProcessId(pidPath), 5_000),
  };
  return made;
}
