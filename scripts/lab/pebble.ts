/**
 * An ACME CA for a lab: Debian's Pebble and its test DNS server, in the router's network namespace. Pebble validates
 * HTTP-01 challenges for real, on port 80 of the address that the DNS server returns. Both use the lab's cgroup and
 * directory, so they are removed with the lab.
 */
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createRootCa, issueApiCertificate } from "../../net/pki/issue.ts";
import { run, tryRun } from "./command.ts";
import { hostAddress, namespacePath, ROUTER_ADDRESS } from "./fabric.ts";
import type { Lab } from "./lab.ts";
import { end, launch, makeControlGroup, readProcessId, untilReady } from "./processes.ts";

export type PebbleOptions = {
  /** The address of every hostname that has no record from `setAddresses`. @default the first host's */
  defaultAddress?: string;
  /** The lifetime of issued certificates. @default 90 days */
  lifetimeSeconds?: number;
  /** Starts another release of Pebble. */
  command?: readonly string[];
  /** The address and port of a DNS server to use instead of Pebble's own. */
  dnsServer?: string;
  /** HMAC keys by their IDs. With these, Pebble requires external account binding. */
  bindingKeys?: Record<string, string>;
};

export type Pebble = {
  /** The value for `--acme-directory`. */
  directoryUrl: string;
  /** The file for `--acme-ca`: the root of the directory's own TLS certificate. */
  directoryCaPath: string;
  /** The file for `curl --cacert`: the root of the certificates that Pebble issues. */
  rootPath: string;
  /** Replaces a hostname's A records. Pebble connects to the first address. */
  setAddresses(host: string, addresses: readonly string[]): Promise<void>;
  /** Makes DNS queries for a hostname fail with SERVFAIL, or succeed again. */
  setDnsFailure(host: string, isFailing: boolean): Promise<void>;
  /** Asks for the immediate renewal of a certificate. Needs Pebble 2.8. */
  requestRenewal(certificatePem: string): Promise<void>;
  /** The number of orders that have named a predecessor. */
  replacementCount(): number;
  orderCount(): number;
  issuedCount(): number;
  validationCount(): number;
  /** Drops Pebble's connections to port 80, or stops doing so. A validation may fail after 10 seconds. */
  holdValidations(isHeld: boolean): Promise<void>;
  stop(): Promise<void>;
};

const DIRECTORY_PORT = 14_000;
const MANAGEMENT = "127.0.0.1:15000";
const DNS = "127.0.0.1:8053";
const DNS_MANAGEMENT = "127.0.0.1:8055";

/** Starts the CA. A lab can have only one. */
export async function startPebble(
  lab: Pick<Lab, "name" | "dir">,
  options: PebbleOptions = {},
): Promise<Pebble> {
  const { defaultAddress = hostAddress(1), lifetimeSeconds = 90 * 86_400 } = options;
  const { command = ["pebble"], dnsServer = DNS, bindingKeys } = options;
  const dir = join(lab.dir, "pebble");
  mkdirSync(dir, { recursive: true });
  const place = (name: string, text: string) => {
    writeFileSync(join(dir, name), text);
    return join(dir, name);
  };
  const ca = await createRootCa({ nowMs: Date.now() });
  const server = await issueApiCertificate({
    ca,
    kind: "server",
    names: [ROUTER_ADDRESS, "127.0.0.1"],
    lifetimeMs: 86_400_000,
    nowMs: Date.now(),
  });
  const directoryCaPath = place("directory-ca.pem", ca.certificatePem);
  const pebble = {
    listenAddress: `${ROUTER_ADDRESS}:${DIRECTORY_PORT}`,
    managementListenAddress: MANAGEMENT,
    certificate: place("tls.pem", server.certificatePem),
    privateKey: place("tls.key", server.keyPem),
    httpPort: 80,
    tlsPort: 443,
    certificateValidityPeriod: lifetimeSeconds,
    ...(bindingKeys && {
      externalAccountBindingRequired: true,
      externalAccountMACKeys: bindingKeys,
    }),
  };

  const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
  const curl = [
    ...inRouter,
    "curl",
    "-sS",
    "--noproxy",
    "*",
    "-m",
    "10",
    "--cacert",
    directoryCaPath,
  ];
  const controlGroup = await makeControlGroup(`${lab.name}-lab/pebble`);
  const pidPath = (name: string) => join(dir, `${name}.pid`);
  const start = async (name: string, command: string[], probeUrl: string) => {
    const logPath = join(dir, `${name}.log`);
    const id = await launch({
      command: [...inRouter, ...command],
      pidPath: pidPath(name),
      logPath,
      controlGroup,
    });
    await untilReady(name, id, logPath, async () => (await tryRun([...curl, probeUrl])).code === 0);
  };
  const dnsFlags = { dns01: DNS, management: DNS_MANAGEMENT, defaultIPv4: defaultAddress };
  const disabled = ["defaultIPv6", "http01", "https01", "tlsalpn01"];
  await start(
    "dns",
    [
      "pebble-challtestsrv",
      ...Object.entries(dnsFlags).map(([flag, value]) => `-${flag}=${value}`),
      ...disabled.map((flag) => `-${flag}=`),
    ],
    `http://${DNS_MANAGEMENT}/`,
  );
  const directoryUrl = `https://${pebble.listenAddress}/dir`;
  const config = place("pebble.json", JSON.stringify({ pebble }));
  // By default, Pebble sleeps before a validation and reuses half of the authorizations at random.
  const settings = ["PEBBLE_VA_NOSLEEP=1", "PEBBLE_AUTHZREUSE=0"];
  await start(
    "pebble",
    ["env", ...settings, ...command, "-config", config, "-dnsserver", dnsServer],
    directoryUrl,
  );
  const rootPath = join(dir, "root.pem");
  await run([
    ...curl,
    "--fail",
    "--retry",
    "3",
    "--retry-connrefused",
    "-o",
    rootPath,
    `https://${MANAGEMENT}/roots/0`,
  ]);

  const manageDns = async (action: string, body: object) => {
    await run([
      ...curl,
      "--fail",
      "-d",
      JSON.stringify(body),
      `http://${DNS_MANAGEMENT}/${action}`,
    ]);
  };
  const countInLog = (text: string) =>
    readFileSync(join(dir, "pebble.log"), "utf8").split(text).length - 1;
  return {
    directoryUrl,
    directoryCaPath,
    rootPath,
    setAddresses: async (host, addresses) => {
      await manageDns("clear-a", { host });
      await manageDns("add-a", { host, addresses });
    },
    setDnsFailure: (host, isFailing) =>
      manageDns(isFailing ? "set-servfail" : "clear-servfail", { host }),
    requestRenewal: async (Certificate) => {
      const suggestedWindow = { start: "2020-01-01T00:00:00Z", end: "2020-01-02T00:00:00Z" };
      const body = JSON.stringify({
        Certificate,
        ARIResponse: JSON.stringify({ suggestedWindow }),
      });
      await run([...curl, "--fail", "-d", body, `https://${MANAGEMENT}/set-renewal-info/`]);
    },
    replacementCount: () => countInLog("is a replacement of"),
    orderCount: () => countInLog("Added order "),
    issuedCount: () => countInLog("Issued certificate serial "),
    validationCount: () => countInLog("Pulled a task from the Tasks queue"),
    holdValidations: async (isHeld) => {
      await run([
        ...inRouter,
        "iptables",
        isHeld ? "-A" : "-D",
        ..."OUTPUT -p tcp --dport 80 -j DROP".split(" "),
      ]);
    },
    stop: async () => {
      await Promise.all(["pebble", "dns"].map((name) => end(readProcessId(pidPath(name)), 5_000)));
    },
  };
}
