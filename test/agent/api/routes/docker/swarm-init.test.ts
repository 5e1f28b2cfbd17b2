/** The settings of `swarm init` that take more than a new spec: a custom CA, and `--force-new-cluster`. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { refuseFixedSettings } from "../../../../../agent/node/lifecycle/force.ts";
import { buildInitialCluster } from "../../../../../agent/node/lifecycle/initial-objects.ts";
import { createRootCa } from "../../../../../net/pki/issue.ts";
import { checkNewCertificate } from "../../../../../net/pki/read.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { opensslRoot } from "../../../../fixtures/root-ca.ts";
import { NODE_ID } from "../../fake-ports.ts";
import { type ApiLab, createLab, field } from "../../lab.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
  lab.ports.nowMs = () => Date.now();
});
afterEach(() => lab.engine.stop());

const RSA = opensslRoot("rsa:2048", "/");
const EC = await createRootCa();
const cluster = () => lab.ports.rows.cluster()!;
const init = (body: object) => lab.call("POST", "/swarm/init", body);
const signing = (ca: typeof EC) => ({
  CAConfig: { SigningCACert: ca.certificatePem, SigningCAKey: ca.keyPem },
});

describe("a custom signing CA", () => {
  const initWith = (ca: typeof EC) => {
    lab.ports.local = { state: "inactive", isManager: false, managers: [] };
    return init({ Spec: signing(ca) });
  };

  test.each([
    ["ECDSA", EC],
    ["RSA", RSA],
  ])("with %s becomes the root, and its key stays out of the spec", async (_, ca) => {
    expect((await initWith(ca)).status).toBe(200);
    const request = lab.ports.calls.init[0]!;
    const listen = { host: "192.0.2.1", port: 2377 };
    const addresses = { listen, advertise: listen, dataPath: listen.host };
    const { tls, proposal } = await buildInitialCluster({
      request,
      addresses,
      nowMs: Date.now(),
      random: seededRandom(1),
    });
    checkNewCertificate({ ...tls, caCertificatePem: ca.certificatePem });
    expect(proposal.actions[0]).toMatchObject({ object: { rootCa: ca } });
    expect(JSON.stringify(proposal).match(/BEGIN PRIVATE KEY/g)).toHaveLength(1);
  });

  test.each([
    ["needs its key at init", { ...EC, keyPem: "" }],
    ["cert must also be provided", { ...EC, certificatePem: "" }],
    ["does not match the certificate", { ...EC, keyPem: RSA.keyPem }],
    ["rsa with 1024 bits, expected", opensslRoot("rsa:1024")],
    ["key type is ed25519", opensslRoot("ed25519")],
  ])("is refused with %j", async (message, ca) => {
    const { status, body } = await initWith(ca);
    expect([status, field(body, "message")]).toEqual([400, expect.stringContaining(message)]);
    expect(lab.ports.calls.init).toEqual([]);
  });

  test("with RSA waits until every manager can sign with it", async () => {
    lab.ports.put("cluster", { ...cluster(), level: 3 });
    const path = `/swarm/update?version=${cluster().version}`;
    expect((await lab.call("POST", path, signing(RSA))).text).toContain("needs feature level 4");
  });
});

describe("--force-new-cluster", () => {
  const force = (body: object) => init({ ...body, ForceNewCluster: true });

  test("applies the settings that it names, and keeps the others", async () => {
    const Spec = { Orchestration: { TaskHistoryRetentionLimit: 9 }, Labels: { a: "b" } };
    await force({ AutoLockManagers: true, Availability: "drain", Spec });
    const { unlockKey, spec } = cluster();
    expect(unlockKey).toBeDefined();
    expect(spec).toMatchObject({ ...Spec, EncryptionConfig: { AutoLockManagers: true } });
    expect(lab.ports.rows.node(NODE_ID)?.spec.Availability).toBe("drain");
    // The Docker CLI sends these values for flags that are not set.
    const unset = {
      Raft: { ElectionTick: 0 },
      CAConfig: {},
      EncryptionConfig: { AutoLockManagers: false },
    };
    await force({ AutoLockManagers: false, Spec: unset });
    expect(cluster().spec).toEqual(spec);
    await force({ Spec: signing(EC) });
    expect(cluster()).toMatchObject({
      unlockKey,
      spec,
      caRotation: { certificatePem: EC.certificatePem },
    });
  });

  test("is not started with an invalid setting", async () => {
    expect((await force({ Spec: { CAConfig: { NodeCertExpiry: 1 } } })).status).toBe(400);
    expect(lab.ports.calls.init).toEqual([]);
  });

  test("refuses to change what is fixed, and accepts the current values and the CLI's defaults", () => {
    const current = { dataPathPort: 5789, addressPools: ["10.9.0.0/16"], subnetSize: 26 };
    const check = (request: object) => () =>
      refuseFixedSettings(request, { listenAddr: "0.0.0.0:2378" }, current);
    check({ ListenAddr: "0.0.0.0:2377", DataPathPort: 0, SubnetSize: 24 })();
    check({
      ListenAddr: "0.0.0.0:2378",
      DataPathPort: 5789,
      DefaultAddrPool: ["10.9.0.0/16"],
      SubnetSize: 26,
    })();
    expect(check({ ListenAddr: "0.0.0.0:3000" })).toThrow("--listen-addr 0.0.0.0:3000");
    expect(check({ DataPathPort: 4789 })).toThrow("keeps its value 5789");
    expect(check({ DefaultAddrPool: ["10.0.0.0/8"] })).toThrow("keeps its value 10.9.0.0/16");
    expect(check({ SubnetSize: 25 })).toThrow("keeps its value 26");
  });
});
