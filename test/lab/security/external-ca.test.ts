/** Node certificates signed by an external CA, using Debian's cfssl. The tests build on each other. */
import "reflect-metadata";
import { readFileSync, writeFileSync } from "node:fs";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { beforeAll, expect, test } from "bun:test";
import { type ExternalCa, makeExternalCa } from "../../../scripts/lab/external-ca.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;

type Status = {
  node: { error?: string; certificate: { notAfterMs: number; failure?: string } };
};

describeLab("an external CA", { hosts: 3, agents: true, tools: ["cfssl"] }, (made) => {
  let lab: Lab;
  let ca: ExternalCa;
  let oldRoot = "";
  const docker = (line: string, ...more: string[]) =>
    lab.host(1).docker(...line.split(" "), ...more);
  const join = async (host: number, role: "worker" | "manager") => {
    const token = await docker(`swarm join-token -q ${role}`);
    await lab.host(host).docker("swarm", "join", "--token", token, `${lab.host(1).address}:2377`);
  };
  const pkiPath = (host: number, file: string) =>
    `/proc/${lab.host(host).pid("holder")}/root/var/lib/shoal/pki/${file}`;
  const certificateOf = (host: number) =>
    new X509Certificate(readFileSync(pkiPath(host, "node.pem")));
  const isOfExternal = (host: number) => {
    const root = new X509Certificate(ca.root.certificatePem);
    return certificateOf(host).verify(root.publicKey);
  };
  const callOf = async <T>(host: number, path: string): Promise<T> => {
    const socket = ["curl", "-sS", "--unix-socket", "/run/shoal/docker.sock"];
    return JSON.parse(await lab.host(host).run([...socket, `http://shoal${path}`])) as T;
  };
  const statusOf = (host: number) => callOf<Status>(host, "/shoal/v1/status");
  const stateOf = (host: number) =>
    docker(`node inspect --format {{.Status.State}} ${lab.host(host).name}`);
  /**
   * Replaces a host's certificate with one that was issued `ageMs` ago and is valid for a day. The agent must be
   * stopped.
   */
  const age = async (host: number, ageMs: number) => {
    const x509 = await import("@peculiar/x509");
    const now = new x509.X509Certificate(readFileSync(pkiPath(host, "node.pem"), "utf8"));
    const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
    const caKey = createPrivateKey(ca.root.keyPem).export({ type: "pkcs8", format: "der" });
    const notBefore = new Date(Date.now() - ageMs);
    const aged = await x509.X509CertificateGenerator.create({
      serialNumber: now.serialNumber,
      subject: now.subjectName,
      issuer: now.issuerName,
      publicKey: now.publicKey,
      extensions: now.extensions,
      notBefore,
      notAfter: new Date(notBefore.getTime() + DAY_MS),
      signingAlgorithm: algorithm,
      signingKey: await crypto.subtle.importKey("pkcs8", caKey, algorithm, false, ["sign"]),
    });
    writeFileSync(pkiPath(host, "node.pem"), `${aged.toString("pem")}\n`);
  };
  /**
   * Restarts the agent so that it presents its current certificate. The cluster records the last certificate that a
   * node presented, and does not renew an expired one that is older.
   */
  const show = async (host: number) => {
    await lab.host(host).killAgent("SIGTERM");
    const before = lab.host(host).agentLog().length;
    await lab.host(host).startAgent();
    await waitFor(`the session of host ${host}`, () =>
      lab.host(host).agentLog().slice(before).includes('"state":"connected"'),
    );
  };
  const restartWith = async (host: number, ageMs: number) => {
    await show(host);
    await lab.host(host).killAgent("SIGTERM");
    await age(host, ageMs);
    await lab.host(host).startAgent();
  };
  const isGood = async (host: number) => {
    const { certificate } = (await statusOf(host)).node;
    return certificate.failure === undefined && certificate.notAfterMs > Date.now() + 2 * HOUR_MS;
  };
  const rotate = () =>
    lab.host(1).tryRun(
      [
        ["docker", "swarm", "ca", "--rotate", "--quiet", "--ca-cert", ca.rootPath],
        ["--external-ca", `protocol=cfssl,url=https://127.0.0.1:1/sign`],
        ["--external-ca", `protocol=cfssl,url=${ca.url}`],
      ].flat(),
    );

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "manager");
    const web = "--name web --replicas 2 --publish 8080:80 lab:latest";
    await docker(`service create --update-monitor 100ms ${web}`);
    oldRoot = await docker("swarm ca");
    ca = await makeExternalCa(lab);
  });

  test("rotation to an unreachable external CA is rejected with the reason", async () => {
    const refused = await rotate();
    expect(refused.stderr).toContain(
      "there must be at least one valid, reachable external CA corresponding to the desired CA certificate",
    );
    expect(refused.stderr).toContain(`${ca.url}: ECONNREFUSED`);
    const withoutUrl = await lab
      .host(1)
      .tryRun(["docker", "swarm", "ca", "--rotate", "--ca-cert", ca.rootPath]);
    expect(withoutUrl.code).not.toBe(0);
    expect(await docker("swarm ca")).toBe(oldRoot);
  });

  test("after rotation, every node certificate is signed by the external root", async () => {
    await ca.start(`${oldRoot}\n${ca.root.certificatePem}`);
    expect(await rotate()).toMatchObject({ code: 0 });
    expect(await docker("swarm ca")).toBe(ca.root.certificatePem.trim());
    for (const host of [1, 2]) expect(isOfExternal(host)).toBe(true);
    const swarm = await callOf<{ Spec: { CAConfig: { ExternalCAs: unknown[] } } }>(1, "/swarm");
    expect(swarm.Spec.CAConfig.ExternalCAs).toEqual([
      { Protocol: "cfssl", URL: "https://127.0.0.1:1/sign", CACert: ca.root.certificatePem },
      { Protocol: "cfssl", URL: ca.url, CACert: ca.root.certificatePem },
    ]);
    expect(await docker("info")).toContain(`cfssl: ${ca.url}`);
    expect(await docker("service ls --format {{.Replicas}}")).toBe("2/2");
  });

  test("signs certificates for joining nodes, and its certificate lifetime applies", async () => {
    await ca.stop();
    // After the rotation, the external CA only needs to trust its own root.
    await ca.start(ca.root.certificatePem);
    await join(3, "worker");
    await waitFor("host 3 to be ready", async () => (await stateOf(3)) === "ready");
    expect(isOfExternal(3)).toBe(true);
    const { subject, validFrom, validTo } = certificateOf(3);
    expect(subject).toContain("OU=swarm-worker");
    expect(Date.parse(validTo) - Date.parse(validFrom)).toBe(86_400_000);
  });

  test("while it is unreachable, a node keeps working and reports the failed renewal, then renews once it is back", async () => {
    await ca.stop();
    // Age the certificate to 23 of its 24 hours, so that renewal is due.
    await restartWith(3, 23 * HOUR_MS);
    await waitFor("host 3 to be ready", async () => (await stateOf(3)) === "ready");
    await waitFor("host 3 to say so", async () => {
      const { certificate, error } = (await statusOf(3)).node;
      expect(certificate.failure).toContain("The external CA did not sign");
      expect(error).toContain("has not been renewed: The external CA did not sign");
      return true;
    });
    expect(await lab.client.curl(`http://${lab.host(3).address}:8080/`)).not.toBe("");
    await ca.start(ca.root.certificatePem);
    await waitFor("host 3 to renew", () => isGood(3));
  });

  test("renews a certificate that has expired while its node was off", async () => {
    await restartWith(3, 10 * DAY_MS);
    await waitFor("host 3 to renew", () => isGood(3));
    await waitFor("host 3 to be ready", async () => (await stateOf(3)) === "ready");
  });

  test("the cluster can rotate back to its own CA while the external CA is down", async () => {
    await ca.stop();
    await docker("swarm ca --rotate --quiet");
    expect(await docker("swarm ca")).not.toBe(ca.root.certificatePem.trim());
    for (const host of [1, 2, 3]) {
      expect(isOfExternal(host)).toBe(false);
      expect(await stateOf(host)).toBe("ready");
    }
  });

  fullTest("a cluster recovers after all its certificates expired while it was off", async () => {
    await docker(
      `swarm ca --rotate --quiet --ca-cert ${ca.rootPath} --ca-key ${ca.rootPath.replace("pem", "key")}`,
    );
    for (const host of [1, 2, 3]) await show(host);
    // By the time this update completes, the leader has recorded the presented certificates.
    await docker("service update --force --quiet web");
    await Promise.all([1, 2, 3].map((host) => lab.host(host).killAgent("SIGTERM")));
    await Promise.all([1, 2, 3].map((host) => age(host, 10 * DAY_MS)));
    await Promise.all([1, 2, 3].map((host) => lab.host(host).startAgent()));
    for (const host of [1, 2, 3]) {
      await waitFor(`host ${host} to renew`, () => isGood(host));
      await waitFor(`host ${host} to be ready`, async () => (await stateOf(host)) === "ready");
    }
    await docker("service update --detach --force web");
  });
});
